//! The admission pipeline: every request that the proxy acts on itself passes through here first.
//!
//! ```text
//! scope ─► check_access ─► broker config ─► choose signer ─► check_signature
//!       ─► check_size ─► check_topic ─► check_queue ─► Admitted
//! ```
//!
//! Only `check_topic` has a side effect (it may create the topic), and it runs after authorization.
//! When every fact is cached, [`Admission::admit`] completes on its first poll. An unknown fact is
//! awaited briefly; if authorization depends on it, the request is then rejected as retryable.

mod rejection;
mod signing;

use std::sync::Arc;

use bytes::Bytes;

pub(crate) use self::rejection::Rejection;
use self::signing::SigningFacts;
use crate::acl::signature::ACCESS_KEY;
use crate::acl::{Acl, Grant, Right, Signer};
use crate::config::adoption::{Adoption, Mode};
use crate::intercept::decide::is_system_topic;
use crate::intercept::signature_status::SignatureStatus;
use crate::intercept::validate::Size;
use crate::metrics::why;
use crate::remoting::code::request::{QUERY_MESSAGE, RECALL_MESSAGE};
use crate::remoting::code::response::{MESSAGE_ILLEGAL, SYSTEM_ERROR};
use crate::remoting::command::Command;
use crate::remoting::route::BrokerId;
use crate::remoting::send::{SIGNATURE, Send, SendField, is_send};
use crate::upstream::broker_config::{BrokerConfig, Signatures};
use crate::upstream::broker_metadata::BrokerState;
use crate::upstream::config_cache::ConfigState;
use crate::upstream::probe_cache::Verdict;
use crate::upstream::signature_probe::ProbeError;
use crate::util::text::plural;

/// Whether the proxy holds the messages of a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Scope {
    Held,
    /// `--mode observe`.
    Observed,
    /// A system topic, or excluded by `--hold-topics` or `--skip-topics`.
    Skipped,
}

/// What a request asks the proxy to do.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Action<'a> {
    /// Hold a single send or the members of a batch.
    Hold {
        /// The first message, as a single send. All have the same topic and queue.
        first: &'a Command,
        largest: Size,
        /// Whether the batch also has members that cancel other messages.
        cancels: bool,
    },
    /// Forward a half message that will be held when it is committed.
    Prepare,
    /// Hold a half message that the broker has stored, on a commit or a check-back response.
    Commit,
    /// Cancel held messages, by a recall or a canceling send.
    Cancel,
    /// Show held messages.
    Read,
}

/// The result of admitting a request.
#[derive(Debug, Clone)]
pub(crate) struct Admitted {
    /// Who signs what the proxy sends on behalf of this request.
    pub(crate) signer: Signer,
    pub(crate) config: ConfigState,
}

/// The pipeline for one client connection.
pub(crate) struct Admission {
    pub(crate) acl: Acl,
    pub(crate) adoption: Arc<Adoption>,
    pub(crate) broker: BrokerId,
    /// `None` in sessions that a library user builds without upstream connections.
    pub(crate) state: Option<Arc<BrokerState>>,
    /// The client's address and port.
    pub(crate) client: String,
}

impl Admission {
    pub(crate) fn scope(&self, topic: &[u8]) -> Scope {
        match self.adoption.mode {
            _ if is_system_topic(topic) || !self.adoption.concerns(topic) => Scope::Skipped,
            Mode::Observe => Scope::Observed,
            Mode::Hold => Scope::Held,
        }
    }

    /// Whether no topic is in [`Scope::Held`].
    pub(crate) fn only_observes(&self) -> bool {
        self.adoption.mode == Mode::Observe
    }

    /// Permission to read from the broker with the proxy's account on behalf of this request.
    pub(crate) fn read_grant(&self, request: &Command) -> Option<Grant> {
        self.acl.authorize(request, &self.client, Right::Connect)?.ok()?.grant
    }

    pub(crate) async fn admit(
        &self,
        request: &Command,
        action: Action<'_>,
    ) -> Result<Admitted, Rejection> {
        let Some(state) = &self.state else {
            return Ok(Admitted { signer: Signer::Sender, config: ConfigState::Unknown });
        };
        let right = match action {
            Action::Read if request.header.code == QUERY_MESSAGE => Right::Topic,
            // Brokers require no topic permission for these either.
            Action::Read | Action::Commit => Right::Connect,
            Action::Hold { .. } | Action::Prepare | Action::Cancel => Right::Topic,
        };
        if matches!(action, Action::Read | Action::Cancel | Action::Hold { cancels: true, .. }) {
            let signer = Box::pin(self.check_access(state, request, right)).await?;
            if !matches!(action, Action::Hold { .. }) {
                return Ok(Admitted { signer, config: state.config.peek() });
            }
        }
        let known = state.config.get().await;
        let config = known.value().ok_or_else(|| Rejection::acl_unknown(&self.broker.name))?;
        let signer = self.choose_signer(request, action, right, config)?;
        if let Action::Hold { first, largest, .. } = action {
            self.check_signature(state, request, config).await?;
            self.check_size(largest, config)?;
            let routable = async {
                Self::check_topic(state, first, signer).await?;
                self.check_queue(state, first).await
            };
            // A one-way sender cannot be told, and the topic may exist by the due time.
            routable.await.or_else(|err| if request.is_oneway() { Ok(()) } else { Err(err) })?;
        }
        Ok(Admitted { signer, config: known })
    }

