//! The writer task of a connection: coalesces queued frames into few writes.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use tokio::io::{AsyncWrite, AsyncWriteExt, BufWriter};
use tokio::sync::mpsc;

use super::shared_state::ConnectionState;

const MAX_FRAMES_PER_WRITE: usize = 256;
/// Frames of at least this size are written directly, without a copy.
const BUFFER_BYTES: usize = 64 * 1024;

/// A frame to write.
#[derive(Debug)]
pub(super) struct OutgoingFrame {
    pub(super) bytes: Bytes,
    /// The key in the pending table; `None` if no response is expected.
    pub(super) opaque: Option<i32>,
}

/// Writes until the connection closes or all its handles are dropped.
pub(super) async fn run(
    socket: impl AsyncWrite + Unpin,
    queue: mpsc::Receiver<OutgoingFrame>,
    state: Arc<ConnectionState>,
) {
    let written = tokio::select! {
        biased;
        () = state.closed.cancelled() => return,
        written = write(socket, queue, &state) => written,
    };
    match written {
        Ok(()) => state.close("no longer used"),
        Err(err) => state.close(&format!("cannot write: {err}")),
    }
}

async fn write(
    socket: impl AsyncWrite + Unpin,
    mut queue: mpsc::Receiver<OutgoingFrame>,
    state: &ConnectionState,
) -> io::Result<()> {
    let mut batch = Vec::with_capacity(MAX_FRAMES_PER_WRITE);
    let mut socket = BufWriter::with_capacity(BUFFER_BYTES, socket);
    while queue.recv_many(&mut batch, MAX_FRAMES_PER_WRITE).await > 0 {
        // Skip requests whose callers have stopped waiting.
        state.retain_pending(&mut batch, |outgoing| outgoing.opaque);
        for frame in &batch {
            socket.write_all(&frame.bytes).await?;
        }
        socket.flush().await?;
        state.mark_written(batch.iter().filter_map(|frame| frame.opaque));
        batch.clear();
    }
    Ok(())
}
