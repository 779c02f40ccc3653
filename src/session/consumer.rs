//! Recognizes the consumers whose failed messages would bypass the proxy.
//!
//! Some clients return a failed message to its store host, which is the broker's real address.
//! Their pulls are selected for [`super::store_host`] if that helps, and are otherwise reported.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use serde::Deserialize;

use super::store_host::PullResponse;
use crate::api::status::ConditionCode;
use crate::config::Settings;
use crate::config::adoption::Mode;
use crate::config::external::ExternalAddress;
use crate::intercept::client_problems::ClientProblems;
use crate::intercept::send_back::FIRST_VERSION_WITH_LIMIT;
use crate::namesrv::endpoints::Endpoints;
use crate::net::dns;
use crate::remoting::code::{request, response};
use crate::remoting::frame::SerializeType;
use crate::remoting::header::Header;
use crate::remoting::header_peek::HeaderPeek;
use crate::remoting::route::BrokerId;
use crate::remoting::send::RETRY_PREFIX;

/// The `MQVersion` ordinals of 5.0.0 to 5.3.0.
const EARLY_JAVA_5: Range<i32> = 412..475;
/// A consumer has one pull for each queue. Beyond this number, the oldest is forgotten.
const MAX_PULLS: usize = 16_384;
/// Brokers reject a longer name.
const MAX_GROUP_BYTES: usize = 255;
const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);

/// The clients that use the store host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ClientKind {
    EarlyJava5,
    /// C++ before 1.2.5, which the Python client includes. It loses a message that it cannot return.
    EarlyCpp,
    /// Only its orderly consumers do, for a dead letter.
    Go,
}

impl ClientKind {
    fn of(header: &Header) -> Option<Self> {
        match &header.language[..] {
            b"JAVA" if EARLY_JAVA_5.contains(&header.version) => Some(Self::EarlyJava5),
            b"CPP" | b"PYTHON" if header.version < FIRST_VERSION_WITH_LIMIT => Some(Self::EarlyCpp),
            b"GO" => Some(Self::Go),
            _ => None,
        }
    }
}

/// What all connections share.
pub(crate) struct ConsumerShared {
    pub(crate) settings: Settings,
    /// Set when the broker ports are opened.
    pub(crate) endpoints: OnceLock<Endpoints>,
    pub(crate) problems: Arc<ClientProblems>,
}

impl ConsumerShared {
    /// Keeps the answers for the advertised hosts current, so that no response waits for DNS.
    pub(crate) async fn resolve_hosts(self: Arc<Self>) {
        let Settings { advertise, external, retry_delays, .. } = &self.settings;
        let internal = retry_delays.is_enabled().then_some(advertise);
        loop {
            let hosts = external.iter().map(|it| &it.address.host).chain(internal);
            hosts.for_each(|host| drop(dns::last_answer(host)));
            tokio::time::sleep(RESOLVE_INTERVAL).await;
        }
    }
}

/// The state of one connection.
pub(super) struct Consumer {
    shared: Arc<ConsumerShared>,
    peer: SocketAddr,
    local_ip: IpAddr,
    /// Set for an external client.
    external: Option<ExternalAddress>,
    /// Known from the first pull.
    kind: OnceLock<Option<ClientKind>>,
    /// The opaque and the group of each selected pull in flight, oldest first.
    pulls: Mutex<VecDeque<(i32, Vec<u8>)>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct LockRequest {
    consumer_group: String,
}

impl Consumer {
    /// `None` if no consumer on this connection can be affected.
    pub(super) fn new(
        shared: &Arc<ConsumerShared>,
        peer: SocketAddr,
        local: SocketAddr,
    ) -> Option<Box<Self>> {
        let external =
            shared.settings.external.as_ref().filter(|it| it.is_local_port(local.port()));
        let external = external.map(|it| it.address.clone());
        (external.is_some() || shared.settings.retry_delays.is_enabled()).then(|| {
            let local_ip = local.ip().to_canonical();
            let (kind, pulls) = Default::default();
            Box::new(Self { shared: Arc::clone(shared), peer, local_ip, external, kind, pulls })
        })
    }