    /// Authorizes reading or canceling. No broker checks these later, so a last known configuration
    /// is not enough and probe results are not cached.
    async fn check_access(
        &self,
        state: &BrokerState,
        request: &Command,
        right: Right,
    ) -> Result<Signer, Rejection> {
        if let Some(decision) = self.acl.authorize(request, &self.client, right) {
            let grant = decision.map_err(Rejection::denied)?.grant;
            return Ok(grant.map_or(Signer::Sender, Signer::Proxy));
        }
        let ConfigState::Current(config) = state.config.get().await else {
            return Err(Rejection::acl_unknown(&self.broker.name));
        };
        let verified = match &config.signatures {
            Signatures::Unchecked => Ok(()),
            Signatures::WhiteListed => Err(ProbeError::WhiteListed),
            Signatures::Checked(remark) if request.header.ext.get(SIGNATURE).is_none() => {
                return Err(Rejection::denied(remark.clone()));
            }
            Signatures::Checked(_) if is_send(request) => {
                return Err(Rejection::acl_setup(
                    &self.broker.name,
                    "ACL is enabled, and authorizing a canceling send needs the broker's rules (--acl file)",
                ));
            }
            // A query is forwarded, so the broker checks its topic itself.
            Signatures::Checked(_) if request.header.code != RECALL_MESSAGE => {
                state.signatures.verify(request).await
            }
            Signatures::Checked(_) => {
                let probe = &state.signatures;
                let (topic, signature) =
                    tokio::join!(probe.verify_publisher(request), probe.verify(request));
                topic.and(signature)
            }
        };
        match verified {
            Ok(()) => Ok(Signer::Sender),
            // `--acl none` leaves the decision to the broker, which trusts everything from here.
            Err(ProbeError::WhiteListed) if !self.acl.probes => Ok(Signer::Sender),
            Err(err) => Err(Rejection::from_probe(err, &self.broker.name)),
        }
    }

    fn choose_signer(
        &self,
        request: &Command,
        action: Action<'_>,
        right: Right,
        config: &BrokerConfig,
    ) -> Result<Signer, Rejection> {
        let rules = self.acl.authorize(request, &self.client, right);
        if rules.is_none() && config.signatures == Signatures::Unchecked {
            return Ok(Signer::Sender);
        }
        let topic = Send::of(&request.header).map(|send| send.topic());
        SigningFacts {
            broker: &self.broker.name,
            config,
            rules,
            signature: SignatureStatus::of(request),
            account_lacks_topic: topic.is_some_and(|topic| self.acl.denies_own_account(topic)),
            probes: self.acl.probes,
            is_commit: matches!(action, Action::Commit),
        }
        .choose()
    }

    /// `--acl probe`: the broker verifies the sender's signature.
    async fn check_signature(
        &self,
        state: &BrokerState,
        send: &Command,
        config: &BrokerConfig,
    ) -> Result<(), Rejection> {
        if !self.acl.probes || config.signatures == Signatures::Unchecked {
            return Ok(());
        }
        let key = send.header.ext.get(ACCESS_KEY).map_or(&[][..], |key| key);
        let host = self.client.rsplit_once(':').map_or("", |(host, _)| host);
        let sender = Bytes::from([key, b"@", host.as_bytes()].concat());
        let verified = state.signatures.verify_sender(sender, send).await;
        verified.map_err(|err| Rejection::from_probe(err, &self.broker.name))
    }

    fn check_size(&self, size: Size, config: &BrokerConfig) -> Result<(), Rejection> {
        let Some(limit) = config.limit_below(size.body, size.around) else { return Ok(()) };
        let remark = format!(
            "a message with a body of {} bytes is too large for broker {}: its maxMessageSize is {limit}",
            size.body, self.broker.name
        );
        Err(Rejection::new(MESSAGE_ILLEGAL, why::ILLEGAL, remark))
    }

    /// If the broker does not respond, the message is accepted; delivery retries until it succeeds.
    async fn check_topic(
        state: &BrokerState,
        send: &Command,
        signer: Signer,
    ) -> Result<(), Rejection> {
        match state.topics.ensure(topic_of(send), &send.header, signer.grant()).await {
            Verdict::Fine => Ok(()),
            Verdict::Refused { code, remark } => Err(Rejection::new(code, why::TOPIC, remark)),
        }
    }

    async fn check_queue(&self, state: &BrokerState, send: &Command) -> Result<(), Rejection> {
        let topic = topic_of(send);
        let queue = Send::of(&send.header).map_or(-1, |send| send.queue_id());
        if !state.topics.may_lack(topic, queue) {
            return Ok(());
        }
        let Some(count) = Box::pin(state.topics.lacks(topic, queue)).await else { return Ok(()) };
        let count = plural(count, "queue");
        let remark = format!(
            "queueId[{queue}] is illegal: broker {} has {count} for topic {}",
            self.broker.name,
            topic.escape_ascii(),
        );
        Err(Rejection::new(SYSTEM_ERROR, why::TOPIC, remark))
    }
}

/// The topic that a send, recall or query names; empty if it names none.
pub(crate) fn topic_of(request: &Command) -> &Bytes {
    static NONE: Bytes = Bytes::new();
    let topic = match Send::of(&request.header) {
        Some(send) => send.field(SendField::Topic),
        None => request.header.ext.get("topic"),
    };
    topic.unwrap_or(&NONE)
}
