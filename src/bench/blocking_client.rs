//! A blocking connection: frames in and out, and questions that wait for their answer.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Context, bail};
use bytes::{Bytes, BytesMut};
use tokio_rustls::rustls::{ClientConnection, StreamOwned};

use crate::net::tls;
use crate::remoting::code::request;
use crate::remoting::command::Command;
use crate::remoting::frame::Frame;
use crate::remoting::route::broker_addresses;

/// Longer than any peer may be silent that was asked something.
const PATIENCE: Duration = Duration::from_secs(30);
const READ: usize = 64 << 10;

/// One end of a connection.
pub(super) struct Wire {
    socket: TcpStream,
    /// What goes over the socket, if it is encrypted.
    cipher: Option<StreamOwned<ClientConnection, TcpStream>>,
    buffer: BytesMut,
    read: Vec<u8>,
}

impl Wire {
    pub(super) fn open(address: SocketAddr) -> anyhow::Result<Self> {
        let socket =
            TcpStream::connect(address).with_context(|| format!("cannot connect to {address}"))?;
        socket.set_read_timeout(Some(PATIENCE))?;
        Self::over(socket)
    }

    /// As [`Wire::open`], encrypted, whoever answers.
    pub(super) fn open_encrypted(address: SocketAddr) -> anyhow::Result<Self> {
        let mut wire = Self::open(address)?;
        let cipher = tls::to_anybody(address.ip())?;
        wire.cipher = Some(StreamOwned::new(cipher, wire.socket.try_clone()?));
        Ok(wire)
    }

    pub(super) fn over(socket: TcpStream) -> anyhow::Result<Self> {
        socket.set_nodelay(true)?;
        Ok(Self { socket, cipher: None, buffer: BytesMut::new(), read: vec![0; READ] })
    }

    /// Another hand on the same connection, which is not encrypted, for a thread that only reads.
    pub(super) fn reader(&self) -> anyhow::Result<Self> {
        Self::over(self.socket.try_clone()?)
    }

    pub(super) fn write(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        let written = match &mut self.cipher {
            Some(cipher) => cipher.write_all(bytes),
            None => self.socket.write_all(bytes),
        };
        written.context("a connection was closed")
    }

    /// Waits until something comes; what is complete of it is taken with [`Wire::frame`]. `false` at the
    /// end of the connection.
    pub(super) fn fill(&mut self) -> anyhow::Result<bool> {
        let n = match &mut self.cipher {
            Some(cipher) => cipher.read(&mut self.read)?,
            None => self.socket.read(&mut self.read)?,
        };
        self.buffer.extend_from_slice(self.read.get(..n).unwrap_or_default());
        Ok(n > 0)
    }

    /// The next frame that has come.
    pub(super) fn frame(&mut self) -> anyhow::Result<Option<Frame>> {
        Ok(Frame::take(&mut self.buffer)?)
    }

    /// Nothing is sent any more; readers see the end.
    pub(super) fn shut(&self) {
        // Gone is as good as shut.
        self.socket.shutdown(std::net::Shutdown::Both).unwrap_or_default();
    }

    /// Sends a request and waits for its answer, whatever its code. One at a time on a connection.
    pub(super) fn ask(&mut self, code: i32, ext: &[(&str, &str)]) -> anyhow::Result<Command> {
        self.call(&Command::request(code, ext, Bytes::new()))
    }

    /// As [`Wire::ask`], with a body.
    pub(super) fn call(&mut self, request: &Command) -> anyhow::Result<Command> {
        self.write(&request.encode())?;
        loop {
            if let Some(frame) = self.frame()? {
                return Ok(Command::decode(&frame)?);
            }
            if !self.fill()? {
                let code = request.header.code;
                bail!("the connection was closed before the answer to code {code}");
            }
        }
    }

    /// As [`Wire::ask`], where anything but code 0 is a failure.
    pub(super) fn demand(&mut self, code: i32, ext: &[(&str, &str)]) -> anyhow::Result<Command> {
        let answer = self.ask(code, ext)?;
        if answer.header.code != 0 {
            let remark = answer.header.remark.unwrap_or_default();
            let remark = String::from_utf8_lossy(&remark);
            bail!("code {code} was answered with {}: {remark}", answer.header.code);
        }
        Ok(answer)
    }
}

/// The first master that a name server knows.
pub(super) fn master(namesrv: SocketAddr) -> anyhow::Result<SocketAddr> {
    let answer = Wire::open(namesrv)?.demand(request::GET_BROKER_CLUSTER_INFO, &[])?;
    let brokers = broker_addresses(&answer.body)?;
    let master = brokers.into_iter().find(|(broker, _)| broker.id == 0);
    let (_, address) = master.with_context(|| format!("{namesrv} knows no broker"))?;
    address.parse().with_context(|| format!("{address} is no IP address with a port"))
}
