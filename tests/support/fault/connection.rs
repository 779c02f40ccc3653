//! Copies the bytes of one connection, under the relay's fault.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, duplex, split};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::{Direction, Fault, Filter, Routing, http};

const CHUNK_BYTES: usize = 64 * 1024;

/// How the client's connection ends.
#[derive(PartialEq, Eq)]
enum End {
    Close,
    Reset,
}

pub(super) async fn serve(
    mut client: TcpStream,
    routing: Arc<Mutex<Routing>>,
    fault: watch::Receiver<Fault>,
) {
    // It fails if the client has already reset the connection.
    drop(client.set_nodelay(true));
    let speaks_http = routing.lock().unwrap().hook.is_some();
    let end = if speaks_http {
        let (near, far) = duplex(CHUNK_BYTES);
        let copying = copy_both(&mut client, near, &routing, fault);
        tokio::join!(copying, http::serve(far, &routing)).0
    } else {
        let Some(target) = routing.lock().unwrap().next_target() else { return };
        match TcpStream::connect(target).await {
            Ok(server) => {
                drop(server.set_nodelay(true));
                copy_both(&mut client, server, &routing, fault).await
            }
            Err(_) => End::Reset,
        }
    };
    if end == End::Reset {
        drop(client.set_zero_linger());
    }
}

/// Returns when either direction ends.
async fn copy_both(
    client: &mut TcpStream,
    server: impl AsyncRead + AsyncWrite,
    routing: &Mutex<Routing>,
    fault: watch::Receiver<Fault>,
) -> End {
    let (from_client, to_client) = client.split();
    let (from_server, to_server) = split(server);
    let [requests, responses] = [Direction::Requests, Direction::Responses].map(|direction| Flow {
        direction,
        filter: routing.lock().unwrap().filter(direction),
        fault: fault.clone(),
    });
    tokio::select! {
        end = requests.copy(from_client, to_server) => end,
        end = responses.copy(from_server, to_client) => end,
    }
}

/// One direction of a connection.
struct Flow {
    direction: Direction,
    filter: Filter,
    fault: watch::Receiver<Fault>,
}

impl Flow {
    async fn copy(
        mut self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> End {
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut fault = *self.fault.borrow_and_update();
        // Counted from the moment a fault is set.
        let mut count = 0;
        // Chunks with the times at which they are due. Reading goes on, so delays do not add up.
        let mut chunks = VecDeque::<(Instant, Vec<u8>)>::new();
        let mut is_open = true;
        loop {
            while let Some((due, chunk)) = chunks.front()
                && *due <= Instant::now()
            {
                if to.write_all(chunk).await.is_err() {
                    return End::Close;
                }
                chunks.pop_front();
            }
            if let Some(end) = self.forced_end(fault, count) {
                return end;
            }
            if !is_open && chunks.is_empty() {
                return End::Close;
            }
            let next_due = chunks.front().map_or_else(Instant::now, |(due, _)| *due);
            tokio::select! {
                biased;
                changed = self.fault.changed() => {
                    if changed.is_err() {
                        return End::Close;
                    }
                    fault = *self.fault.borrow_and_update();
                    count = 0;
                }
                () = sleep_until(next_due), if !chunks.is_empty() => {}
                read = from.read(&mut buffer), if is_open && fault != Fault::Stall => match read {
                    Ok(0) | Err(_) => is_open = false,
                    Ok(length) => {
                        chunks.push_back(self.admit(&mut buffer[..length], fault, count));
                        count += length;
                    }
                },
            }
        }
    }

    /// The end that the fault demands after `count` bytes.
    fn forced_end(&self, fault: Fault, count: usize) -> Option<End> {
        match (fault, self.direction) {
            (Fault::Refuse, _) => Some(End::Reset),
            (Fault::ResetAfterRequest(limit), Direction::Requests)
            | (Fault::ResetAfter(limit), Direction::Responses)
                if count >= limit =>
            {
                Some(End::Reset)
            }
            (Fault::CloseAfter(limit), Direction::Responses) if count >= limit => Some(End::Close),
            _ => None,
        }
    }

    /// When a chunk that follows `count` bytes is passed on, and which part of it.
    fn admit(&mut self, chunk: &mut [u8], fault: Fault, count: usize) -> (Instant, Vec<u8>) {
        (self.filter)(chunk);
        let mut due = Instant::now();
        let mut passed = chunk.to_vec();
        match (fault, self.direction) {
            (Fault::BlackHole, _) => passed.clear(),
            (Fault::CloseAfter(limit) | Fault::ResetAfter(limit), Direction::Responses) => {
                passed.truncate(limit - count);
            }
            (Fault::DelayRequests(delay), Direction::Requests) => due += delay,
            _ => {}
        }
        (due, passed)
    }
}
