//! Counts the unacknowledged bytes in a socket's send queue.

use std::ffi::c_int;
use std::io;

use rustix::ioctl::{Getter, Opcode, ioctl};
use tokio::net::TcpStream;

/// On a socket, `TIOCOUTQ` is the same ioctl as `SIOCOUTQ`.
const WRITE_QUEUE: Opcode = libc::TIOCOUTQ as Opcode;

/// Bytes written but not acknowledged, including unsent ones; 0 for a closed connection.
pub(super) fn unacked_bytes(stream: &TcpStream) -> io::Result<usize> {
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
    async fn counts_bytes_the_peer_has_not_acknowledged() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let remote = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (local, _) = listener.accept().await.unwrap();
        assert_eq!(unacked_bytes(&local).unwrap(), 0);
        let mut written = 0;
        while let Ok(n) = local.try_write(&[7; 65_536]) {
            written += n;
        }
        let unacked = unacked_bytes(&local).unwrap();
        assert!(unacked > 0 && unacked < written, "{unacked} of {written}");
        remote.set_zero_linger().unwrap();
        drop(remote);
        assert_eq!(unacked_bytes(&local).unwrap(), 0);
    }
}
