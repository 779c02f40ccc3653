//! A property that resembles one of the proxy's is reported, and its send is not rejected.

use super::binary::{call_api, discover_broker, settings};
use super::harness::namesrv_for;
use crate::support::client::{RawClient, batch, send_v2};
use crate::support::peer::ScriptedPeer;
use crate::support::process::ProxyProcess;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn status_and_the_log_name_the_topic_the_client_and_the_spelling() {
    let broker = ScriptedPeer::broker().await;
    let namesrv = namesrv_for(&[("broker-a", 0, &broker.address())]).await;
    let dir = tempfile::tempdir().unwrap();
    let proxy = ProxyProcess::start(settings(&namesrv, dir.path()));
    let mut client = RawClient::connect(discover_broker(&proxy).await.0).await;
    for (given, intended) in [
        ("schedule_mode", "SCHEDULE_MODE"),
        ("schedule_name", "SCHEDULE_NAME"),
        ("SCHEDULE_CRON", "SCHEDULE_REPEAT"),
        ("SCHEDULE_UNTILL", "SCHEDULE_UNTIL"),
    ] {
        let property = format!("{given}\u{1}x");
        let mut batched = send_v2("Batched", 0, "", batch(&[(&property, "body")]));
        batched.header.ext.set("m".into(), "true".into());
        let held = send_v2("Held", 0, &format!("TIMER_DELAY_SEC\u{1}3600\u{2}{property}"), "body");
        for (topic, send) in [
            ("Plain", send_v2("Plain", 0, &property, "body")),
            ("Batched", batched),
            ("Held", held),
        ] {
            assert_eq!(client.call(send, 1).await.header.code, 0);
            let says_all = |text: &str| {
                [topic, "client 127.0.0.1:", given, &format!("may mean {intended}")]
                    .iter()
                    .all(|it| text.contains(it))
            };
            let (_, status) = call_api(&proxy, "GET", "status", "").await;
            let mut conditions = status["conditions"].as_array().unwrap().iter();
            assert!(conditions.any(|it| says_all(&it.to_string())), "{status}");
            assert!(proxy.log().lines().any(says_all), "{}", proxy.log());
        }
    }
}
