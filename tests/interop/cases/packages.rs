//! Validates the packages, systemd unit and container manifests with each platform's tools.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::Value;

const BINARY: &str = env!("CARGO_BIN_EXE_rocketmq-timer-proxy");
const COMPOSE_FILES: [&str; 2] = ["container/compose.yml", "container/compose-journal.yml"];
const KUBERNETES_FILES: [&str; 3] =
    ["kubernetes/sidecar.yml", "kubernetes/tier.yml", "kubernetes/journal.yml"];

type Variables = BTreeMap<String, String>;

fn deploy() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("deploy")
}

/// Runs a command, asserts that it succeeds, and returns its combined stdout and stderr.
fn run(command: &mut Command) -> String {
    let output = command.output().unwrap_or_else(|err| panic!("{command:?}: {err}"));
    let combined = [output.stdout, output.stderr].concat();
    let combined = String::from_utf8_lossy(&combined).into_owned();
    assert!(output.status.success(), "{command:?}: {combined}");
    combined
}

fn check_tarball(tarball: &Path) {
    let dir = tempfile::tempdir().unwrap();
    run(Command::new("tar").args(["--strip-components=1", "-xf"]).arg(tarball).current_dir(&dir));
    let version = run(Command::new(dir.path().join("bin/rocketmq-timer-proxy")).arg("--version"));
    assert!(version.contains(env!("CARGO_PKG_VERSION")), "{version}");
    let unit = dir.path().join("lib/systemd/system/rocketmq-timer-proxy.service");
    let unit = std::fs::read_to_string(unit).unwrap();
    assert!(unit.contains("ExecStart=") && !unit.contains("@system-service"), "{unit}");
}

fn check_rpm(rpm: &Path) {
    let query = |what: &str| run(Command::new("rpm").args(["--query", what, "--package"]).arg(rpm));
    assert_eq!(query("--queryformat=%{PAYLOADCOMPRESSOR}"), "gzip");
    assert!(query("--list").contains("/usr/lib/systemd/system/rocketmq-timer-proxy.service"));
    assert_eq!(query("--configfiles"), "/etc/default/rocketmq-timer-proxy\n");
}

#[test]
fn packages_and_systemd_unit_are_valid() {
    let dir = tempfile::tempdir().unwrap();
    let package = deploy().join("package.sh");
    run(Command::new(package).args(["--binary", BINARY, "--out"]).arg(dir.path()));
    let find = |extension: &str| {
        let mut paths = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
        let path = paths.find(|path| path.extension().unwrap() == extension).expect(extension);
        let checksum = path.with_added_extension("sha256");
        run(Command::new("sha256sum").arg("--check").arg(checksum).current_dir(dir.path()));
        path
    };
    let [package, tarball, rpm, symbols] = ["deb", "gz", "rpm", "debug"].map(find);
    check_tarball(&tarball);
    check_rpm(&rpm);
    let depends = run(Command::new("dpkg-deb").args(["--field"]).arg(&package).arg("Depends"));
    assert!(depends.contains("librocksdb") && depends.contains("adduser"), "{depends}");
    let root = dir.path().join("root");
    run(Command::new("dpkg-deb").arg("--extract").arg(&package).arg(&root));
    let program = root.join("usr/bin/rocketmq-timer-proxy");
    assert!(run(Command::new(&program).arg("--version")).contains(env!("CARGO_PKG_VERSION")));
    let [stripped, symbols] =
        [&program, &symbols].map(|it| run(Command::new("readelf").arg("-nS").arg(it)));
    let build_id = stripped.lines().find(|line| line.contains("Build ID")).unwrap();
    assert!(symbols.contains(build_id) && symbols.contains(".symtab"), "{symbols}");

    for file in
        ["man/man1/rocketmq-timer-proxy.1.gz", "bash-completion/completions/rocketmq-timer-proxy"]
    {
        assert!(root.join("usr/share").join(file).metadata().unwrap().len() > 1_000, "{file}");
    }

    for file in ["prometheus.yml", "alerts.yml", "grafana.json"] {
        assert!(
            root.join("usr/share/rocketmq-timer-proxy/monitoring").join(file).is_file(),
            "{file}"
        );
    }

    let example = "examples/spring-boot";
    let packaged = root.join("usr/share/doc/rocketmq-timer-proxy").join(example);
    let source = deploy().with_file_name(example);
    run(Command::new("diff")
        .args(["-r", "-x", "target", "-x", ".gitignore"])
        .args([packaged, source]));

    // Verify the packaged unit with only the binary's path changed.
    let unit = root.join("lib/systemd/system/rocketmq-timer-proxy.service");
    let text = std::fs::read_to_string(&unit).unwrap();
    let installed = "/usr/bin/rocketmq-timer-proxy";
    assert!(text.contains(installed));
    std::fs::write(&unit, text.replace(installed, program.to_str().unwrap())).unwrap();
    let output = run(Command::new("systemd-analyze").arg("verify").arg(&unit));
    assert!(!output.contains("rocketmq-timer-proxy.service"), "{output}");
}

