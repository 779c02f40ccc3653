//! The writer task of a connection: coalesces queued frames into few writes.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

use super::shared_state::Link;

const BATCH: usize = 256;
/// Maximum number of bytes buffered for one write.
const GATHER: usize = 256 * 1024;
/// Frames of at least this size are written directly, without a copy.
const LARGE: usize = 64 * 1024;

/// A frame to write.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) bytes: Bytes,
    /// The key in the pending table; `None` if no response is expected.
    pub(super) opaque: Option<i32>,
}

/// Writes until the connection closes or all its handles are dropped.
pub(super) async fn run(
    socket: impl AsyncWrite + Unpin,
    queue: mpsc::Receiver<Outgoing>,
    link: Arc<Link>,
) {
    let written = tokio::select! {
        biased;
        () = link.ended.cancelled() => return,
        written = write(socket, queue, &link) => written,
    };
    match written {
        Ok(()) => link.end("no longer used"),
        Err(err) => link.end(&format!("cannot write: {err}")),
    }
}

async fn write(
    mut socket: impl AsyncWrite + Unpin,
    mut queue: mpsc::Receiver<Outgoing>,
    link: &Link,
) -> io::Result<()> {
    let mut batch = Vec::with_capacity(BATCH);
    let mut gathered = Vec::new();
    let mut opaques = Vec::with_capacity(BATCH);
    while queue.recv_many(&mut batch, BATCH).await > 0 {
        // Skip requests whose callers have stopped waiting.
        link.retain_wanted(&mut batch, |outgoing| outgoing.opaque);
        for Outgoing { bytes, opaque } in batch.drain(..) {
            let large = bytes.len() >= LARGE;
            if large || gathered.len() + bytes.len() > GATHER {
                flush(&mut socket, &mut gathered, &mut opaques, link).await?;
            }
            if large {
                socket.write_all(&bytes).await?;
                socket.flush().await?;
                link.written(opaque.into_iter());
            } else {
                gathered.extend_from_slice(&bytes);
                opaques.extend(opaque);
            }
        }
        flush(&mut socket, &mut gathered, &mut opaques, link).await?;
    }
    Ok(())
}

async fn flush(
    socket: &mut (impl AsyncWrite + Unpin),
    gathered: &mut Vec<u8>,
    opaques: &mut Vec<i32>,
    link: &Link,
) -> io::Result<()> {
    if !gathered.is_empty() {
        socket.write_all(gathered).await?;
        // TLS may still buffer the last bytes.
        socket.flush().await?;
        gathered.clear();
        link.written(opaques.drain(..));
    }
    Ok(())
}
