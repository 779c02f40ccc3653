//! Runs `bench` with tiny sizes. Checks that every scenario runs, no message is early or lost, and
//! no files remain. Does not check performance.

use std::process::{Command, Stdio};

use serde_json::Value;

const PARTS: [&str; 6] = ["disk", "hold", "steady", "storm", "pending", "relay"];

/// A scenario's rows, one per case and subject.
fn rows<'a>(report: &'a Value, part: &str) -> &'a Vec<Value> {
    report["parts"][part].as_array().unwrap_or_else(|| panic!("{part}: {report:#}"))
}

#[test]
fn all_parts_count_right_and_leave_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_rocketmq-timer-proxy"))
        .args(["bench", "--json", "--runs", "1", "--slice", "100ms", "--shapes", "2x8"])
        .args(["--rate", "500", "--messages", "300", "--pending", "300", "--near", "50"])
        .arg("--data-dir")
        .arg(dir.path())
        .stdin(Stdio::null())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{said}");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let parts: Vec<_> = report["parts"].as_object().unwrap().keys().collect();
    assert_eq!(parts, PARTS);
    for (part, messages) in [("steady", 50), ("storm", 300), ("pending", 350)] {
        for row in rows(&report, part) {
            let figures = &row["figures"];
            assert_eq!(figures["messages"], messages, "{row:#}");
            for name in ["early", "missing", "twice", "refused"] {
                assert_eq!(figures.get(name).unwrap_or(&Value::from(0)), 0, "{name}: {row:#}");
            }
        }
    }
    for (part, subjects) in [("hold", 5), ("relay", 8)] {
        assert_eq!(rows(&report, part).len(), subjects);
        for row in rows(&report, part) {
            assert!(row["figures"]["messages"].as_u64().unwrap() > 0, "{row:#}");
            assert_eq!(row["figures"].get("refused").unwrap_or(&Value::from(0)), 0, "{row:#}");
        }
    }
    assert!(rows(&report, "disk").iter().all(|row| row["figures"]["messages_per_s"].is_object()));
    assert_eq!(
        std::fs::read_dir(dir.path()).unwrap().count(),
        0,
        "temporary files must be removed"
    );
}

#[test]
fn the_directory_of_a_proxy_is_not_touched() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("FORMAT"), "{}").unwrap();
    let output = Command::new(env!("CARGO_BIN_EXE_rocketmq-timer-proxy"))
        .args(["bench", "disk", "--quick", "--data-dir"])
        .arg(dir.path())
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(said.starts_with("error: ") && said.contains("is a proxy's data directory"), "{said}");
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 1);
}
