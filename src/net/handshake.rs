//! What precedes a client's first request: a load balancer's PROXY protocol header, and then TLS.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use proxy_header::{ParseConfig, ProxyHeader};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::stream::MaybeTlsStream;
use super::tls::{AcceptError, ClientAcceptor, FIRST_BYTE_TIMEOUT};
use crate::config::external::Networks;

/// Version 1 has up to 107 bytes. Version 2 can have extensions, such as a certificate's subject.
const MAX_HEADER_BYTES: usize = 4_096;

/// The handshake of one kind of port. The default has no step.
#[derive(Debug, Clone, Default)]
pub struct Handshake {
    pub(crate) tls: Option<Arc<ClientAcceptor>>,
    /// The addresses whose PROXY protocol headers are trusted.
    pub(crate) balancers: Networks,
    /// Set where the address authorizes requests. If a balancer sent no header by mistake, its
    /// clients would otherwise share its address, or could send a header of their own unnoticed.
    pub(crate) requires_header: bool,
}

impl Handshake {
    /// Returns the stream, and the address of the client behind `peer`.
    pub(crate) async fn run(
        &self,
        mut socket: TcpStream,
        mut peer: SocketAddr,
    ) -> Result<(MaybeTlsStream, SocketAddr), AcceptError> {
        if self.balancers.contains(peer.ip()) {
            let header = timeout(FIRST_BYTE_TIMEOUT, read_header(&mut socket)).await;
            match header.map_err(|_| AcceptError::NoData)?.map_err(|_| AcceptError::NoData)? {
                Prefix::Header(source) => peer = source.unwrap_or(peer),
                Prefix::Absent if !self.requires_header => {}
                Prefix::Absent | Prefix::Invalid => return Err(AcceptError::ProxyHeader),
            }
        }
        match &self.tls {
            Some(tls) => Ok((tls.accept(socket).await?, peer)),
            None => Ok((socket.into(), peer)),
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Prefix {
    /// The header of a balancer's own health check has no source.
    Header(Option<SocketAddr>),
    /// Nothing has been consumed.
    Absent,
    Invalid,
}

/// Consumes no byte after the header.
async fn read_header(socket: &mut TcpStream) -> io::Result<Prefix> {
    let config = ParseConfig { include_tlvs: false, ..ParseConfig::default() };
    let mut buffer = vec![0; MAX_HEADER_BYTES];
    let mut consumed = 0;
    while consumed < MAX_HEADER_BYTES {
        let available = consumed + socket.peek(&mut buffer[consumed..]).await?;
        if available == consumed {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let (end, prefix) = match ProxyHeader::parse(&buffer[..available], config) {
            Ok((header, len)) => {
                (len, Some(Prefix::Header(header.proxied_address().map(|it| it.source))))
            }
            Err(proxy_header::Error::BufferTooShort) => (available, None),
            Err(_) if consumed == 0 => return Ok(Prefix::Absent),
            Err(_) => break,
        };
        socket.read_exact(&mut buffer[consumed..end.max(consumed)]).await?;
        match prefix {
            Some(prefix) => return Ok(prefix),
            None => consumed = end,
        }
    }
    Ok(Prefix::Invalid)
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncWriteExt;
    use tokio::net::TcpListener;

    use super::*;

    const V1: &[u8] = b"PROXY TCP4 192.0.2.7 192.0.2.1 4711 9877\r\n";
    const V2: &[u8] =
        b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x10\xc0\0\x02\x07\xc0\0\x02\x01\x12\x67\x26\x95\x04\0\x01x";
    const V2_LOCAL: &[u8] = b"\r\n\r\n\0\r\nQUIT\n\x20\0\0\0";

    /// Writes the parts one after the other. Returns the client's address and the remaining bytes.
    async fn accept(
        balancers: &str,
        requires_header: bool,
        parts: &[&[u8]],
    ) -> Result<(String, Vec<u8>), Option<&'static str>> {
        let handshake =
            Handshake { tls: None, balancers: balancers.parse().unwrap(), requires_header };
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut remote = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        remote.set_nodelay(true).unwrap();
        let (socket, peer) = listener.accept().await.unwrap();
        let write = async move {
            for part in parts {
                drop(remote.write_all(part).await);
                // Twice, so that the reader is woken and runs in between.
                tokio::task::yield_now().await;
                tokio::task::yield_now().await;
            }
        };
        let (accepted, ()) = tokio::join!(handshake.run(socket, peer), write);
        let (stream, client) = accepted.map_err(|err| err.kind())?;
        let mut rest = Vec::new();
        stream.into_stream().read_to_end(&mut rest).await.unwrap();
        Ok((if client == peer { "peer".to_owned() } else { client.to_string() }, rest))
    }

    #[tokio::test]
    async fn reads_a_header_that_is_split_anywhere() {
        for (header, client) in [
            (V1, "192.0.2.7:4711"),
            (V2, "192.0.2.7:4711"),
            (b"PROXY TCP6 fd00::7 fd00::1 4711 9877\r\n", "[fd00::7]:4711"),
            (b"PROXY UNKNOWN\r\n", "peer"),
            (V2_LOCAL, "peer"),
        ] {
            let bytes = [header, b"\0\0request"].concat();
            for at in 0..bytes.len() {
                let accepted = accept("127.0.0.0/8", true, &[&bytes[..at], &bytes[at..]]).await;
                assert_eq!(accepted, Ok((client.to_owned(), b"\0\0request".to_vec())), "{at}");
            }
        }
    }

    #[tokio::test]
    async fn trusts_only_listed_addresses() {
        assert_eq!(accept("10.0.0.0/8", true, &[V1]).await, Ok(("peer".to_owned(), V1.to_vec())));
    }

    #[tokio::test]
    async fn a_missing_header_is_rejected_only_where_it_is_required() {
        for request in [&b"POST / HTTP/1.1\r\n"[..], b"PUT / HTTP/1.1\r\n", b"\0\0\0\x10"] {
            let passed = Ok(("peer".to_owned(), request.to_vec()));
            assert_eq!(accept("127.0.0.1", false, &[request]).await, passed);
            assert_eq!(accept("127.0.0.1", true, &[request]).await, Err(Some("no PROXY header")));
        }
        assert_eq!(accept("127.0.0.1", true, &[]).await, Err(None), "a plain health check");
        let oversized = [&V2[..14], &[0xff; MAX_HEADER_BYTES]].concat();
        assert_eq!(accept("127.0.0.1", false, &[&oversized]).await, Err(Some("no PROXY header")));
    }
}
