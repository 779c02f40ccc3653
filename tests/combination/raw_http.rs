//! HTTP requests as text, so that the relay between two proxies can delay, drop and replay them.
//! Unlike the shared client, it reports a failure instead of panicking, because proxies get killed.

use std::io::Write;
use std::net::TcpStream;
use std::time::Duration;

use serde_json::Value;

use crate::runner::TIMEOUT;

#[derive(Debug, Default)]
pub(crate) struct Response {
    pub(crate) status: u16,
    pub(crate) body: String,
}

impl Response {
    /// Null if the body is not JSON.
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }

    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (head, body) = text.split_once("\r\n\r\n")?;
        Some(Self { status: head.split(' ').nth(1)?.parse().ok()?, body: body.into() })
    }
}

/// `None` after a timeout, or if the connection fails.
pub(crate) fn request(address: &str, method: &str, path: &str, body: &str) -> Option<Response> {
    Response::parse(&exchange(address, &encode(method, path, "", body), TIMEOUT)?)
}

/// Each of the extra `headers` ends with CRLF.
pub(crate) fn encode(method: &str, path: &str, headers: &str, body: &str) -> String {
    format!(
        "{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    )
}

/// Writes a request and reads until the server closes the connection.
pub(crate) fn exchange(address: &str, request: &str, timeout: Duration) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(timeout)).ok()?;
    stream.write_all(request.as_bytes()).ok()?;
    std::io::read_to_string(stream).ok()
}
