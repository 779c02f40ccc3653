//! A blocking keep-alive connection to the admin server. It has no thread of its own, so a request
//! costs the benchmark no extra wakeups.

use std::net::SocketAddr;

use anyhow::ensure;
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper::header::HOST;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};

use crate::api::header;

/// Retries, of up to a second each, while the key index or the disk is busy.
pub(super) const MAX_RETRIES: usize = 60;

pub(super) struct AdminConn {
    runtime: Runtime,
    sender: SendRequest<Full<Bytes>>,
    /// The pagination cursor of the last response.
    next_cursor: Option<String>,
}

impl AdminConn {
    pub(super) fn open(admin: SocketAddr) -> anyhow::Result<Self> {
        let runtime = Builder::new_current_thread().enable_io().build()?;
        let socket = runtime.block_on(TcpStream::connect(admin))?;
        socket.set_nodelay(true)?;
        let (sender, connection) = runtime.block_on(handshake(TokioIo::new(socket)))?;
        // If the connection fails, so does the next request.
        runtime.spawn(connection);
        Ok(Self { runtime, sender, next_cursor: None })
    }

    /// Sends a request and returns the response status and body.
    pub(super) fn request(
        &mut self,
        method: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<(u16, Vec<u8>)> {
        let request = hyper::Request::builder().method(method).uri(path).header(HOST, "127.0.0.1");
        let request = request.body(Full::from(body.to_owned()))?;
        self.runtime.block_on(async {
            self.sender.ready().await?;
            let (head, body) = self.sender.send_request(request).await?.into_parts();
            let cursor = head.headers.get(header::NEXT).map(|cursor| cursor.to_str());
            self.next_cursor = cursor.transpose()?.map(str::to_owned);
            Ok((head.status.as_u16(), body.collect().await?.to_bytes().into()))
        })
    }

    /// Returns the body. Any status other than 200 is an error.
    pub(super) fn get(&mut self, path: &str) -> anyhow::Result<Vec<u8>> {
        self.request_ok("GET", path, "", 0)
    }

    /// The pages of an export, each requested when it is needed.
    pub(super) fn export(
        &mut self,
        retries: usize,
    ) -> impl Iterator<Item = anyhow::Result<Vec<u8>>> {
        let mut after = Some(String::new());
        std::iter::from_fn(move || {
            let path = format!("/api/v1/export?limit=5000{}", after.take()?);
            let page = self.request_ok("GET", &path, "", retries);
            after = self.next_cursor.take().map(|next| format!("&after={next}"));
            Some(page)
        })
    }

    /// Like [`Self::request`], but requires status 200. Repeats a 503 up to `retries` times.
    pub(super) fn request_ok(
        &mut self,
        method: &str,
        path: &str,
        body: &str,
        retries: usize,
    ) -> anyhow::Result<Vec<u8>> {
        let mut response = self.request(method, path, body)?;
        for _ in 0..retries {
            if response.0 != 503 {
                break;
            }
            response = self.request(method, path, body)?;
        }
        let (status, body) = response;
        ensure!(status == 200, "{method} {path}: {status} {}", String::from_utf8_lossy(&body));
        Ok(body)
    }
}
