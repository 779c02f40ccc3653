//! Resolves host names in the background, and connects to any of their addresses.
//!
//! The last answer for a name stays in use while DNS is slow, silent or failing. It may be outdated,
//! so the caller must identify the server that it reaches.

use std::collections::{HashMap, HashSet};
use std::ffi::CString;
use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs};
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::clock::since_boot;

/// The shortest interval between two lookups of a name.
const MIN_INTERVAL: Duration = Duration::from_secs(1);
/// How long the first lookup of a name may delay its callers.
const FIRST_LOOKUP_WAIT: Duration = Duration::from_secs(3);
/// Enough for a healthy DNS server to replace the last answer.
pub(crate) const REFRESH_WAIT: Duration = Duration::from_millis(50);
/// How glibc and musl say that a name has no address. The standard library hides the error code.
const NOT_FOUND_TEXTS: [&str; 4] =
    ["not known", "No address associated", "does not resolve", "no usable address"];
/// How long a connection attempt runs before the next address is tried too (RFC 8305).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);
/// Beyond this number, the name that was looked up longest ago is forgotten.
const MAX_HOSTS: usize = 4_096;

static HOSTS: LazyLock<Mutex<HashMap<String, watch::Sender<Host>>>> = LazyLock::new(Mutex::default);

/// What is known about one host name.
#[derive(Default)]
struct Host {
    /// The last answer, with port 0, in the order in which to try it.
    addresses: Vec<SocketAddr>,
    /// Why the latest lookup has failed.
    error: Option<(ErrorKind, String)>,
    /// When the latest lookup has started, on the [`since_boot`] clock.
    started: Option<Duration>,
    is_running: bool,
}

impl Host {
    /// Returns whether the caller must run a lookup.
    fn start_lookup(&mut self, now: Duration) -> bool {
        let is_due = !self.is_running && self.started.is_none_or(|at| now >= at + MIN_INTERVAL);
        if is_due {
            (self.started, self.is_running) = (Some(now), true);
        }
        is_due
    }

    fn finish_lookup(&mut self, result: io::Result<Vec<SocketAddr>>) {
        self.is_running = false;
        self.error = None;
        match result {
            Ok(mut found) => {
                self.addresses.retain(|known| found.contains(known));
                found.retain(|new| !self.addresses.contains(new));
                self.addresses.extend(found);
            }
            Err(err) => {
                let (is_gone, cause) = (is_not_found(&err), err.to_string());
                // The former address of a pod may already belong to another one.
                self.addresses.retain(|_| !is_gone);
                let kind = if is_gone { ErrorKind::NotFound } else { ErrorKind::TimedOut };
                self.error = Some((kind, cause));
            }
        }
    }

    /// How much longer callers wait because no lookup has finished yet.
    fn first_lookup_wait(&self, now: Duration) -> Duration {
        let has_result = !self.addresses.is_empty() || self.error.is_some();
        match self.started {
            Some(at) if !has_result => (at + FIRST_LOOKUP_WAIT).saturating_sub(now),
            _ => Duration::ZERO,
        }
    }

    fn answer(&self, port: u16) -> io::Result<Vec<SocketAddr>> {
        let mut addresses = self.addresses.clone();
        addresses.iter_mut().for_each(|address| address.set_port(port));
        match &self.error {
            _ if !addresses.is_empty() => Ok(addresses),
            Some((kind, cause)) => Err(io::Error::new(*kind, cause.clone())),
            None => Err(io::Error::new(ErrorKind::TimedOut, "DNS does not respond")),
        }
    }
}

/// The addresses of `HOST:PORT`, at least one. Waits up to `wait` for a newer answer than the last.
///
/// The error is [`ErrorKind::NotFound`] if the name does not exist.
pub(crate) async fn resolve(name: &str, wait: Duration) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = name.parse() {
        return Ok(vec![address]);
    }
    let invalid = || io::Error::new(ErrorKind::InvalidInput, "the address is not HOST:PORT");
    let (host, port) = name.rsplit_once(':').ok_or_else(invalid)?;
    let port = port.parse().map_err(|_| invalid())?;
    let mut state = refresh(host);
    let wait = wait.max(state.borrow().first_lookup_wait(since_boot()));
    if !wait.is_zero() {
        drop(timeout(wait, state.wait_for(|it| !it.is_running)).await);
    }
    state.borrow().answer(port)
}

