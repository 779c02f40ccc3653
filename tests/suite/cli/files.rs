//! Where the proxy and its package keep messages, and who can read them.

use std::fs;
use std::process::Command;

use super::host::expect;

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
