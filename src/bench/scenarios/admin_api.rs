//! Admin API latency and throughput with many pending messages and concurrent delayed sends.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::bench::ledger::Ledger;
use crate::bench::load_generator::Load;
use crate::bench::options::Shape;
use crate::bench::process::Proxy;
use crate::bench::report::Sample;
use crate::clock::{Clock, SystemClock};
use crate::disk::side_by_side;

const CONNECTIONS: usize = 8;
const REQUESTS: usize = 4_000;
const FINDS: usize = 1_000;
const BULK: usize = 50_000;
/// The number of requests to each of the topics and forecast endpoints.
const LOOKS: usize = 20;
/// Maximum lookups, of up to a second each, while waiting for the key index.
const PATIENCE: usize = 60;
const MEANWHILE: usize = 500_000;
const SHAPE: Shape = Shape { connections: 1, window: 1 };
/// Idle and listing periods of this length alternate, so that noise affects both equally.
const LISTING: Duration = Duration::from_millis(400);
const ROUNDS: usize = 10;
const APART: Duration = Duration::from_millis(1);

/// A keep-alive HTTP connection to the admin server.
pub(super) struct Http {
    socket: BufReader<TcpStream>,
    /// The pagination cursor of the last response.
    pub(super) next: Option<String>,
}

impl Http {
    pub(super) fn open(admin: SocketAddr) -> anyhow::Result<Self> {
        let socket = TcpStream::connect(admin)?;
        socket.set_nodelay(true)?;
        Ok(Self { socket: BufReader::new(socket), next: None })
    }

    /// Sends a request and returns the response status and body.
    pub(super) fn ask(
        &mut self,
        method: &str,
        path: &str,
        body: &str,
    ) -> anyhow::Result<(u16, Vec<u8>)> {
        let len = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len}\r\n\r\n{body}"
        );
        self.socket.get_mut().write_all(request.as_bytes())?;
        let mut line = String::new();
        self.socket.read_line(&mut line)?;
        let status = line.split(' ').nth(1).and_then(|status| status.parse().ok());
        let mut len = 0;
        self.next = None;
        while line != "\r\n" {
            line.clear();
            ensure!(
                self.socket.read_line(&mut line)? > 0,
                "the admin server closed the connection"
            );
            let Some((name, value)) = line.split_once(':') else { continue };
            match name.to_ascii_lowercase().as_str() {
                "content-length" => len = value.trim().parse()?,
                "x-timer-proxy-next" => self.next = Some(value.trim().to_owned()),
                _ => {}
            }
        }
        let mut body = vec![0; len];
        self.socket.read_exact(&mut body)?;
        Ok((status.context("the response has no HTTP status")?, body))
    }

    /// Like [`Self::request`], but any status other than 200 is an error.
    pub(super) fn must(&mut self, method: &str, path: &str, body: &str) -> anyhow::Result<Vec<u8>> {
        let (status, body) = self.ask(method, path, body)?;
        ensure!(status == 200, "{method} {path}: {status} {}", String::from_utf8_lossy(&body));
        Ok(body)
    }
}

/// The unique key that the load generator gives to message `id`.
fn key(id: usize) -> String {
    format!("7F0000010A2B63947C6B1A{id:010}")
}