/// The last answer for a host, without waiting. Starts a lookup for the next caller.
pub(crate) fn last_answer(host: &str) -> Vec<IpAddr> {
    match host.parse() {
        Ok(ip) => vec![ip],
        Err(_) => refresh(host).borrow().addresses.iter().map(SocketAddr::ip).collect(),
    }
}

/// Starts a lookup, unless one is running or has just run.
fn refresh(host: &str) -> watch::Receiver<Host> {
    let mut hosts = HOSTS.lock();
    if hosts.len() >= MAX_HOSTS
        && !hosts.contains_key(host)
        && let Some((oldest, _)) = hosts.iter().min_by_key(|(_, it)| it.borrow().started)
    {
        let oldest = oldest.clone();
        hosts.remove(&oldest);
    }
    let state = hosts.entry(host.to_owned()).or_default().clone();
    drop(hosts);
    if state.send_if_modified(|it| it.start_lookup(since_boot())) {
        let (host, sender) = (host.to_owned(), state.clone());
        let known = state.borrow().addresses.clone();
        // Not a task of the runtime, whose shutdown would wait for a silent DNS server.
        let spawned = std::thread::Builder::new().name("dns".to_owned()).spawn(move || {
            let found = look_up(&host, &known);
            sender.send_modify(|it| it.finish_lookup(found));
        });
        if let Err(err) = spawned {
            state.send_modify(|it| it.finish_lookup(Err(err)));
        }
    }
    state.subscribe()
}

fn is_not_found(err: &io::Error) -> bool {
    let cause = err.to_string();
    NOT_FOUND_TEXTS.iter().any(|text| cause.contains(text))
}

/// The resolver queries both address families, and hides the failure of one if the other gets an
/// answer. So a family that has disappeared is queried again on its own.
fn look_up(host: &str, known: &[SocketAddr]) -> io::Result<Vec<SocketAddr>> {
    let found = (host, 0).to_socket_addrs().map(Vec::from_iter);
    let current = match &found {
        Ok(addresses) => addresses.as_slice(),
        Err(err) if is_not_found(err) => &[],
        Err(_) => return found,
    };
    for (family, is_ipv4) in [(libc::AF_INET, true), (libc::AF_INET6, false)] {
        let has_family = |all: &[SocketAddr]| all.iter().any(|it| it.is_ipv4() == is_ipv4);
        let is_expected = has_family(known) || (is_ipv4 && known.is_empty() && current.is_empty());
        if is_expected && !has_family(current) && !has_no_record(host, family) {
            let record = if is_ipv4 { "A" } else { "AAAA" };
            return Err(io::Error::other(format!(
                "DNS has failed the query for its {record} record"
            )));
        }
    }
    found
}

/// Whether DNS says that the host has no address of this family.
#[expect(unsafe_code, reason = "the standard library cannot look up one address family")]
fn has_no_record(host: &str, family: libc::c_int) -> bool {
    const EAI_ADDRFAMILY: libc::c_int = -9;
    let Ok(host) = CString::new(host) else { return true };
    let mut list = std::ptr::null_mut();
    // SAFETY: zero is a valid value of each field of the hints. The pointers are valid during the
    // call, and a list is freed only if it was returned.
    let code = unsafe {
        let hints = libc::addrinfo { ai_family: family, ..std::mem::zeroed() };
        let code = libc::getaddrinfo(host.as_ptr(), std::ptr::null(), &hints, &mut list);
        if code == 0 {
            libc::freeaddrinfo(list);
        }
        code
    };
    matches!(code, libc::EAI_NONAME | libc::EAI_NODATA | EAI_ADDRFAMILY)
}

