//! How much of what was written to a socket its peer has not acknowledged.

use std::ffi::c_int;
use std::io;

use rustix::ioctl::{Getter, Opcode, ioctl};
use tokio::net::TcpStream;

/// `SIOCOUTQ`, which is this request on a socket.
const WRITE_QUEUE: Opcode = libc::TIOCOUTQ as Opcode;

/// Bytes written, sent or not, that the peer has not acknowledged; 0 for a connection that is over.
pub(super) fn unacknowledged(stream: &TcpStream) -> io::Result<usize> {
    if stream.peer_addr().is_err() {
        // What a reset has left in the queue would count for ever.
        return Ok(0);
    }
    #[allow(unsafe_code, reason = "no library wraps this request")]
    // SAFETY: the request writes one `int` and keeps nothing.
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
