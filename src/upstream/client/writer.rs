//! The writer task of a connection: coalesces queued frames into few writes.

use std::io;
use std::sync::Arc;

use tokio::io::{AsyncWrite, AsyncWriteExt, BufWriter};
use tokio::sync::mpsc;

use super::shared_state::{ConnectionState, OutgoingFrame};

const MAX_FRAMES_PER_WRITE: usize = 256;
/// Frames of at least this size are written directly, without a copy.
const BUFFER_BYTES: usize = 64 * 1024;

/// Writes until all handles of the connection are dropped.
pub(super) async fn run(
    socket: impl AsyncWrite + Unpin,
    mut queue: mpsc::Receiver<OutgoingFrame>,
    state: Arc<ConnectionState>,
) -> io::Result<()> {
    let mut batch = Vec::with_capacity(MAX_FRAMES_PER_WRITE);
    let mut opaques = Vec::with_capacity(MAX_FRAMES_PER_WRITE);
    let mut socket = BufWriter::with_capacity(BUFFER_BYTES, socket);
    while queue.recv_many(&mut batch, MAX_FRAMES_PER_WRITE).await > 0 {
        // Skip requests whose callers have stopped waiting.
        state.retain_pending(&mut batch);
        let mut frames = batch.drain(..).peekable();
        let mut unflushed = 0;
        while let Some(OutgoingFrame { bytes, opaque }) = frames.next() {
            socket.write_all(&bytes).await?;
            opaques.extend(opaque);
            unflushed += bytes.len();
            // A later frame may block for long. Flow control needs each request's own write time.
            if frames.peek().is_none_or(|next| unflushed + next.bytes.len() > BUFFER_BYTES) {
                socket.flush().await?;
                state.mark_written(opaques.drain(..));
                unflushed = 0;
            }
        }
    }
    Ok(())
}
