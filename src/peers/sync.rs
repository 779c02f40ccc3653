//! Replicates pauses, rate limits and redirects between peers, and discovers new peers.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use hyper::Method;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::addresses::LOAD_BALANCED_PROBLEM;
use super::moves::MoveDetector;
use super::resolution::Resolution;
use super::{FanOut, Missing, Peers};
use crate::api::client::Request;
use crate::api::peers::Introduction;
use crate::api::status::{Condition, ConditionCode, ConditionParams};
use crate::api::{Merged, path};
use crate::clock::since_boot;
use crate::dispatch::startup_gate::StartupGuard;
use crate::domain::unfinished::{Unfinished, Work};
use crate::net::dns;
use crate::overrides::Overrides;
use crate::overrides::store::OverrideStore;

/// How often each address is sampled in the first poll. Later polls take one sample.
const FIRST_SAMPLES: usize = 12;
/// Short, because a silent peer must not delay the poll. The next poll samples again.
const SAMPLE_TIMEOUT: Duration = Duration::from_millis(400);

impl Peers {
    /// Deliveries start after the first poll, so a proxy that was down catches up first.
    pub(crate) async fn synchronize(
        self: Arc<Self>,
        overrides: Arc<OverrideStore>,
        introduction: Introduction,
        guard: StartupGuard,
    ) {
        let mut guard = Some(guard);
        // Avoids repeating a push. A peer of another release may ignore a field, and never catch up.
        let mut last_push = None;
        let mut samples = FIRST_SAMPLES;
        let mut moves = MoveDetector::default();
        loop {
            let served = self.sync_schedule.begin();
            let resolution = Resolution::of(&self.names, dns::REFRESH_WAIT).await;
            let mut fan_out = self.fan_out();
            let ((others, mut errors), (), ()) = tokio::join!(
                ask::<Overrides>(&mut fan_out, Request::get(path::OVERRIDES)),
                self.sample_addresses(&resolution, samples),
                self.introduce(&introduction, &mut moves)
            );
            samples = 1;
            for (peer, cause) in &errors {
                self.log_sync_error(&format!("{peer}: {cause}"));
            }
            errors.extend(fan_out.unanswered().iter().map(|it| self.explain(it, &resolution)));
            self.table.update(|table| table.failures = errors);
            match overrides.merge(&others).await {
                Ok(()) => guard = None,
                Err(err) if guard.is_some() => self.log_sync_error(&format!(
                    "no message is delivered until steering.json can be written: {err}"
                )),
                Err(err) => self.log_sync_error(&err.to_string()),
            }
            self.forget_removed(&overrides.snapshot());
            self.forget_departed(&resolution, &overrides.snapshot()).await;
            if let Err(err) = self.save_members().await {
                self.log_sync_error(&err.to_string());
            }
            // A peer need not have this proxy in its own --peers.
            let own = overrides.current();
            let is_behind = others.iter().any(|theirs| theirs.is_behind(&own, overrides.now_ms()));
            let state = (own, others);
            if !is_behind {
                last_push = None;
            } else if last_push.as_ref() != Some(&state) {
                let responses = fan_out.send(|_| push_request(&state.0)).await;
                let accepted = responses.iter().filter(|(_, it)| it.0.status().is_success());
                let is_accepted_by_all = accepted.count() >= state.1.len();
                last_push = if is_accepted_by_all { Some(state) } else { None };
            }
            self.transport.close_expired();
            self.sync_schedule.finish_and_wait(served).await;
        }
    }

    /// Starts a synchronization at once, unless this process of a peer is already known.
    pub(crate) fn synchronize_with(&self, process: &str) {
        self.sync_schedule.on_introduction(process);
    }

    /// The peer with its cause, which is empty for a peer that is silent or stopped.
    fn explain(&self, peer: &Missing, resolution: &Resolution) -> (Missing, String) {
        let cause = match peer {
            Missing::Unresolved(name) => {
                let cause = resolution.unresolved.get(name);
                cause.map(|cause| format!("the name does not resolve ({cause}); check DNS first"))
            }
            _ => self.table().wrong_server(peer).map(|it| it.to_string()),
        };
        (peer.clone(), cause.unwrap_or_default())
    }

    /// Applies the removals that were made at other proxies. A running peer joins again by itself.
    fn forget_removed(&self, overrides: &Overrides) {
        let table = self.table();
        for (store, member) in table.members.all() {
            let is_removed =
                overrides.removed_proxies().any(|it| Some(it) == member.journal.as_ref());
            if is_removed && table.is_suspect(member.address) {
                self.remove_member(store, None);
            }
        }
    }

