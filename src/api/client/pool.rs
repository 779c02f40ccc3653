//! Keeps HTTP connections open between requests.
//!
//! A server may close a connection just as a request is sent. The request is then repeated on a new
//! connection only if it was not written or changes nothing. A connection carries no credentials:
//! each request has its own token.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::time::Duration;

use hyper::Method;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{AdminClient, ClientError, Connection, Request, Response, TimeLimit, read_body};

/// Shorter than the idle timeouts of firewalls and reverse proxies.
const MAX_IDLE_TIME: Duration = Duration::from_secs(2);
/// After this time, a server's certificate is verified again.
const MAX_AGE: Duration = Duration::from_secs(60);
const MAX_IDLE_PER_SERVER: usize = 64;

/// Idle connections by server address, the most recently used one last.
#[derive(Default)]
pub(crate) struct ConnectionPool(Mutex<HashMap<SocketAddr, Vec<Pooled>>>);

struct Pooled {
    connection: Connection,
    /// The name that the server's certificate was verified against.
    name: String,
    opened: Instant,
    last_used: Instant,
}

impl Pooled {
    fn is_usable(&self, now: Instant) -> bool {
        now < self.last_used + MAX_IDLE_TIME
            && now < self.opened + MAX_AGE
            && !self.connection.sender.is_closed()
    }

    /// Returns `None` if the connection has closed and the request may be repeated.
    async fn send(
        &mut self,
        client: &AdminClient,
        request: &Request,
    ) -> anyhow::Result<Option<Response>> {
        let sender = &mut self.connection.sender;
        if sender.ready().await.is_err() {
            return Ok(None);
        }
        match sender.try_send_request(client.encode(request)?).await {
            Ok(response) => read_body(response, request.max_response_bytes).await.map(Some),
            Err(err) if err.message().is_some() || request.method == Method::GET => Ok(None),
            Err(err) => Err(err.into_error().into()),
        }
    }
}

impl ConnectionPool {
    /// Like [`AdminClient::send`]. All clients of a pool must have the same TLS settings.
    pub(crate) async fn send(
        &self,
        client: &AdminClient,
        request: &Request,
        timeout: Duration,
    ) -> Result<Response, ClientError> {
        let time_limit = TimeLimit::after(timeout);
        if let Some(mut pooled) = self.take(client) {
            let sent = time_limit.run(pooled.send(client, request)).await;
            if let Ok(Some(response)) = sent {
                self.put_back(client.address, pooled);
                return Ok(response);
            }
            // The other connections to that server are probably broken too.
            self.0.lock().remove(&client.address);
            sent.map_err(ClientError::NoResponse)?;
        }
        let opened = Instant::now();
        let (response, connection) = client.connect_and_send(request, time_limit).await?;
        let name = client.name.clone();
        self.put_back(client.address, Pooled { connection, name, opened, last_used: opened });
        Ok(response)
    }

    /// Closes the connections that are too old to be used again.
    pub(crate) fn close_expired(&self) {
        let now = Instant::now();
        self.0.lock().retain(|_, idle| {
            idle.retain(|pooled| pooled.is_usable(now));
            !idle.is_empty()
        });
    }

    fn take(&self, client: &AdminClient) -> Option<Pooled> {
        let now = Instant::now();
        let mut servers = self.0.lock();
        let idle = servers.get_mut(&client.address)?;
        std::iter::from_fn(|| idle.pop()).find(|it| it.is_usable(now) && it.name == client.name)
    }

