//! The journal may have the only copy of a message whose record is corrupt.

use std::fs;
use std::os::unix::fs::FileExt;

use super::faults::files_in;
use super::populate::{Populated, State, create_store, message, now_ms};
use super::run::Run;
use crate::model_cluster::TOPIC;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_compaction_keeps_the_copy_of_a_corrupt_record() {
    let populated = Populated::empty(&["--journal", "--name=a"]).await;
    let run = populated.start(populated.flags).await;
    run.admin.wait_for("GET /api/v1/journal", r#""role":"owner""#).await;
    let due_ms = now_ms() + 240_000;
    let mut producer = run.producer().await;
    producer.call(message(TOPIC, "corrupt", due_ms, 100)).await;
    producer.call(message(TOPIC, "intact", due_ms, 10)).await;
    drop(producer);
    let log = populated.latest().join("timerlog");
    let segment = log.join(&files_in(&log)[0]);
    let body = memchr::memmem::find(&fs::read(&segment).unwrap(), &[b'x'; 100]).unwrap();
    let file = fs::File::options().write(true).open(segment).unwrap();
    file.write_all_at(b"y", body as u64).unwrap();

    run.admin.ok("POST /api/v1/journal/compact?name=a").await;
    run.admin.wait_for("GET /api/v1/status", "The journal may have the only copies").await;
    assert!(!run.log().contains("journal compacted"));
    run.stop().await;

    let empty = tempfile::tempdir().unwrap();
    create_store(empty.path(), 0x2345_6789);
    let run = Run::start(&populated.cluster, empty.path(), populated.flags).await.unwrap();
    run.admin.wait_for("GET /api/v1/journal", r#""role":"owner""#).await;
    for name in ["corrupt", "intact"] {
        run.admin.ok(&format!("GET /api/v1/timers/{name}")).await;
        assert_eq!(run.state_of(name).await, State::Pending { due_ms });
    }
}
