//! The application in examples/spring-boot, and the guide that quotes it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::json;

use crate::child_guard::{ChildGuard, poll_until};
use crate::cluster::from_env;
use crate::harness::{Harness, RECEIVE_TIMEOUT};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");
const QUICK_START: [&str; 2] = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"];

#[test]
fn it_works_on_java_8_with_spring_boot_2() {
    check("pom-boot2.xml", Some(from_env("ROCKETMQ_TIMER_PROXY_TEST_JAVA_8_HOME")));
}

#[test]
fn it_works_with_spring_boot_4() {
    check("pom.xml", None);
}

/// Builds the example with its JUnit tests, and starts its jar.
fn check(pom: &str, java_home: Option<PathBuf>) {
    // A cluster of its own, because the example's topics and groups have fixed names.
    let harness = Harness::start("4.9.7");
    let namesrv = &harness.cluster.namesrv;
    // Otherwise the consumers take a minute to notice them.
    for topic in ["OrderTimeouts", "Reports", "Payments", "%RETRY%pay-notify"] {
        harness.driver.call_ok(
            &json!({"cmd": "topic.create", "namesrv": namesrv, "topic": topic, "queues": 1}),
        );
    }
    let dir = harness.cluster.scratch();
    let source = format!("{ROOT}/examples/spring-boot/.");
    assert!(Command::new("cp").args(["-r", &source]).arg(&dir).status().unwrap().success());
    let repository = from_env("ROCKETMQ_TIMER_PROXY_TEST_MAVEN_REPOSITORY");
    let quick_start = QUICK_START.join(" ");
    let user_home = format!("-Duser.home={}", dir.display());
    let output = Command::new("mvn")
        .args(["--batch-mode", "--no-transfer-progress", "--file", pom, "package"])
        .args([format!("-Dnamesrv={namesrv}"), format!("-Dproxy={}", crate::BINARY)])
        .arg(format!("-Dmaven.repo.local={}", repository.display()))
        .arg(format!("-DargLine={quick_start} {user_home}"))
        .env(
            "MAVEN_OPTS",
            format!("{} {quick_start}", std::env::var("MAVEN_OPTS").unwrap_or_default()),
        )
        .args(java_home.iter().flat_map(|home| toolchain_flags(home)))
        .current_dir(&dir)
        .output()
        .unwrap();
    let log = String::from_utf8_lossy(&output.stdout);
    assert!(log.contains("Tests run: 5, Failures: 0, Errors: 0, Skipped: 0"), "{log}");
    assert!(output.status.success(), "{log}");

    let proxy = harness.proxy();
    let java = java_home.map_or("java".into(), |home| home.join("bin/java"));
    let mut command = vec![java.display().to_string(), user_home];
    command.extend(QUICK_START.map(String::from));
    command.extend([
        "-jar".into(),
        dir.join("target/shop-1.jar").display().to_string(),
        format!("--rocketmq.name-server={}", proxy.namesrv),
    ]);
    let _application = ChildGuard::spawn(&command, &[], harness.cluster.scratch());
    let has_series = || proxy.admin_get("/api/v1/timers?topic=Reports").contains("0 9 * * *");
    poll_until(RECEIVE_TIMEOUT, || "the jar's series".into(), || has_series().then_some(()));
}

/// Compiles and tests with this JDK. Maven keeps the machine's, which has its trusted certificates.
fn toolchain_flags(java_home: &Path) -> [String; 3] {
    let bin = java_home.join("bin");
    [
        "-Dmaven.compiler.fork=true".into(),
        format!("-Dmaven.compiler.executable={}", bin.join("javac").display()),
        format!("-Djvm={}", bin.join("java").display()),
    ]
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
