//! Where the proxy and its package keep messages, and who can read them.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use super::ENV_PREFIX;
use super::host::{Host, expect};

fn mode(path: &Path) -> u32 {
    path.metadata().map_or(0, |it| it.permissions().mode() & 0o777)
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// The files and directories below `dir` that are open to anyone but their owner.
fn shared_below(dir: &Path) -> Vec<PathBuf> {
    let mut shared = Vec::new();
    for path in fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()) {
        if path.is_dir() {
            shared.extend(shared_below(&path));
        }
        if mode(&path) & 0o077 != 0 {
            shared.push(path);
        }
    }
    shared
}

#[test]
fn a_purge_removes_the_data_directory_only_if_it_is_empty() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let script = include_str!("../../../deploy/debian/postrm")
        .replace("/var/lib/rocketmq-timer-proxy", data.to_str().unwrap())
        .replace("systemctl", "true");
    let purge = |said| expect(Command::new("sh").args(["-c", &script, "postrm", "purge"]), 0, said);
    for name in ["FORMAT", "second/FORMAT", "timers.jsonl", ".backup.tar"] {
        let file = data.join(name);
        fs::create_dir_all(file.parent().unwrap()).unwrap();
        fs::write(&file, "messages").unwrap();
        purge("stays");
        assert!(file.exists(), "{name}");
        fs::remove_dir_all(&data).unwrap();
    }
    assert_eq!(purge(""), "");
    fs::create_dir(&data).unwrap();
    assert_eq!(purge(""), "");
    assert!(!data.exists());
}

#[test]
fn a_data_directory_with_shell_syntax_is_refused() {
    let host = Host::new();
    // An accepted directory ends the start at the token file, with code 1.
    let serve = |dir: &str, code, said| {
        let mut command = host.command("serve --admin-token-file=missing");
        expect(command.env(format!("{ENV_PREFIX}DATA_DIR"), dir), code, said);
    };
    for (dir, syntax) in [
        ("'/srv/timers'", "has quotes"),
        ("\"/srv\"/timers", "has quotes"),
        ("“timers”", "has quotes"),
        ("~/timers", "has a ~"),
        ("/srv/${POD_NAME}", "has a variable"),
        ("/srv/timers # ours", "has a comment"),
        ("/srv/timers\r", "has white space"),
    ] {
        serve(dir, 64, syntax);
    }
    let existing = host.path("$timers");
    fs::create_dir(&existing).unwrap();
    for dir in ["ann's timers", "timers~1", existing.to_str().unwrap()] {
        serve(dir, 1, "--admin-token-file: missing");
    }
}

#[test]
fn the_proxy_and_an_export_leave_only_private_files_under_any_umask() {
    let host = Host::new();
    let (data, script) = (host.path("data"), host.path("script"));
    fs::create_dir(&data).unwrap();
    let mut proxy = host.start();
    proxy.stop();
    // As an earlier release has left them.
    let directories = fs::read_dir(&data).unwrap().map(|entry| entry.unwrap().path());
    directories.filter(|it| it.is_dir()).for_each(|it| set_mode(&it, 0o755));
    assert!(shared_below(&data).len() >= 3);

    // A child writes it, because a file that a concurrent fork keeps open cannot be executed.
    let scripts = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    host.write("script", format!("#!/bin/sh\numask 0\nexec '{}' \"$@\"\n", crate::BINARY));
    proxy.settings.binary = scripts.path().join("proxy");
    expect(Command::new("install").arg(script).arg(&proxy.settings.binary), 0, "");
    proxy.start_again();
    proxy.settle();
    host.expect("send --topic Orders --delay 1h --keys order-7", 0, "held until");
    for (before, after) in [(0o666, 0o600), (0o640, 0o640)] {
        let backup = host.path("backup");
        let file = fs::File::create(&backup).unwrap();
        set_mode(&backup, before);
        expect(host.command("export").stdout(file), 0, "");
        assert_eq!(mode(&backup), after);
    }
    proxy.stop();
    assert_eq!(shared_below(&data), [] as [PathBuf; 0]);
}

#[test]
fn a_secret_that_every_user_can_read_prevents_a_start() {
    let host = Host::with_tokens();
    let tokens = host.path("tokens");
    set_mode(&tokens, 0o644);
    host.expect("check", 0, "0 failures");
    set_mode(&host.path(""), 0o755);
    host.expect("check", 1, "bad   files: every user can read --admin-token-file");
    host.expect("check --accept-readable-secrets", 0, "0 failures");
    host.expect("serve --data-dir=/dev/null/x", 1, "run `chmod 600 ");
    set_mode(&tokens, 0o640);
    host.expect("check", 0, "0 failures");

    host.write("key", "secret");
    set_mode(&host.path("key"), 0o444);
    for (others, flag) in [
        ("--access-key=timer-proxy", "--secret-key-file"),
        (
            "--journal --name=a --access-key=timer-proxy --secret-key-file=tokens",
            "--journal-old-secrets",
        ),
        ("--tls=required --tls-cert=cert", "--tls-key"),
        ("--upstream-tls=unverified --upstream-tls-cert=cert", "--upstream-tls-key"),
    ] {
        let serve = format!("serve --data-dir=/dev/null/x {others} {flag}=key");
        host.expect(&serve, 1, &format!("every user can read {flag} key"));
    }
}

/// Needs root, for a process with the id 1.
#[test]
fn a_container_creates_a_data_directory_only_on_a_volume() {
    let host = Host::new();
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let data = memory.path().join("data");
    host.set("DATA_DIR", data.to_str().unwrap());
    // It ends a start after the directory has been opened.
    fs::create_dir_all(data.join("steering.json")).unwrap();
    let serve = |flags: &[&str], code, said| {
        let mut command = Command::new("unshare");
        command.args(["--pid", "--fork", crate::BINARY, "serve", "--settings"]);
        expect(command.arg(host.path("settings")).args(flags), code, said);
    };
    serve(&[], 1, "is not on a volume");
    assert!(!data.join("FORMAT").exists());
    serve(&["--journal"], 64, "--name is required");
    serve(&["--journal", "--name=a"], 1, "cannot load the overrides");
    serve(&[], 1, "cannot load the overrides");
}
