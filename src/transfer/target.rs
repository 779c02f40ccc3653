//! The requests that an evacuating proxy sends to its target.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow};
use hyper::Method;
use serde::de::{DeserializeOwned, IgnoredAny};

use crate::api::client::{AdminClient, ClientError, ProxyCheck, Request, Response, WrongServer};
use crate::api::overrides::{PauseRequest, RateRequest, RedirectQuery, TopicQuery};
use crate::api::status::{Broker, Brokers, Topics};
use crate::api::transfer::{ImportResult, SavedFile};
use crate::api::{header, path};
use crate::clock::{Clock, SystemClock};
use crate::config::times::stamp;
use crate::net::dns;
use crate::overrides::{Override, Overrides, explain_name_target};
use crate::peers::Peers;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(crate) struct EvacuationTarget {
    /// The target's admin address, `HOST:PORT`.
    pub(crate) name: String,
    /// The operator's token. It is never written to disk.
    pub(crate) token: Option<String>,
}

pub(super) struct TargetClient {
    client: AdminClient,
    token: Option<String>,
    own_store: String,
    pub(super) store: String,
    has_journal: bool,
}

impl TargetClient {
    /// Locates the target without sending the token. If `store` is given, the target must have that
    /// store id, and its last known peer address is tried too.
    pub(super) async fn connect(
        peers: &Peers,
        to: &EvacuationTarget,
        store: Option<&String>,
    ) -> anyhow::Result<Self> {
        let resolved = dns::resolve(&to.name, dns::REFRESH_WAIT).await.unwrap_or_default();
        let mut clients: Vec<_> =
            resolved.into_iter().map(|it| peers.verifier.client(it, &to.name)).collect();
        let member = store.and_then(|store| peers.member(store));
        clients.extend(member.map(|it| peers.verifier.client(it.address, &it.name)));
        clients.dedup_by_key(|client| client.address);
        Self::connect_to_first(peers, clients, to.token.as_ref(), store).await
    }

    /// Tries only the address at which the peer has last responded.
    pub(super) async fn connect_to_peer(peers: &Peers, store: &String) -> anyhow::Result<Self> {
        let member = peers.member(store).context("the peer has left")?;
        let client = peers.verifier.client(member.address, &member.name);
        Self::connect_to_first(peers, vec![client], None, Some(store)).await.context(member.address)
    }

    async fn connect_to_first(
        peers: &Peers,
        clients: Vec<AdminClient>,
        token: Option<&String>,
        store: Option<&String>,
    ) -> anyhow::Result<Self> {
        let mut error = anyhow!("the name does not resolve");
        for client in clients {
            // The target may belong to another cluster.
            let with_store = |store| client.clone().with_check(Some(Arc::new(StoreCheck(store))));
            match with_store(store.cloned()).send(&Request::get(path::LIVE), CONNECT_TIMEOUT).await
            {
                Ok(live) => {
                    let store = live.header(header::STORE).context("it names no data directory")?;
                    let token = token.cloned().or_else(|| peers.own_token());
                    return Ok(Self {
                        client: with_store(Some(store.clone())),
                        token,
                        own_store: peers.store.clone(),
                        store,
                        has_journal: live.header(header::JOURNAL).is_some(),
                    });
                }
                Err(err) if err.wrong_server().is_some_and(|it| it != WrongServer::NotAProxy) => {
                    error = err.into()
                }
                Err(err) => {
                    error = anyhow!(err).context(
                        "no timer proxy responds at this address; use the target's --admin \
                         address",
                    )
                }
            }
        }
        Err(error)
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.client.address
    }

    /// The warning, if any, for the operator about the messages now at the target.
    pub(super) fn warning(&self, peers: &Peers, overrides: &Overrides) -> Option<String> {
        let no_journal =
            "the target runs without a journal, so the messages now depend on its disk";
        let lacks_journal = peers.has_journal() && !self.has_journal;
        let name_target = overrides.name_targets.get(&self.store);
        let mut warnings = Vec::from_iter(lacks_journal.then(|| no_journal.to_owned()));
        warnings.extend(name_target.map(|address| explain_name_target(address)));
        (!warnings.is_empty()).then(|| warnings.join("; "))
    }

    /// [`ClientError::NoEffect`] means that this request has had no effect.
    pub(super) async fn import(
        &self,
        lines: Vec<u8>,
        sequence: Option<i64>,
    ) -> Result<Vec<ImportResult>, ClientError> {
        let request = Request::new(Method::POST, path::IMPORT)
            .header(header::STORE, Some(&self.own_store))
            .header(header::TARGET, Some(&self.store))
            .header(header::HANDOFF, sequence)
            .header(header::CANCELS, Some(1));
        let response = self.send(request.body(lines)).await?;
        match response.bytes() {
            Ok(body) => Ok(ImportResult::parse_all(body)),
            // The status may also come from a reverse proxy, without a problem body.
            Err(problem) if response.0.status().is_client_error() => {
                Err(ClientError::NoEffect(problem.into()))
            }
            Err(problem) => Err(ClientError::NoResponse(problem.into())),
        }
    }

