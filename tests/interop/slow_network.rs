//! A TCP relay that adds latency from client to server.

use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// Relays connections from `from` to `to` until the test process exits. Requests are delayed by
/// `lag`; responses are not.
pub(crate) fn start(from: SocketAddr, to: SocketAddr, lag: Duration) {
    let listener = TcpListener::bind(from).expect("the slow listener binds");
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let (Ok(client), Ok(server)) = (client, TcpStream::connect(to)) else {
                continue;
            };
            let (back_from, back_to) =
                (server.try_clone().expect("a clone"), client.try_clone().expect("a clone"));
            std::thread::spawn(move || copy(client, server, lag));
            std::thread::spawn(move || copy(back_from, back_to, Duration::ZERO));
        }
    });
}

/// Reads immediately and writes `lag` later, so that the lag does not accumulate across reads.
fn copy(mut from: TcpStream, mut to: TcpStream, lag: Duration) {
    let (chunk_tx, chunk_rx) = mpsc::channel::<(Instant, Vec<u8>)>();
    let mut socket = to.try_clone().expect("a clone");
    let writer = std::thread::spawn(move || {
        for (at, bytes) in chunk_rx {
            std::thread::sleep(at.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                return;
            }
        }
    });
    let mut buffer = [0; 65536];
    loop {
        match from.read(&mut buffer) {
            Ok(0) => break,
            Ok(n) => {
                let bytes = buffer.get(..n).unwrap_or_default().to_vec();
                if chunk_tx.send((Instant::now() + lag, bytes)).is_err() {
                    break;
                }
            }
            Err(e) if e.kind() == ErrorKind::Interrupted => {}
            Err(_) => break,
        }
    }
    drop(chunk_tx);
    writer.join().expect("the writer thread does not panic");
    // Ignore errors: the peer may have disconnected already.
    socket.flush().and_then(|()| socket.shutdown(Shutdown::Both)).unwrap_or_default();
}