    /// `body` may be incomplete. It only serves a report, and such requests are repeated.
    pub(super) fn on_request(
        &self,
        peek: HeaderPeek,
        serialize: SerializeType,
        header: &[u8],
        body: &[u8],
    ) {
        let decode = || Header::decode(serialize, header).ok();
        let group = || decode()?.ext.get("consumerGroup").map(|it| it.to_vec());
        let group = || group().filter(|it| it.len() <= MAX_GROUP_BYTES);
        match peek.code {
            _ if !peek.expects_response() => {}
            request::PULL_MESSAGE | request::LITE_PULL_MESSAGE => {
                if let Some(kind) = *self.kind.get_or_init(|| ClientKind::of(&decode()?))
                    && (kind != ClientKind::Go || self.external.is_some())
                    && let Some(group) = group()
                {
                    self.on_pull(kind, peek.opaque, group);
                }
            }
            request::POP_MESSAGE => {
                self.report_if_listed(&group().unwrap_or_default(), "it consumes in POP mode");
            }
            request::LOCK_BATCH_MQ => {
                if let Ok(LockRequest { consumer_group }) = serde_json::from_slice(body) {
                    self.report_if_listed(consumer_group.as_bytes(), "it is an orderly consumer");
                }
            }
            _ => {}
        }
    }

    fn on_pull(&self, kind: ClientKind, opaque: i32, group: Vec<u8>) {
        if kind == ClientKind::EarlyCpp {
            self.report_if_listed(&group, "it is a Python or C++ client before 1.2.5");
        }
        if self.external.is_some() || kind == ClientKind::EarlyJava5 && self.is_listed(&group) {
            let mut pulls = self.pulls.lock();
            if pulls.len() == MAX_PULLS {
                pulls.pop_front();
            }
            pulls.push_back((opaque, group));
        }
    }

    /// What to patch, if the frame has the messages for a selected pull.
    pub(super) fn on_response(
        &self,
        peek: HeaderPeek,
        body: (u64, u64),
        broker: &BrokerId,
    ) -> Option<PullResponse> {
        let kind = self.kind.get()?.filter(|_| peek.is_response())?;
        let mut pulls = self.pulls.lock();
        let at = pulls.iter().rposition(|(opaque, _)| *opaque == peek.opaque)?;
        let (_, group) = pulls.remove(at).filter(|_| peek.code == response::SUCCESS)?;
        let report = |cause| self.report(ConditionCode::SendBackAddress, &group, cause);
        let host = self.store_host(broker).map_err(report).ok()?;
        let reads_ipv6 = kind == ClientKind::EarlyJava5;
        Some(PullResponse { group, messages: body.0..body.1, host, reads_ipv6 })
    }

    /// The master's main port, also on a slave's connection: Go takes a slave's refusal for a
    /// success.
    fn store_host(&self, broker: &BrokerId) -> Result<SocketAddr, &'static str> {
        let master = BrokerId { id: 0, ..broker.clone() };
        let port = self.shared.endpoints.get().and_then(|it| it.advertised_port(&master));
        let port = port.ok_or("the broker has no master")?;
        // A pod's own name may not resolve yet.
        let (host, offset, fallback) = match &self.external {
            Some(external) => (&external.host, external.port_offset, None),
            None => (&self.shared.settings.advertise, 0, Some(self.local_ip)),
        };
        // Many machines map their own name to a loopback address.
        let is_literal = host == "localhost" || host.parse::<IpAddr>().is_ok();
        let allows_loopback = is_literal || self.peer.ip().to_canonical().is_loopback();
        let ips =
            dns::last_answer(host).into_iter().filter(|it| allows_loopback || !it.is_loopback());
        let ip = ips.min_by_key(|it| (it.is_ipv6(), *it != self.local_ip)).or(fallback);
        let ip = ip.ok_or("--external-advertise does not resolve to a usable address")?;
        Ok(SocketAddr::new(ip, port.wrapping_add_signed(offset)))
    }

    fn is_listed(&self, group: &[u8]) -> bool {
        let Settings { retry_delays, adoption, .. } = &self.shared.settings;
        adoption.mode != Mode::Observe && retry_delays.of(group).is_some()
    }

    fn report_if_listed(&self, group: &[u8], cause: &'static str) {
        if self.is_listed(group) {
            self.report(ConditionCode::RetryDelaysIgnored, group, cause);
        }
    }

    pub(super) fn report(&self, code: ConditionCode, group: &[u8], cause: &'static str) {
        let topic = [RETRY_PREFIX.as_bytes(), group].concat();
        let detail = format_args!("client {}: {cause}", self.peer);
        self.shared.problems.report(code, &topic, cause, &detail);
    }
}