    pub(super) async fn import_cancels(&self, lines: String) -> anyhow::Result<()> {
        let request = Request::new(Method::POST, path::IMPORT_CANCELS).body(lines.into_bytes());
        self.send(request).await?.bytes()?;
        Ok(())
    }

    pub(super) async fn import_file(&self, file: &SavedFile, body: Vec<u8>) -> anyhow::Result<()> {
        let request = Request::new(Method::POST, path::IMPORT_FILE).query(file).body(body);
        self.send(request).await?.bytes()?;
        Ok(())
    }

    /// Includes the ended pauses, which still cover overdue occurrences.
    async fn copy_series_pauses(&self, own: &Overrides) -> anyhow::Result<()> {
        let mut theirs: Overrides = self.call(Request::get(path::OVERRIDES)).await?;
        for (key, pause) in &own.series_pauses {
            if theirs.series_pauses.get(key).is_none_or(|it| it.until_ms < pause.until_ms) {
                theirs.set(
                    key,
                    Override::SeriesPause(Some(pause.clone())),
                    SystemClock::new().wall_ms(),
                );
            }
        }
        self.call::<IgnoredAny>(Request::new(Method::PUT, path::OVERRIDES).json(&theirs)).await?;
        Ok(())
    }

    /// Makes the target at least as restrictive as this proxy. Its own redirects take precedence.
    pub(super) async fn copy_overrides(&self, own: &Overrides) -> anyhow::Result<()> {
        if !own.series_pauses.is_empty() {
            self.copy_series_pauses(own).await?;
        }
        if own.paused.is_empty() && own.rates.is_empty() && own.redirects.is_empty() {
            return Ok(());
        }
        let Topics { topics } = self.call(Request::get(path::TOPICS)).await?;
        let Brokers { brokers } = self.call(Request::get(path::BROKERS)).await?;
        let topic = |name: &String| topics.iter().find(|it| it.topic == *name);
        let put = |path, topic: &String| {
            Request::new(Method::PUT, path).query(&TopicQuery { topic: topic.clone() })
        };
        let mut requests = Vec::new();
        for (name, pause) in &own.paused {
            let until = stamp(pause.until_ms);
            if topic(name).and_then(|it| it.paused.as_ref()).is_none_or(|it| it.until < until) {
                let reason = pause.reason.clone();
                let body = PauseRequest { until: Some(until), reason, shorten: false };
                requests.push(put(path::PAUSES, name).json(&body));
            }
        }
        for (name, &per_second) in &own.rates {
            if topic(name).and_then(|it| it.limit).is_none_or(|limit| limit > per_second) {
                requests.push(
                    put(path::RATES, name).json(&RateRequest { per_second: per_second.into() }),
                );
            }
        }
        for (from, to) in &own.redirects {
            if let Some(to) = missing_redirect(&brokers, from, to) {
                let query = RedirectQuery { from: from.clone(), to: to.clone(), ..<_>::default() };
                requests.push(Request::new(Method::PUT, path::REDIRECTS).query(&query));
            }
        }
        for request in requests {
            self.call::<IgnoredAny>(request)
                .await
                .context("cannot copy a pause, rate limit or redirect")?;
        }
        Ok(())
    }

    async fn send(&self, request: Request) -> Result<Response, ClientError> {
        self.client.send(&request.forwarded().token(self.token.as_deref()), REQUEST_TIMEOUT).await
    }

    async fn call<T: DeserializeOwned>(&self, request: Request) -> anyhow::Result<T> {
        Ok(self.send(request).await?.json()?)
    }
}

/// The redirect of `from` to add at the target, given the target's `brokers`. If it has neither
/// broker, follows its own redirect of `to`. Without one, the import fails and reports the remedy.
fn missing_redirect<'a>(brokers: &'a [Broker], from: &str, to: &'a String) -> Option<&'a String> {
    let find = |name: &str| brokers.iter().find(|it| it.broker == name);
    let has_master = |name: &str| find(name).is_some_and(|it| it.address.is_some());
    if find(from).is_some_and(|it| it.redirected_to.is_some()) {
        None
    } else if has_master(from) || has_master(to) {
        Some(to)
    } else {
        find(to)?.redirected_to.as_ref().filter(|next| has_master(next))
    }
}

/// Accepts only the proxy with this store id, if one is given.
struct StoreCheck(Option<String>);

impl ProxyCheck for StoreCheck {
    fn verify(&self, live: &Response) -> Result<(), WrongServer> {
        let is_expected = self.0.is_none() || self.0 == live.header(header::STORE);
        is_expected.then_some(()).ok_or(WrongServer::OtherStore)
    }
}