#[test]
fn notifies_systemd_when_ready_and_when_stopping() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("notify");
    let socket = UnixDatagram::bind(&path).unwrap();
    socket.set_read_timeout(Some(Duration::from_secs(120))).unwrap();
    let next_notification = || {
        let mut buffer = [0; 256];
        let len = socket.recv(&mut buffer).expect("a systemd notification");
        String::from_utf8_lossy(&buffer[..len]).into_owned()
    };
    let mut proxy = Command::new(BINARY)
        .args(["serve", "--namesrv", "127.0.0.1:1", "--listen", "127.0.0.1:0"])
        .args(["--admin", "127.0.0.1:0", "--broker-ports", "0", "--min-free", "0B", "--data-dir"])
        .arg(dir.path().join("data"))
        .env("NOTIFY_SOCKET", &path)
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    assert!(next_notification().contains("READY=1"));
    let mut line = String::new();
    BufReader::new(proxy.stdout.take().unwrap()).read_line(&mut line).unwrap();
    assert!(line.starts_with("ready "), "{line}");
    run(Command::new("kill").arg(proxy.id().to_string()));
    assert!(next_notification().contains("STOPPING=1"));
    assert!(proxy.wait().unwrap().success());
}

fn kubernetes_validate() -> PathBuf {
    std::env::var_os("ROCKETMQ_TIMER_PROXY_TEST_KUBERNETES_VALIDATE")
        .expect("run this test through tests/run.sh, which provides kubernetes-validate")
        .into()
}

#[test]
fn compose_and_kubernetes_manifests_are_valid() {
    for file in COMPOSE_FILES {
        let file = deploy().join(file);
        run(Command::new("docker-compose").arg("--file").arg(file).args(["config", "--quiet"]));
    }
    for file in KUBERNETES_FILES {
        let file = deploy().join(file);
        // The first Kubernetes release with native sidecars enabled by default.
        run(Command::new(kubernetes_validate()).args(["--strict", "-k", "1.29"]).arg(file));
    }
}