    /// Requests reuse their connections, so only new ones show whether an address is load-balanced.
    async fn sample_addresses(&self, resolution: &Resolution, count: usize) {
        if resolution.unresolved.is_empty() {
            let is_listed = |address| resolution.addresses.iter().any(|it| it.0 == address);
            self.table.update(|table| table.addresses.retain(is_listed));
        }
        let sample = async |(address, name): &(SocketAddr, String)| {
            let client = self.verifier.client(*address, name);
            for _ in 0..count {
                let sent_at = Instant::now();
                let response = client.send(&Request::get(path::LIVE), SAMPLE_TIMEOUT).await;
                let Ok(response) = response else { break };
                self.record_responder(*address, &response, sent_at);
            }
        };
        let sampled = resolution
            .addresses
            .iter()
            .filter(|it| self.table().addresses.needs_sample(it.0, Instant::now()));
        join_all(sampled.map(sample)).await;
    }

    /// The result is complete if every peer has saved the overrides.
    pub(crate) async fn push_overrides(
        self: &Arc<Self>,
        own: &Overrides,
    ) -> Merged<Vec<Overrides>> {
        self.exchange_overrides(push_request(own)).await
    }

    pub(crate) async fn fetch_overrides(self: &Arc<Self>) -> Merged<Vec<Overrides>> {
        self.exchange_overrides(Request::get(path::OVERRIDES)).await
    }

    async fn exchange_overrides(self: &Arc<Self>, request: Request) -> Merged<Vec<Overrides>> {
        let mut fan_out = self.fan_out();
        let (body, errors) = ask(&mut fan_out, request).await;
        let problems = errors.iter().map(|(peer, cause)| format!("{peer}: {cause}")).collect();
        let unanswered = Missing::labels(fan_out.unanswered());
        Merged { body, unanswered, problems, restart: None }
    }

    /// One condition for each peer that gave no valid response in the last poll.
    pub(crate) fn conditions(&self) -> Vec<Condition> {
        let table = self.table();
        let condition = |(peer, cause): (&Missing, &String)| {
            if let Missing::LoadBalanced(address) = peer {
                let params = ConditionParams::of_peer(&address.to_string());
                return ConditionCode::PeerSettings
                    .about(params)
                    .with_detail(LOAD_BALANCED_PROBLEM);
            }
            let journal = table.members.journal_of(peer);
            let params = ConditionParams { journal, ..ConditionParams::of_peer(&peer.to_string()) };
            ConditionCode::PeerUnreachable.about(params).with_detail(cause)
        };
        table.failures.iter().map(condition).collect()
    }

    /// The synchronization that a start has made necessary, or else the peers that the last one has
    /// not reached.
    pub(crate) fn unfinished(&self) -> Vec<Unfinished> {
        if self.is_enabled() && self.sync_schedule.is_requested() {
            return vec![Unfinished::new(Work::PeerSync)];
        }
        let blocked = |(peer, cause): (&Missing, &String)| {
            if cause.is_empty() {
                return Unfinished::of_silent_peer(&peer.to_string());
            }
            Unfinished::new(Work::PeerSync).about(peer.to_string()).blocked_by(Some(cause.clone()))
        };
        self.table().failures.iter().map(blocked).collect()
    }

    fn log_sync_error(&self, cause: &str) {
        // Log at most once per minute.
        if let Some(unlogged) = self.log.may_log("sync", since_boot() / 60) {
            tracing::warn!(
                cause,
                unlogged,
                "cannot synchronize pauses, rate limits and redirects with the peers"
            );
        }
    }
}

pub(super) fn push_request(overrides: &Overrides) -> Request {
    Request::new(Method::PUT, path::OVERRIDES).json(overrides)
}

/// The bodies of the peers that respond, and their errors.
pub(super) async fn ask<T: DeserializeOwned>(
    fan_out: &mut FanOut,
    request: Request,
) -> (Vec<T>, BTreeMap<Missing, String>) {
    let responses = fan_out.send_to_all(&request).await;
    let mut all = Vec::new();
    let mut errors = BTreeMap::new();
    for (peer, response) in responses {
        match response.peer_json() {
            Ok(body) => all.push(body),
            Err(problem) => drop(errors.insert(Missing::Peer(peer), problem.to_string())),
        }
    }
    (all, errors)
}
