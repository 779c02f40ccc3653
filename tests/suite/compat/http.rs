//! A short notation for requests to a proxy's admin API.

use crate::support::http::Request;
pub(crate) use crate::support::http::Response;

/// Whether the proxy or a peer was not ready, or ran out of time.
pub(crate) fn is_transient(response: &Response) -> bool {
    let Response { status, body, .. } = response;
    *status == 503 || body.contains("undecided") || body.contains("unanswered")
}

pub(crate) struct Admin {
    address: String,
    header: Option<(&'static str, &'static str)>,
}

impl Admin {
    pub(crate) fn at(address: &impl ToString) -> Self {
        Self { address: address.to_string(), header: None }
    }

    pub(crate) fn with_header(&self, header: &'static str) -> Self {
        Self { address: self.address.clone(), header: header.split_once(": ") }
    }

    /// Reads a request that is written as `METHOD PATH [BODY]`.
    fn parse(&self, text: &str) -> Request {
        let (method, rest) = text.split_once(' ').unwrap();
        let (path, body) = rest.split_once(' ').unwrap_or((rest, ""));
        let request = Request::new(method, path).body(body);
        match self.header {
            Some((name, value)) => request.header(name, value),
            None => request,
        }
    }

    pub(crate) async fn call(&self, request: &str) -> Response {
        self.parse(request).send(&self.address).await.unwrap()
    }

    /// Repeats a request until `done` or a timeout, and returns the last response.
    pub(crate) async fn poll(&self, request: &str, done: impl Fn(&Response) -> bool) -> Response {
        let (Ok(last) | Err(last)) = self.parse(request).try_poll(&self.address, done).await;
        last
    }

    /// Waits until the response contains `text`.
    pub(crate) async fn wait_for(&self, request: &str, text: &str) -> Response {
        let response = self.poll(request, |response| response.body.contains(text)).await;
        assert!(response.body.contains(text), "{request}: no {text} in {response:?}");
        response
    }

    /// Makes one request, and requires a complete response with status 200.
    pub(crate) async fn ok(&self, request: &str) -> Response {
        let response = self.call(request).await;
        assert!(!is_transient(&response), "{request}: {response:?}");
        assert_eq!(response.status, 200, "{request}: {response:?}");
        response
    }
}