/// The documents of a YAML file, read by the Python installation of kubernetes-validate.
fn read_yaml(file: &str) -> Vec<Value> {
    let script =
        "import json, sys, yaml; print(json.dumps(list(yaml.safe_load_all(open(sys.argv[1])))))";
    let python = kubernetes_validate().with_file_name("python");
    let json = run(Command::new(python).args(["-c", script]).arg(deploy().join(file)));
    serde_json::from_str(&json).unwrap()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn string(value: &Value) -> String {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string")).to_owned()
}

/// Asserts that the proxy accepts the arguments and variables, and returns its log. It cannot read
/// its certificate, so it exits before it binds or contacts an example's addresses.
fn assert_accepted(file: &str, args: &[String], variables: &Variables) -> String {
    let mut command = Command::new(BINARY);
    // The unit and the image set the directory.
    command.args(args).env_clear().env("ROCKETMQ_TIMER_PROXY_DATA_DIR", "/dev/null/data");
    command.envs(variables);
    command.args(["--tls=required", "--tls-cert=/dev/null/tls", "--tls-key=/dev/null/tls"]);
    let output = command.output().unwrap();
    let log = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{file}: {log}");
    assert!(log.contains("effective configuration"), "{file}: {log}");
    assert!(!log.contains("matches no flag"), "{file}: {log}");
    log
}

fn assert_is_one_of_a_pair(log: &str, name: &str, pair: &str) {
    for (flag, value) in [("journal", "true"), ("name", name), ("standby-for", pair)] {
        assert!(log.contains(&format!("--{flag}={value:?}")), "--{flag}: {log}");
    }
}

/// The proxy's variables after a shell has run `script`, which must print nothing.
fn variables_after(script: &str, dir: &Path) -> Variables {
    let script = format!("set -ae; {script}; env | grep ^ROCKETMQ_TIMER_PROXY_");
    let output = run(Command::new("/bin/sh").args(["-c", &script]).env_clear().current_dir(dir));
    let pairs = output.lines().map(|line| line.split_once('=').expect(line));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

#[test]
fn systemd_a_shell_and_the_proxy_read_the_shipped_settings_alike() {
    // This generator has the parser of EnvironmentFile, and runs without a service manager.
    const SYSTEMD: &str = "eval \"$(XDG_CONFIG_HOME=$PWD \
        /usr/lib/systemd/user-environment-generators/30-systemd-environment-d-generator | grep ^ROCKETMQ)\"";
    let dir = tempfile::tempdir().unwrap();
    let copy = dir.path().join("environment.d/proxy.conf");
    std::fs::create_dir(copy.parent().unwrap()).unwrap();
    let flags =
        |log: &str| log.lines().find_map(|line| line.split_once("flags=")).unwrap().1.to_owned();
    for (file, name) in [
        ("systemd/proxy-a.default", "a"),
        ("systemd/proxy-b.default", "b"),
        ("debian/default", "a"),
    ] {
        let text = std::fs::read_to_string(deploy().join(file)).unwrap();
        std::fs::write(&copy, text.replace("#ROCKETMQ", "ROCKETMQ").replace("'observe'", "'hold'"))
            .unwrap();
        let variables = variables_after(SYSTEMD, dir.path());
        assert_eq!(variables_after(". environment.d/proxy.conf", dir.path()), variables);
        let log = assert_accepted(file, &["serve".to_owned()], &variables);
        assert_is_one_of_a_pair(&log, name, "a,b");
        let args = ["serve".to_owned(), format!("--settings={}", copy.display())];
        assert_eq!(flags(&assert_accepted(file, &args, &Variables::new())), flags(&log));
    }
}

#[test]
fn proxy_accepts_the_settings_of_the_compose_files() {
    let check = |file: &str, service: &str| {
        let documents = read_yaml(file);
        let environment = documents[0]["services"][service]["environment"].as_object().unwrap();
        let variables: Variables =
            environment.iter().map(|(name, value)| (name.clone(), string(value))).collect();
        assert_accepted(file, &["serve".to_owned()], &variables)
    };
    let [single, pair] = COMPOSE_FILES;
    check(single, "timer-proxy");
    assert_is_one_of_a_pair(&check(pair, "proxy-a"), "a", "a,b");
    assert_is_one_of_a_pair(&check(pair, "proxy-b"), "b", "a,b");
}

/// A container's variables in the pod `timer-proxy-0`, with `$(NAME)` expanded.
fn pod_variables(container: &Value) -> Variables {
    let mut variables = Variables::new();
    for variable in items(&container["env"]) {
        let mut value = match variable["valueFrom"]["fieldRef"]["fieldPath"].as_str() {
            Some("metadata.name") => "timer-proxy-0".to_owned(),
            Some("metadata.namespace") => "default".to_owned(),
            _ => string(&variable["value"]),
        };
        for (name, earlier) in &variables {
            value = value.replace(&format!("$({name})"), earlier);
        }
        variables.insert(string(&variable["name"]), value);
    }
    variables
}

#[test]
fn proxy_accepts_the_settings_of_the_kubernetes_manifests() {
    for file in KUBERNETES_FILES {
        let documents = read_yaml(file);
        let set = documents.iter().find(|it| it["kind"] == "StatefulSet").unwrap();
        let pod = &set["spec"]["template"]["spec"];
        let mut containers = items(&pod["initContainers"]).chain(items(&pod["containers"]));
        let proxy = containers.find(|it| it["name"] == "timer-proxy").unwrap();
        let args: Vec<_> = items(&proxy["args"]).map(string).collect();
        let log = assert_accepted(file, &args, &pod_variables(proxy));
        // Only a journal can replace a persistent volume.
        if set["spec"]["volumeClaimTemplates"].is_null() {
            assert_is_one_of_a_pair(&log, "timer-proxy-0", "timer-proxy-0,timer-proxy-1");
        }
    }
}
