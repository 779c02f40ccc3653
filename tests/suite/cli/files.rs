//! Where the proxy and its package keep messages, and who can read them.

use std::fs;
use std::process::Command;

use super::ENV_PREFIX;
use super::host::{Host, expect};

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
