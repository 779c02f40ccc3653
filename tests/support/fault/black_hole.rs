//! An address that neither accepts nor refuses connections.

use std::net::SocketAddr;

use tokio::net::TcpSocket;

/// An address where connection attempts hang, as if a firewall dropped the packets, until this
/// value is dropped.
pub struct BlackHole {
    address: SocketAddr,
    _listener: std::net::TcpListener,
    _fill: Vec<std::net::TcpStream>,
}

impl BlackHole {
    pub fn new() -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        // The kernel drops SYN packets while the accept queue is full.
        let listener = socket.listen(0).unwrap().into_std().unwrap();
        let address = listener.local_addr().unwrap();
        let fill = vec![std::net::TcpStream::connect(address).unwrap()];
        Self { address, _listener: listener, _fill: fill }
    }

    pub fn address(&self) -> String {
        self.address.to_string()
    }
}