    fn put_back(&self, address: SocketAddr, pooled: Pooled) {
        let mut servers = self.0.lock();
        let idle = servers.entry(address).or_default();
        if idle.len() < MAX_IDLE_PER_SERVER {
            idle.push(Pooled { last_used: Instant::now(), ..pooled });
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
    use tokio::net::{TcpListener, TcpStream};

    use super::*;
    use crate::api::header::RELEASE;
    use crate::api::release::CURRENT;

    const TIMEOUT: Duration = Duration::from_secs(600);

    /// Each request that a server has read: the number of its connection, and its head.
    type Seen = Arc<Mutex<Vec<(usize, String)>>>;

    /// On the first connection, `/drop` gets no response. `/close` is the last of its connection.
    async fn serve(socket: TcpStream, number: usize, seen: Seen) {
        let mut socket = BufReader::new(socket);
        loop {
            let mut head = String::new();
            while !head.ends_with("\r\n\r\n") {
                if socket.read_line(&mut head).await.unwrap_or(0) == 0 {
                    return;
                }
            }
            seen.lock().push((number, head.clone()));
            if number == 0 && head.contains("/drop") {
                return;
            }
            let close = if head.contains("/close") { "connection: close\r\n" } else { "" };
            let body = r#"{"live":true,"wheelStuckMs":0}"#;
            let length = body.len();
            let headers = format!("{close}{RELEASE}: {CURRENT}\r\ncontent-length: {length}");
            let response = format!("HTTP/1.1 200 OK\r\n{headers}\r\n\r\n{body}");
            socket.write_all(response.as_bytes()).await.unwrap();
        }
    }

    struct Fixture {
        pool: ConnectionPool,
        client: AdminClient,
        seen: Seen,
    }

    impl Fixture {
        async fn start() -> Self {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let seen = Seen::default();
            let server_seen = Arc::clone(&seen);
            tokio::spawn(async move {
                for number in 0..usize::MAX {
                    let (socket, _) = listener.accept().await.unwrap();
                    tokio::spawn(serve(socket, number, Arc::clone(&server_seen)));
                }
            });
            let client = AdminClient::new(address, "a:1", None);
            Self { pool: ConnectionPool::default(), client, seen }
        }

        async fn send(&self, request: Request) -> Result<(), ClientError> {
            self.pool.send(&self.client, &request, TIMEOUT).await.map(drop)
        }

        fn connections(&self) -> Vec<usize> {
            self.seen.lock().iter().map(|(number, _)| *number).collect()
        }
    }

    async fn skip(time: Duration) {
        tokio::time::pause();
        tokio::time::advance(time).await;
        tokio::time::resume();
    }

    #[tokio::test]
    async fn reuses_a_connection_but_not_its_token() {
        let fixture = Fixture::start().await;
        fixture.send(Request::get("/").token(Some("secret"))).await.unwrap();
        fixture.send(Request::new(Method::DELETE, "/")).await.unwrap();
        assert_eq!(fixture.connections(), [0, 0, 0]);
        assert!(fixture.seen.lock()[0].1.starts_with("GET /live "));
        let tokens: Vec<_> = fixture.seen.lock().iter().map(|it| it.1.contains("secret")).collect();
        assert_eq!(tokens, [false, true, false]);
    }

    #[tokio::test]
    async fn replaces_a_connection_that_is_closed_idle_or_for_another_name() {
        let mut fixture = Fixture::start().await;
        fixture.send(Request::get("/close")).await.unwrap();
        fixture.send(Request::new(Method::DELETE, "/")).await.unwrap();
        skip(MAX_IDLE_TIME).await;
        fixture.send(Request::get("/")).await.unwrap();
        fixture.client.name = "b:1".to_owned();
        fixture.send(Request::get("/")).await.unwrap();
        assert_eq!(fixture.connections(), [0, 1, 2, 3]);
        skip(MAX_IDLE_TIME).await;
        fixture.pool.close_expired();
        assert!(fixture.pool.0.lock().is_empty());
    }

    #[tokio::test]
    async fn replaces_a_busy_connection_at_its_maximum_age() {
        let fixture = Fixture::start().await;
        fixture.send(Request::get("/")).await.unwrap();
        skip(MAX_AGE).await;
        for pooled in fixture.pool.0.lock().values_mut().flatten() {
            pooled.last_used = Instant::now();
        }
        fixture.send(Request::get("/")).await.unwrap();
        assert_eq!(fixture.connections(), [0, 1]);
    }

    #[tokio::test]
    async fn repeats_a_lost_lookup() {
        let fixture = Fixture::start().await;
        fixture.send(Request::get("/")).await.unwrap();
        fixture.send(Request::get("/drop")).await.unwrap();
        assert_eq!(fixture.connections(), [0, 0, 1]);
    }

    #[tokio::test]
    async fn never_repeats_a_change_that_the_server_may_have_read() {
        let fixture = Fixture::start().await;
        fixture.send(Request::get("/")).await.unwrap();
        let lost = fixture.send(Request::new(Method::PATCH, "/drop")).await;
        assert!(matches!(lost, Err(ClientError::NoResponse(_))), "{lost:?}");
        assert_eq!(fixture.connections(), [0, 0]);
    }
}
