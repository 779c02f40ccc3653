//! Validates the packages, systemd unit and container manifests with each platform's tools.

use std::io::{BufRead, BufReader};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

const BINARY: &str = env!("CARGO_BIN_EXE_rocketmq-timer-proxy");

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
    let [package, tarball, rpm] = ["deb", "gz", "rpm"].map(find);
    check_tarball(&tarball);
    check_rpm(&rpm);
    let depends = run(Command::new("dpkg-deb").args(["--field"]).arg(&package).arg("Depends"));
    assert!(depends.contains("librocksdb") && depends.contains("adduser"), "{depends}");
    let root = dir.path().join("root");
    run(Command::new("dpkg-deb").arg("--extract").arg(&package).arg(&root));
    let program = root.join("usr/bin/rocketmq-timer-proxy");
    assert!(run(Command::new(&program).arg("--version")).contains(env!("CARGO_PKG_VERSION")));

    for file in
        ["man/man1/rocketmq-timer-proxy.1.gz", "bash-completion/completions/rocketmq-timer-proxy"]
    {
        assert!(root.join("usr/share").join(file).metadata().unwrap().len() > 1_000, "{file}");
    }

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
    socket.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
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

#[test]
fn compose_and_kubernetes_manifests_are_valid() {
    let dir = deploy();
    let compose = dir.join("container/compose.yml");
    run(Command::new("docker-compose").arg("--file").arg(compose).args(["config", "--quiet"]));
    let validate = std::env::var("ROCKETMQ_TIMER_PROXY_TEST_KUBERNETES_VALIDATE")
        .expect("run this test through tests/run.sh, which provides kubernetes-validate");
    for file in ["sidecar.yml", "tier.yml"] {
        let file = dir.join("kubernetes").join(file);
        // The first Kubernetes release with native sidecars enabled by default.
        run(Command::new(&validate).args(["--strict", "-k", "1.29"]).arg(file));
    }
}
