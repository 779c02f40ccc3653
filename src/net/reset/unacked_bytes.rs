//! Counts the unacknowledged bytes in a socket's send queue.

use std::ffi::c_int;
use std::io;

use rustix::ioctl::{Getter, Opcode, ioctl};
use tokio::net::TcpStream;

/// On a socket, `TIOCOUTQ` is the same ioctl as `SIOCOUTQ`.
const WRITE_QUEUE: Opcode = libc::TIOCOUTQ as Opcode;

/// Bytes written but not acknowledged, including unsent ones; 0 for a closed connection.
pub(super) fn unacknowledged(stream: &TcpStream) -> io::Result<usize> {
    if stream.peer_addr().is_err() {
        // After a reset, the queue size never drops to zero.
        return Ok(0);
    }
    #[allow(unsafe_code, reason = "no library wraps this ioctl")]
    // SAFETY: the ioctl writes one `int` and does not retain the pointer.
    let bytes = unsafe { ioctl(stream, Getter::<WRITE_QUEUE, c_int>::new()) }?;
    Ok(usize::try_from(bytes).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn what_a_peer_does_not_read_is_counted() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let theirs = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (ours, _) = listener.accept().await.unwrap();
        assert_eq!(unacknowledged(&ours).unwrap(), 0);
        let mut written = 0;
        while let Ok(n) = ours.try_write(&[7; 65_536]) {
            written += n;
        }
        let waits = unacknowledged(&ours).unwrap();
        assert!(waits > 0 && waits < written, "{waits} of {written}");
        theirs.set_zero_linger().unwrap();
        drop(theirs);
        assert_eq!(unacknowledged(&ours).unwrap(), 0);
    }
}