/// Connects to the first address of `HOST:PORT` that accepts. The caller sets the time limit.
pub(crate) async fn connect(name: &str) -> io::Result<TcpStream> {
    let mut addresses = resolve(name, REFRESH_WAIT).await?;
    let (mut tried, mut attempts) = (HashSet::new(), FuturesUnordered::new());
    let mut error = ErrorKind::NotFound.into();
    loop {
        let next = addresses.into_iter().find(|address| tried.insert(*address));
        attempts.extend(next.map(async |address| (address, TcpStream::connect(address).await)));
        match timeout(ATTEMPT_DELAY, attempts.next()).await {
            Ok(Some((address, Ok(socket)))) => {
                reorder(name, |all| all.sort_by_key(|it| it.ip() != address.ip()));
                return Ok(socket);
            }
            Ok(Some((_, Err(err)))) => error = err,
            Ok(None) => return Err(error),
            Err(_) => {}
        }
        // A slow lookup may have finished meanwhile.
        addresses = resolve(name, Duration::ZERO).await?;
    }
}

/// The only address of `HOST:PORT`, or else the first one that accepts a connection.
pub(crate) async fn choose_address(name: &str, wait: Duration) -> io::Result<SocketAddr> {
    match resolve(name, wait).await?[..] {
        [only] => Ok(only),
        _ => connect(name).await?.peer_addr(),
    }
}

/// Makes the next connection to `HOST:PORT` start with another address than the last one.
pub(crate) fn rotate(name: &str) {
    reorder(name, |all| all.rotate_left(all.len().min(1)));
}

fn reorder(name: &str, change: impl FnOnce(&mut [SocketAddr])) {
    let state = name.rsplit_once(':').and_then(|(host, _)| HOSTS.lock().get(host).cloned());
    if let Some(state) = state {
        state.send_modify(|it| change(&mut it.addresses));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(last_bytes: &[u8], port: u16) -> Vec<SocketAddr> {
        last_bytes.iter().map(|last| ([127, 0, 0, *last], port).into()).collect()
    }

    fn secs(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    #[test]
    fn a_name_is_looked_up_once_at_a_time_and_once_per_second() {
        let mut host = Host::default();
        assert!(host.start_lookup(secs(10)));
        assert!(!host.start_lookup(secs(20)));
        host.finish_lookup(Ok(addresses(&[1], 0)));
        assert!(host.start_lookup(secs(20)));
        host.finish_lookup(Ok(addresses(&[1], 0)));
        assert!(!host.start_lookup(secs(20) + REFRESH_WAIT));
    }

    #[test]
    fn the_last_answer_survives_a_failure_and_keeps_its_order() {
        let mut host = Host::default();
        host.finish_lookup(Ok(addresses(&[1, 2, 3], 0)));
        host.finish_lookup(Err(io::Error::other("no answer")));
        assert_eq!(host.answer(80).unwrap(), addresses(&[1, 2, 3], 80));
        host.finish_lookup(Ok(addresses(&[4, 3, 2], 0)));
        assert_eq!(host.answer(80).unwrap(), addresses(&[2, 3, 4], 80));
        host.finish_lookup(Err(io::Error::other("Name does not resolve")));
        assert_eq!(host.answer(80).unwrap_err().kind(), ErrorKind::NotFound);
    }

    #[test]
    fn only_the_first_lookup_delays_callers_and_no_answer_is_a_timeout() {
        let mut host = Host::default();
        host.start_lookup(secs(10));
        assert_eq!(host.first_lookup_wait(secs(11)), secs(2));
        assert_eq!(host.first_lookup_wait(secs(14)), Duration::ZERO);
        host.finish_lookup(Err(io::Error::other("no answer")));
        assert_eq!(host.answer(80).unwrap_err().kind(), ErrorKind::TimedOut);
        host.start_lookup(secs(21));
        assert_eq!(host.first_lookup_wait(secs(21)), Duration::ZERO);
        host.finish_lookup(Err(io::Error::other("Name or service not known")));
        assert_eq!(host.answer(80).unwrap_err().kind(), ErrorKind::NotFound);
    }
}
