//! Pages are limited by their encoded size, and one that the target rejects is not in doubt.

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::task::AbortOnDropHandle;

use super::{DAY, Node, body, next_cursor};
use crate::support::fault::{Fault, FaultRelay};

const MESSAGES: usize = 4_000;

/// Each zero takes six bytes in a line: 84 MB for all messages.
async fn with_zeros(messages: usize) -> Node {
    let node = Node::start().await;
    node.hold((0..messages).map(|n| (DAY, body(n) + &"\0".repeat(3_490)))).await;
    node
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodies_of_zeros_are_evacuated_and_exported() {
    let source = with_zeros(MESSAGES).await;
    let target = Node::start().await;
    let evacuation = source.run(&["evacuate", "--to", &target.process.admin]);
    assert_eq!(evacuation.code, Some(0), "{}", evacuation.stderr);
    assert_eq!((source.pending(), target.pending()), (0, MESSAGES as u64));

    let first = target.http("GET", "export", "").await;
    assert!((15 << 20..=16 << 20).contains(&first.body.len()), "{}", first.body.len());
    let count = first.body.lines().count();
    let path = format!("export?limit=1&after={}", next_cursor(&first).unwrap());
    assert!(target.http("GET", &path, "").await.body.contains(&body(count)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_resumed_handoff_is_sent_in_several_requests() {
    let mut source = with_zeros(MESSAGES).await;
    let target = Node::start().await;
    let relay = FaultRelay::start(target.process.admin.clone()).await;
    // Enough for the responses without messages.
    relay.set(Fault::CloseAfter(800)).await;
    let page = source.http("POST", &format!("evacuate?to={}", relay.address()), "").await;
    assert_eq!(page.status, 504, "{page:?}");
    source.process.kill();
    relay.set(Fault::Pass).await;
    source.process.start_again();
    let evacuation = source.run(&["evacuate", "--to", &relay.address()]);
    assert_eq!(evacuation.code, Some(0), "{}", evacuation.stderr);
    assert_eq!((source.pending(), target.pending()), (0, MESSAGES as u64));
}

/// Responds to a request with a body by writing `rejection`, and closes without reading the body.
async fn reject_bodies(socket: TcpStream, live: &str, rejection: &str) {
    let mut socket = BufReader::new(socket);
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && socket.read_line(&mut head).await.unwrap() > 0 {}
    let has_body = head.contains("content-length: ") && !head.contains("content-length: 0");
    let body = if head.starts_with("GET /live") { live } else { "" };
    let length = body.len();
    let success =
        format!("HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}");
    socket.write_all(if has_body { rejection } else { &success }.as_bytes()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_page_that_the_target_does_not_read_is_not_in_doubt() {
    let too_large = "HTTP/1.1 413 Payload Too Large\r\ncontent-length: 6\r\n\r\n<html>";
    // Socket buffers take the whole of the small page.
    for (messages, rejection) in [(1, too_large), (700, too_large), (700, "")] {
        let source = with_zeros(messages).await;
        let live = source.process.admin_get("/live");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let _target = AbortOnDropHandle::new(tokio::spawn(async move {
            while let Ok((socket, _)) = listener.accept().await {
                reject_bodies(socket, &live, rejection).await;
            }
        }));
        let page = source.http("POST", &format!("evacuate?to={address}"), "").await;
        assert!(page.status == 502 && page.body.contains("the messages stay here"), "{page:?}");
        assert_eq!(source.http("GET", "handoff", "").await.json()["inDoubt"], 0);
        assert_eq!(source.pending(), messages as u64);
    }
}
