//! A Java client that openapi-generator builds from the OpenAPI document compiles and cancels.

use std::path::Path;
use std::process::Command;

use crate::driver::Send;
use crate::harness::{self, assert_held};
use crate::http;
use crate::proxy::start_proxy;

const TOKEN: &str = "token-of-the-shop";
const BUILD: &str = r#"
    java -jar "$JARS"/openapi-generator-cli-*.jar generate -g java -i openapi.json -o client \
        --additional-properties disallowAdditionalPropertiesIfNotPresent=false
    find client/src/main -name '*.java' >sources
    javac -nowarn -proc:none -encoding UTF-8 -cp "$JARS/*" -d classes @sources "$MAIN"
"#;

fn run(command: &mut Command, dir: &Path) -> String {
    let output = command.current_dir(dir).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    assert!(output.status.success(), "{stdout}\n{}", String::from_utf8_lossy(&output.stderr));
    stdout.into_owned()
}

#[test]
#[ignore = "takes a minute; run tests/run.sh openapi"]
fn a_generated_java_client_cancels_a_message() {
    let jars = std::env::var("ROCKETMQ_TIMER_PROXY_TEST_JARS_openapi")
        .expect("run this test through tests/run.sh openapi, which provides the generator");
    let harness = harness::lock();
    let topic = harness.topic("Generated", 1);
    let dir = tempfile::tempdir().unwrap();
    let tokens = dir.path().join("tokens");
    std::fs::write(&tokens, format!("shop app {TOKEN} {topic}\nviewer read token-of-the-viewer"))
        .unwrap();
    let flags = ["--admin-token-file", tokens.to_str().unwrap()];
    let proxy = start_proxy(&harness.cluster.namesrv, &flags);

    let headers = [("authorization", &*format!("Bearer {TOKEN}"))];
    let request = http::request(&proxy.admin, "GET", "/api/v1/openapi.json", &headers, "");
    let document = tokio::runtime::Runtime::new().unwrap().block_on(request);
    std::fs::write(dir.path().join("openapi.json"), document.body).unwrap();
    let main = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/java/openapi/Main.java");
    run(Command::new("sh").args(["-ec", BUILD]).env("JARS", &jars).env("MAIN", main), dir.path());

    let send = Send::new(&topic, "x").property("TIMER_DELAY_SEC", 3_600);
    let sent = harness.producer(&proxy.namesrv).must_send(&send);
    assert_held(&sent, &proxy);
    let key = &sent.result().msg_id;
    let mut java = Command::new("java");
    java.args(["-cp", &format!("classes:{jars}/*"), "Main", &format!("http://{}", proxy.admin)]);
    let output = run(java.args([TOKEN, &topic, &sent.result().offset_msg_id, key]), dir.path());
    assert_eq!(output, format!("pending\nmoved\nnever\nnever\nnever {key}\nunknown nobody\n404\n"));
    assert_eq!(proxy.metric("store_pending"), 0);
}
