//! A thread-local pool of read buffers. A session borrows one from a read until the data is
//! written.
//!
//! Idle sessions own no buffer, and a busy worker thread reuses one that is in its CPU cache.

use std::cell::RefCell;
use std::io;
use std::ops::{Deref, DerefMut};

use futures_util::future::poll_immediate;
use tokio::io::{AsyncRead, AsyncReadExt};

pub(super) const CHUNK_BYTES: usize = 64 * 1024;
/// Unused buffers kept per thread.
const MAX_SPARE_CHUNKS: usize = 4;

thread_local! {
    static SPARE: RefCell<Vec<Box<[u8]>>> = const { RefCell::new(Vec::new()) };
}

/// A buffer of [`CHUNK_BYTES`], returned to the pool on drop. It is not cleared between uses.
#[derive(Debug)]
pub(super) struct Chunk(Box<[u8]>);

impl Chunk {
    pub(super) fn take() -> Self {
        let spare = SPARE.with_borrow_mut(Vec::pop);
        Self(spare.unwrap_or_else(|| vec![0; CHUNK_BYTES].into_boxed_slice()))
    }
}

impl Drop for Chunk {
    fn drop(&mut self) {
        let bytes = std::mem::take(&mut self.0);
        let returned = SPARE.try_with(|spare| {
            let mut spare = spare.borrow_mut();
            if spare.len() < MAX_SPARE_CHUNKS {
                spare.push(bytes);
            }
        });
        // The pool is already destroyed if the thread is exiting.
        returned.unwrap_or_default();
    }
}

impl Deref for Chunk {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        &self.0
    }
}

impl DerefMut for Chunk {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.0
    }
}

/// Reads once without waiting. Returns `None` if the read would block.
///
/// Unlike `try_read`, this clears the socket's readiness after a short read, which saves a system
/// call before the next wait.
pub(super) async fn read_now<R: AsyncRead + Unpin>(
    from: &mut R,
    into: &mut [u8],
) -> Option<io::Result<usize>> {
    poll_immediate(from.read(into)).await
}
