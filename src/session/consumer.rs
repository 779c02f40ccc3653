//! Recognizes the consumers whose failed messages would bypass the proxy.
//!
//! Some clients return a failed message to its store host, which is the broker's real address.
//! Their pulls are selected for [`super::store_host`] if that helps, and are otherwise reported.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use serde::Deserialize;

use crate::api::status::ConditionCode;
use crate::config::Settings;
use crate::config::adoption::Mode;
use crate::config::external::ExternalAddress;
use crate::intercept::client_problems::ClientProblems;
use crate::intercept::send_back::FIRST_VERSION_WITH_LIMIT;
use crate::namesrv::endpoints::Endpoints;
use crate::remoting::code::{request, response};
use crate::remoting::frame::SerializeType;
use crate::remoting::header::Header;
use crate::remoting::header_peek::HeaderPeek;
use crate::remoting::route::BrokerId;
use crate::remoting::send::RETRY_PREFIX;
use crate::sync::Mutex;

/// The `MQVersion` ordinals of 5.0.0 to 5.3.0.
const EARLY_JAVA_5: Range<i32> = 412..475;
/// A consumer has one pull for each queue. Beyond this number, the oldest is forgotten.
const MAX_PULLS: usize = 16_384;
/// Brokers reject a longer name.
const MAX_GROUP_BYTES: usize = 255;

/// The clients that use the store host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ClientKind {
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

/// The state of one connection.
pub(super) struct Consumer {
    shared: Arc<ConsumerShared>,
    pub(super) peer: SocketAddr,
    pub(super) local: SocketAddr,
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
            let (kind, pulls) = Default::default();
            Box::new(Self { shared: Arc::clone(shared), peer, local, external, kind, pulls })
        })
    }

    pub(super) fn kind(&self) -> Option<ClientKind> {
        *self.kind.get()?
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
        let group = || {
            Some(
                decode()?.ext.get("consumerGroup")?.iter().copied().take(MAX_GROUP_BYTES).collect(),
            )
        };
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

    /// Returns the group if the frame has the messages for a selected pull.
    pub(super) fn on_response(&self, peek: HeaderPeek) -> Option<Vec<u8>> {
        self.kind().filter(|_| peek.is_response())?;
        let mut pulls = self.pulls.lock();
        let at = pulls.iter().rposition(|(opaque, _)| *opaque == peek.opaque)?;
        pulls.remove(at).filter(|_| peek.code == response::SUCCESS).map(|(_, group)| group)
    }

    /// The host and port at which this client reaches `broker` through this proxy.
    pub(super) fn advertised_address(&self, broker: &BrokerId) -> Option<(&str, u16)> {
        let port = self.shared.endpoints.get()?.advertised_port(broker)?;
        Some(match &self.external {
            Some(external) => (&external.host, port.wrapping_add_signed(external.port_offset)),
            None => (&self.shared.settings.config.advertise, port),
        })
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
        self.shared.problems.report(
            code,
            &topic,
            cause,
            &format_args!("client {}: {cause}", self.peer),
        );
    }
}
