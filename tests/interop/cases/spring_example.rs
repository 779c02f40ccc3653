//! The application in examples/spring-boot, and the guide that quotes it.

use std::fs;
use std::path::Path;
use std::process::Command;

use serde_json::json;

use crate::cluster::from_env;
use crate::harness;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

#[test]
fn its_junit_tests_pass() {
    let harness = harness::lock();
    let (namesrv, dir) = (&harness.cluster.namesrv, harness.cluster.scratch());
    // Otherwise the consumers take a minute to notice them.
    for topic in ["OrderTimeouts", "Reports", "Payments", "%RETRY%pay-notify"] {
        harness.driver.call_ok(
            &json!({"cmd": "topic.create", "namesrv": namesrv, "topic": topic, "queues": 1}),
        );
    }
    let source = format!("{ROOT}/examples/spring-boot/.");
    assert!(Command::new("cp").args(["-r", &source]).arg(&dir).status().unwrap().success());
    let repository = from_env("ROCKETMQ_TIMER_PROXY_TEST_MAVEN_REPOSITORY");
    let quick_start = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC";
    let output = Command::new("mvn")
        .args(["--batch-mode", "--no-transfer-progress", "test"])
        .args([format!("-Dnamesrv={namesrv}"), format!("-Dproxy={}", crate::BINARY)])
        .arg(format!("-Dmaven.repo.local={}", repository.display()))
        .arg(format!("-DargLine={quick_start} -Duser.home={}", dir.display()))
        .env(
            "MAVEN_OPTS",
            format!("{} {quick_start}", std::env::var("MAVEN_OPTS").unwrap_or_default()),
        )
        .current_dir(&dir)
        .output()
        .unwrap();
    let log = String::from_utf8_lossy(&output.stdout);
    assert!(log.contains("Tests run: 4, Failures: 0, Errors: 0, Skipped: 0"), "{log}");
}

#[test]
fn the_guide_shows_its_code() {
    let without_spaces = |text: &str| text.split_whitespace().collect::<String>();
    let sources = without_spaces(&read_all(&Path::new(ROOT).join("examples/spring-boot/src")));
    let page = read_all(&Path::new(ROOT).join("docs/guide/spring-boot.md"));
    let blocks: Vec<_> = page.split("```").skip(1).step_by(2).collect();
    assert!(!blocks.is_empty());
    for block in blocks {
        assert!(sources.contains(&without_spaces(block.split_once('\n').unwrap().1)), "{block}");
    }
}

fn read_all(path: &Path) -> String {
    match fs::read_dir(path) {
        Ok(entries) => entries.map(|it| read_all(&it.unwrap().path())).collect(),
        Err(_) => fs::read_to_string(path).unwrap(),
    }
}
