//! A damaged history leaves the requests that depend on it undecided, until an operator acts.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use super::faults::files_in;
use super::populate::{Populated, message, now_ms};
use super::{Verdict, binary, verify};
use crate::compat::http::Admin;
use crate::e2e::harness::{Proxy, TestClock, until};
use crate::model_cluster::{self, QUEUE, TOPIC};
use crate::producer::Producer;
use crate::support::client::send_v2;

const TRANSACTION: &str = "UNIQ_KEY\u{1}new\u{2}TIMER_DELAY_SEC\u{1}3600\u{2}\
                           TRAN_MSG\u{1}true\u{2}PGROUP\u{1}group\u{2}";

fn corrupt_first_blocks(data: &Path) {
    let history = data.join("history");
    for file in files_in(&history).iter().filter(|it| it.extension().unwrap() == "hist") {
        let mut bytes = fs::read(history.join(file)).unwrap();
        bytes[60] ^= 1;
        fs::write(history.join(file), bytes).unwrap();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancels_and_imports_are_undecided_and_other_requests_are_not() {
    let populated = Populated::empty(&[]).await;
    let cluster = &populated.cluster;
    let run = populated.start(&[]).await;
    let mut producer = run.producer().await;
    run.admin.ok(r#"PUT /api/v1/pauses?topic=Orders {"for": "2h"}"#).await;
    producer.call(message(TOPIC, "plain", now_ms() + 500, 10)).await;
    let export = populated.dir.path().join("export.jsonl");
    let command = |admin: &str, arguments: &[&str]| {
        Command::new(binary()).args(arguments).args(["--admin", admin]).output().unwrap()
    };
    fs::write(&export, command(&run.process.admin, &["export"]).stdout).unwrap();
    run.admin.ok("DELETE /api/v1/pauses?topic=Orders").await;
    until("the delivery", || cluster.deliveries().len() == 1).await;
    // Fill the segment, so that the record of the message is deleted.
    for index in 0..8 {
        producer.call(message(TOPIC, &format!("filler-{index}"), now_ms() + 100, 10_000)).await;
    }
    until("the deliveries", || cluster.deliveries().len() == 9).await;
    drop(producer);
    run.stop().await;

    let data = populated.latest();
    corrupt_first_blocks(&data);
    assert_eq!(verify(&data).await, Verdict::Damaged);
    let run = populated.start(&[]).await;
    run.metric("store_damaged", 1).await;
    let is_undecided = |body: &str| body.contains("undecided") && body.contains(".hist is damaged");
    for request in ["DELETE /api/v1/timers/plain", "GET /api/v1/timers/plain"] {
        let response = run.admin.poll(request, |it| is_undecided(&it.body)).await;
        assert!(response.status == 503 && is_undecided(&response.body), "{response:?}");
    }
    run.admin.wait_for("POST /api/v1/timers/cancel plain", "undecided").await;
    assert_eq!(run.admin.call("DELETE /api/v1/timers/never-sent").await.status, 404);
    let import = command(&run.process.admin, &["import", export.to_str().unwrap()]);
    let stderr = String::from_utf8_lossy(&import.stderr);
    assert!(!import.status.success() && stderr.contains("may have been delivered"), "{stderr}");

    // The file's filter shows that it never had this transaction.
    let mut producer = run.producer().await;
    producer.call(send_v2(TOPIC, QUEUE, TRANSACTION, b"body".to_vec())).await;
    producer.commit(&cluster.half_messages()[0]).await;
    run.admin.wait_for("GET /api/v1/timers/new", "pending").await;

    let again = command(&run.process.admin, &["import", "--again", export.to_str().unwrap()]);
    assert!(again.status.success(), "{again:?}");
    until("the repeated delivery", || cluster.deliveries().len() == 10).await;

    let lookup = "GET /api/v1/timers/filler-0";
    let remedy = run.admin.wait_for(lookup, "delete it and its .names file").await.body;
    let file = Path::new(remedy.split(' ').find(|it| it.ends_with(".hist")).unwrap());
    fs::remove_file(file).unwrap();
    fs::remove_file(file.with_extension("names")).unwrap();
    let forgotten = run.admin.poll(lookup, |it| it.status != 503).await;
    assert_eq!(forgotten.status, 404, "{forgotten:?}");
    run.admin.wait_for("GET /api/v1/timers/new", "pending").await;
    assert_eq!(cluster.deliveries().len(), 10);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_repeated_commit_waits_for_an_hour() {
    const HOUR: i64 = 3_600_000;
    /// The born time that `send_v2` gives a message.
    const BORN_MS: i64 = 1_700_000_000_000;
    let Populated { dir, .. } = Populated::empty(&[]).await;
    let clock = TestClock::new();
    clock.set(BORN_MS);
    let cluster = model_cluster::start_with(false, clock.clone());
    let start = async || {
        let namesrv = vec![cluster.namesrv_address()];
        let mut proxy =
            Proxy::with_settings(Arc::clone(&dir), namesrv, clock.clone(), |settings| {
                settings.history = Duration::from_hours(72);
            })
            .await;
        proxy.ready().await;
        let producer = Producer::connect(&proxy.app.namesrv.to_string()).await;
        (proxy, producer)
    };
    let (proxy, mut producer) = start().await;
    producer.call(send_v2(TOPIC, QUEUE, &TRANSACTION.replace("3600", "1"), vec![1])).await;
    producer.commit(&cluster.half_messages()[0]).await;
    for index in 0..8 {
        producer.call(message(TOPIC, &format!("filler-{index}"), BORN_MS + 500, 10_000)).await;
    }
    clock.advance(2_000);
    proxy.delivered(9).await;
    drop(producer);
    proxy.stop().await;
    corrupt_first_blocks(&dir.path().join("data"));

    let (proxy, mut producer) = start().await;
    Admin::at(&proxy.app.admin).wait_for("GET /api/v1/timers/new", ".hist is damaged").await;
    let earlier_ends = cluster.transaction_ends().len();
    let copy = cluster.check_back(&cluster.half_messages()[0]);
    producer.leave_commit_open(&copy).await;
    Admin::at(&proxy.app.admin).wait_for("GET /metrics", "transactions_open_commits 1").await;
    assert_eq!(cluster.transaction_ends().len(), earlier_ends);
    clock.advance(HOUR);
    until("the end of the transaction", || cluster.transaction_ends().len() > earlier_ends).await;
}