/// Adds the admin API figures, unless the binary lacks the endpoints or there are too few messages.
/// The generator's messages `0..messages` must be pending.
pub(super) fn add_to(sample: Sample, proxy: &Proxy, messages: usize) -> anyhow::Result<Sample> {
    let mut http = Http::open(proxy.admin)?;
    if http.ask("GET", "/api/v1/forecast", "")?.0 == 404 || messages < 4 * BULK {
        return Ok(sample);
    }
    // Wait for the key index to catch up.
    let first = format!("/api/v1/timers/{}", key(0));
    for _ in 0..PATIENCE {
        if http.ask("GET", &first, "")?.0 != 503 {
            break;
        }
    }
    let ledger = Ledger::new(MEANWHILE);
    let load = Load {
        broker: proxy.broker,
        topic: "meanwhile",
        body: 1_024,
        delayed: true,
        encrypted: false,
        ahead: Duration::ZERO,
        first: messages,
        ledger: &ledger,
    };
    let ended = AtomicBool::new(false);
    let due = SystemClock::new().wall_ms() + 7_200_000;
    thread::scope(|scope| {
        let holds = scope.spawn(|| {
            load.closed(SHAPE, |_| {
                thread::sleep(APART);
                (!ended.load(Ordering::Relaxed)).then_some(due)
            })
        });
        let figures = beside_lists(sample, &mut http, &ledger)
            .and_then(|sample| figures(sample, proxy, &mut http, messages));
        ended.store(true, Ordering::Relaxed);
        holds.join().map_err(|_| anyhow::anyhow!("the load generator panicked"))??;
        figures
    })
}

/// Measures the latency of delayed sends with and without concurrent list requests.
fn beside_lists(sample: Sample, http: &mut Http, ledger: &Ledger) -> anyhow::Result<Sample> {
    let (mut alone, mut beside) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let start = ledger.now();
        thread::sleep(LISTING);
        let (middle, clock) = (ledger.now(), SystemClock::new());
        while clock.monotonic() < LISTING {
            http.must("GET", "/api/v1/timers?topic=bench&limit=1000", "")?;
        }
        alone.push(start..middle);
        beside.push(middle..ledger.now());
    }
    let p99 = |times: &[_]| ledger.answer_times_in(times).ms(0.99);
    let sample = sample.measured("answer_p99_ms", p99(&alone));
    Ok(sample.measured("answer_while_listing_p99_ms", p99(&beside)))
}

fn figures(
    sample: Sample,
    proxy: &Proxy,
    http: &mut Http,
    messages: usize,
) -> anyhow::Result<Sample> {
    let clock = SystemClock::new();
    let mut timed = |path: &str, times: usize| -> anyhow::Result<f64> {
        let mut took = Vec::with_capacity(times);
        for i in 0..times {
            let start = clock.monotonic();
            http.must("GET", &path.replace("KEY", &key(messages - 1 - i)), "")?;
            took.push((clock.monotonic() - start).as_secs_f64() * 1e3);
        }
        took.sort_by(f64::total_cmp);
        Ok(took[times * 99 / 100])
    };
    let topics_ms = timed("/api/v1/topics", LOOKS)?;
    let forecast_ms = timed("/api/v1/forecast", LOOKS)?;
    let find_ms = timed("/api/v1/timers/KEY", FINDS)?;

    let start = clock.monotonic();
    let connection = |first| -> anyhow::Result<()> {
        let mut http = Http::open(proxy.admin)?;
        for i in 0..REQUESTS {
            let path = format!("/api/v1/timers/{}", key(first * REQUESTS + i));
            // A busy disk causes 503, and a cancel is safe to retry.
            while http.ask("DELETE", &path, "")?.0 == 503 {}
        }
        Ok(())
    };
    let connection = &connection;
    side_by_side((0..CONNECTIONS).map(|first| move || connection(first)))?;
    let cancels = (CONNECTIONS * REQUESTS) as f64 / (clock.monotonic() - start).as_secs_f64();

    let names: String = (0..BULK).map(|i| key(BULK + i) + "\n").collect();
    let start = clock.monotonic();
    let said = http.must("POST", "/api/v1/timers/cancel", &names)?;
    let bulk = BULK as f64 / (clock.monotonic() - start).as_secs_f64();
    let never =
        said.split(|byte| *byte == b'\n').filter(|line| line.starts_with(b"never ")).count();
    ensure!(never == BULK, "only {never} of {BULK} messages were cancelled");
    Ok(sample
        .measured("topics_p99_ms", topics_ms)
        .measured("forecast_p99_ms", forecast_ms)
        .measured("find_p99_ms", find_ms)
        .measured("cancels_per_s", cancels)
        .measured("bulk_cancels_per_s", bulk))
}
