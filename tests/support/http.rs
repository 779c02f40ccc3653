//! The HTTP client of the tests. Each request has its own connection.

use std::time::Duration;

use anyhow::{Context, Result};
use bytes::Bytes;
use http_body_util::{BodyExt, Full};
use hyper::HeaderMap;
use hyper::body::Incoming;
use hyper::client::conn::http1::handshake;
use hyper_util::rt::TokioIo;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Handle};
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;

use crate::TEST_TIMEOUT;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Names, in lower case, and their values.
pub type Headers = Vec<(String, String)>;

#[derive(Debug, Clone)]
pub struct Request {
    pub method: String,
    /// Includes the query.
    pub path: String,
    /// `host` defaults to the server's address.
    pub headers: Headers,
    pub body: String,
    timeout: Duration,
}

/// The default has status 0, and stands for a request that got no response.
#[derive(Debug, Default)]
pub struct Response {
    pub status: u16,
    pub headers: Headers,
    pub body: String,
}

impl Request {
    pub fn new(method: &str, path: &str) -> Self {
        Self {
            method: method.to_owned(),
            path: path.to_owned(),
            headers: Headers::new(),
            body: String::new(),
            timeout: TEST_TIMEOUT,
        }
    }

    pub fn get(path: &str) -> Self {
        Self::new("GET", path)
    }

    /// A request for `/api/v1/{path}`.
    pub fn api(method: &str, path: &str) -> Self {
        Self::new(method, &format!("/api/v1/{path}"))
    }

    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_ascii_lowercase(), value.to_owned()));
        self
    }

    pub fn token(self, token: &str) -> Self {
        self.header("authorization", &format!("Bearer {token}"))
    }

    /// Poses as a peer, so that the response covers only the proxy that gets the request.
    pub fn local(self) -> Self {
        self.header("x-timer-proxy-peer", "2")
    }

    pub fn body(mut self, body: &str) -> Self {
        self.body = body.to_owned();
        self
    }

    /// Limits the time until the response is complete.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = timeout;
        self
    }

    /// Fails after the timeout, or if the connection ends before the response does.
    pub async fn send(&self, address: &str) -> Result<Response> {
        let result = match tokio::time::timeout(self.timeout, self.exchange(address)).await {
            Ok(result) => result,
            Err(_) => Err(anyhow::anyhow!("no response within {:?}", self.timeout)),
        };
        result.with_context(|| format!("{} {} at {address}", self.method, self.path))
    }

    /// Like [`Self::send`]. It also works inside an asynchronous test.
    pub fn blocking_send(&self, address: &str) -> Result<Response> {
        let send = || {
            let runtime = Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(self.send(address))
        };
        if Handle::try_current().is_err() {
            return send();
        }
        // A thread cannot run two runtimes.
        std::thread::scope(|scope| scope.spawn(send).join().unwrap())
    }

    /// Repeats the request until a response meets the condition. Panics on timeout.
    pub async fn poll(&self, address: &str, is_done: impl Fn(&Response) -> bool) -> Response {
        match self.try_poll(address, is_done).await {
            Ok(response) => response,
            Err(last) => panic!("{} {}: timed out with {last:?}", self.method, self.path),
        }
    }

    /// Like [`Self::poll`], but a timeout returns the last response as the error.
    pub async fn try_poll(
        &self,
        address: &str,
        is_done: impl Fn(&Response) -> bool,
    ) -> Result<Response, Response> {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let response = self.send(address).await.unwrap();
            if is_done(&response) {
                return Ok(response);
            }
            if Instant::now() > deadline {
                return Err(response);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Adds the generated token if the proxy asks for it, as a command does.
    async fn exchange(&self, address: &str) -> Result<Response> {
        let response = self.exchange_once(address).await?;
        let lacks_token = response.status == 401
            && response.header("x-timer-proxy-token-id").is_some()
            && find_header(&self.headers, "authorization").is_none();
        if !lacks_token {
            return Ok(response);
        }
        let file = format!("{}/.rocketmq-timer-proxy-token", std::env::var("HOME")?);
        let token = std::fs::read_to_string(&file).context(file)?;
        self.clone().token(token.trim()).exchange_once(address).await
    }

    async fn exchange_once(&self, address: &str) -> Result<Response> {
        let mut request = hyper::Request::builder().method(&*self.method).uri(&self.path);
        if find_header(&self.headers, "host").is_none() {
            request = request.header("host", address);
        }
        for (name, value) in &self.headers {
            request = request.header(name, value);
        }
        let request = request.body(Full::<Bytes>::from(self.body.clone()))?;

        let socket = TokioIo::new(TcpStream::connect(address).await?);
        let (mut sender, connection) = handshake(socket).await?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let (head, body) = sender.send_request(request).await?.into_parts();
        Ok(Response {
            status: head.status.as_u16(),
            headers: read_headers(&head.headers)?,
            body: read_body(body).await?,
        })
    }
}

impl Response {
    pub fn header(&self, name: &str) -> Option<&str> {
        find_header(&self.headers, name)
    }

    /// Null for a failure without a body. Panics if any other body is not JSON.
    #[track_caller]
    pub fn json(&self) -> Value {
        if self.status != 200 && self.body.is_empty() {
            return Value::Null;
        }
        match serde_json::from_str(&self.body) {
            Ok(json) => json,
            Err(err) => panic!("{err}: {self:?}"),
        }
    }
}

/// Panics if there is no response.
pub async fn request(
    address: &str,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &str,
) -> Response {
    let mut request = Request::new(method, path).body(body);
    for (name, value) in headers {
        request = request.header(name, value);
    }
    request.send(address).await.unwrap()
}

/// Panics if there is no response.
pub fn blocking_request(address: &str, method: &str, path: &str, body: &str) -> Response {
    Request::new(method, path).body(body).blocking_send(address).unwrap()
}

fn find_header<'a>(headers: &'a Headers, name: &str) -> Option<&'a str> {
    headers.iter().find(|(key, _)| key == name).map(|(_, value)| value.as_str())
}

pub(crate) fn read_headers(map: &HeaderMap) -> Result<Headers> {
    let mut headers = Headers::new();
    for (name, value) in map {
        headers.push((name.to_string(), str::from_utf8(value.as_bytes())?.to_owned()));
    }
    Ok(headers)
}

pub(crate) async fn read_body(body: Incoming) -> Result<String> {
    Ok(String::from_utf8(body.collect().await?.to_bytes().into())?)
}
