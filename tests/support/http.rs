//! The HTTP client of the tests. Each request has its own connection.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio_util::task::AbortOnDropHandle;

/// How long a request may take before the test fails. Not a performance target.
const TIMEOUT: Duration = Duration::from_secs(120);

#[derive(Debug)]
pub struct Response {
    pub status: u16,
    pub headers: Vec<(String, String)>,
    pub body: String,
}

impl Response {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|err| panic!("{err}: {self:?}"))
    }
}

pub async fn request(
    address: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Response {
    let mut request = hyper::Request::builder().method(method).uri(path).header("host", address);
    for (name, value) in headers {
        request = request.header(*name, *value);
    }
    let exchange = async {
        let socket = TokioIo::new(TcpStream::connect(address).await?);
        let (mut sender, connection) = handshake(socket).await?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let request = request.body(Full::<Bytes>::from(body.to_owned()))?;
        let (head, body) = sender.send_request(request).await?.into_parts();
        let headers = head.headers.iter();
        anyhow::Ok(Response {
            status: head.status.as_u16(),
            headers: headers.map(|(k, v)| (k.to_string(), v.to_str().unwrap().into())).collect(),
            body: String::from_utf8(body.collect().await?.to_bytes().into())?,
        })
    };
    let result = tokio::time::timeout(TIMEOUT, exchange).await.map_err(anyhow::Error::new);
    result.flatten().unwrap_or_else(|err| panic!("{method} {path}: {err:#}"))
}

/// Uses a thread of its own, so it also works inside an asynchronous test.
pub fn blocking_request(address: &str, method: &str, path: &str, body: &str) -> Response {
    let run = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(request(address, method, path, &[], body))
    };
    std::thread::scope(|scope| scope.spawn(run).join().unwrap())
}
