//! A minimal client of the admin API.

use std::time::Duration;

use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep};

use crate::support::{TEST_TIMEOUT, with_timeout};

#[derive(Debug)]
pub(super) struct Response {
    pub(super) status: u16,
    pub(super) headers: Vec<(String, String)>,
    pub(super) body: String,
}

impl Response {
    pub(super) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|err| panic!("{err}: {self:?}"))
    }

    /// Whether the proxy or a peer ran out of time, as they may on a loaded machine.
    pub(super) fn is_transient(&self) -> bool {
        self.status == 503 || self.body.contains("undecided") || self.body.contains("unanswered")
    }
}

pub(super) struct Admin {
    address: String,
    headers: String,
}

impl Admin {
    pub(super) fn at(address: &impl ToString) -> Self {
        Self { address: address.to_string(), headers: String::new() }
    }

    pub(super) fn with_header(&self, header: &str) -> Self {
        Self { address: self.address.clone(), headers: format!("{header}\r\n") }
    }

    /// Sends a request that is written as `METHOD PATH [BODY]`.
    pub(super) async fn call(&self, request: &str) -> Response {
        let (method, rest) = request.split_once(' ').unwrap();
        let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
        let (Self { address, headers }, len) = (self, body.len());
        // HTTP/1.0 rules out chunked responses.
        let request = format!(
            "{method} {path} HTTP/1.0\r\nHost: {address}\r\nContent-Length: {len}\r\n\
             {headers}\r\n{body}"
        );
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut text = String::new();
        with_timeout(path, stream.read_to_string(&mut text)).await.unwrap();
        let (head, body) = text.split_once("\r\n\r\n").unwrap();
        let headers = head.lines().filter_map(|line| line.split_once(": "));
        Response {
            status: head[9..12].parse().unwrap(),
            headers: headers.map(|(name, value)| (name.to_lowercase(), value.into())).collect(),
            body: body.to_owned(),
        }
    }

    /// Repeats a request until `done` or a timeout, and returns the last response.
    pub(super) async fn poll(&self, request: &str, done: impl Fn(&Response) -> bool) -> Response {
        let deadline = Instant::now() + TEST_TIMEOUT;
        loop {
            let response = self.call(request).await;
            if done(&response) || Instant::now() > deadline {
                return response;
            }
            sleep(Duration::from_millis(20)).await;
        }
    }

    /// Waits until the response contains `text`.
    pub(super) async fn wait_for(&self, request: &str, text: &str) -> Response {
        let response = self.poll(request, |response| response.body.contains(text)).await;
        assert!(response.body.contains(text), "{request}: no {text} in {response:?}");
        response
    }

    /// Expects status 200, retrying transient failures.
    pub(super) async fn ok(&self, request: &str) -> Response {
        let response = self.poll(request, |response| !response.is_transient()).await;
        assert_eq!(response.status, 200, "{request}: {response:?}");
        response
    }
}
