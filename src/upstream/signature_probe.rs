//! Asks a broker to verify a client's signature and permissions.
//!
//! A signature covers the fields and the body but not the request code. The same bytes under a code
//! without side effects are therefore authenticated like the original request.

use std::cmp::Ordering;
use std::time::Duration;

use bytes::Bytes;
use dashmap::DashMap;
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout};

use super::cluster::Cluster;
use super::pool::Pool;
use crate::acl;
use crate::remoting::code::request::{GET_BROKER_RUNTIME_INFO, RECALL_MESSAGE, SEND_MESSAGE};
use crate::remoting::code::response::{
    ILLEGAL_OPERATION, MESSAGE_ILLEGAL, REQUEST_CODE_NOT_SUPPORTED, SUCCESS, SYSTEM_ERROR,
    TOPIC_NOT_EXIST,
};
use crate::remoting::command::Command;
use crate::remoting::header::ExtFields;
use crate::remoting::send::{SIGNATURE, SendField, is_send};
use crate::util::slowdown::RequestTimeout;

const WRONG_SIGNATURE: &str = "AAAAAAAAAAAAAAAAAAAAAAAAAAA=";
/// A request code that no broker implements. ACL 2.0 authenticates before it looks for a handler.
const UNASSIGNED_CODE: i32 = 9_999;
/// The prefix of `RecallMessageProcessor`'s errors. One of them has the same code as an ACL denial.
const RECALL_REMARK_PREFIX: &str = "recall failed";
const PROBE_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(1_200);
/// How long a verified sender is not probed again.
const CACHE_TTL: Duration = Duration::from_secs(300);
const MAX_CACHED_SENDERS: usize = 10_000;
const MAX_CONCURRENT_PROBES: usize = 64;

/// Why a request is not authorized.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum ProbeError {
    Denied {
        code: i32,
        remark: String,
    },
    /// A wrong signature passes too: the proxy's address is on a white list.
    WhiteListed,
    /// The broker supports no request that can test a sender's permission.
    Unsupported,
    /// No response, or one that says nothing about the signature.
    Unknown,
}

/// Probes one broker.
pub(crate) struct SignatureProbe {
    broker: String,
    cluster: Cluster,
    pool: Pool,
    /// When each sender was last verified.
    verified: DashMap<Bytes, Instant>,
    /// One probe at a time for each sender, chosen by its hash.
    probes: [Semaphore; MAX_CONCURRENT_PROBES],
}

impl SignatureProbe {
    pub(super) fn new(broker: &str, cluster: &Cluster, pool: &Pool) -> Self {
        Self {
            broker: broker.to_owned(),
            cluster: cluster.clone(),
            pool: pool.clone(),
            verified: DashMap::new(),
            probes: std::array::from_fn(|_| Semaphore::new(1)),
        }
    }

    /// Verifies a send, unless `sender` (access key and host) was verified recently.
    pub(crate) async fn verify_sender(
        &self,
        sender: Bytes,
        send: &Command,
    ) -> Result<(), ProbeError> {
        let is_cached = || self.verified.get(&sender).is_some_and(|at| at.elapsed() < CACHE_TTL);
        if is_cached() {
            return Ok(());
        }
        let probe = async {
            // The rest of a burst waits here, and then finds the result in the cache.
            let _permit = self.probes[self.verified.hash_usize(&sender) % MAX_CONCURRENT_PROBES]
                .acquire()
                .await;
            if !is_cached() {
                self.verify(send).await?;
                if self.verified.len() >= MAX_CACHED_SENDERS {
                    self.verified.clear();
                }
                self.verified.insert(sender.clone(), Instant::now());
            }
            Ok(())
        };
        Box::pin(timeout(PROBE_TIMEOUT.get(), probe)).await.unwrap_or(Err(ProbeError::Unknown))
    }

    /// Verifies the signature of this request.
    pub(crate) async fn verify(&self, request: &Command) -> Result<(), ProbeError> {
        let mut control = request.clone();
        control.header.ext.set(SIGNATURE.into(), WRONG_SIGNATURE.into());
        let probe = |request| self.send_as(GET_BROKER_RUNTIME_INFO, request, &[SUCCESS]);
        let (real, control) = tokio::join!(probe(request.clone()), probe(control));
        real?;
        match control {
            Ok(()) => Err(ProbeError::WhiteListed),
            Err(ProbeError::Denied { .. }) => Ok(()),
            Err(unknown) => Err(unknown),
        }
    }

    /// Verifies that the signer of a recall may publish to its topic. Sent as a message, a recall
    /// passes the ACL check and then fails for its missing fields.
    pub(crate) async fn verify_publisher(&self, recall: &Command) -> Result<(), ProbeError> {
        if ["queueId", "defaultTopic"].iter().any(|field| recall.header.ext.get(field).is_some()) {
            let remark = "a recall request must not have the fields of a send".to_owned();
            return Err(ProbeError::Denied { code: MESSAGE_ILLEGAL, remark });
        }
        let passed = [SUCCESS, SYSTEM_ERROR, MESSAGE_ILLEGAL, TOPIC_NOT_EXIST];
        self.send_as(SEND_MESSAGE, recall.clone(), &passed).await
    }

    /// Asks a broker with ACL 2.0 whether it knows the signer of a request. For a send or a recall,
    /// the signer must also be allowed to publish to the topic. The result is not cached.
    pub(crate) async fn authorize_v2(&self, request: &Command) -> Result<(), ProbeError> {
        let topic_field = match request.header.code {
            RECALL_MESSAGE => "topic",
            code if is_send(request) => SendField::Topic.key(code),
            _ => {
                let passed = [REQUEST_CODE_NOT_SUPPORTED];
                return self.send_as(UNASSIGNED_CODE, request.clone(), &passed).await;
            }
        };
        let response = self.call(RECALL_MESSAGE, as_recall(request, topic_field)).await?;
        match response.header.code {
            REQUEST_CODE_NOT_SUPPORTED => Err(ProbeError::Unsupported),
            _ if response.remark().starts_with(RECALL_REMARK_PREFIX) => Ok(()),
            _ => verdict(&response, &[SUCCESS, ILLEGAL_OPERATION]),
        }
    }

    async fn send_as(&self, code: i32, request: Command, passed: &[i32]) -> Result<(), ProbeError> {
        verdict(&self.call(code, request).await?, passed)
    }

    async fn call(&self, code: i32, mut request: Command) -> Result<Command, ProbeError> {
        request.header.code = code;
        let exchange = async {
            let client = self.pool.client(&self.cluster.master(&self.broker)?).await.ok()?;
            client.call(request, PROBE_TIMEOUT.get()).await.ok()
        };
        let response = timeout(PROBE_TIMEOUT.get(), exchange).await.ok().flatten();
        response.ok_or(ProbeError::Unknown)
    }
}

/// `passed`: the response codes that show that the request got past the ACL check.
fn verdict(response: &Command, passed: &[i32]) -> Result<(), ProbeError> {
    let (code, remark) = (response.header.code, response.remark());
    if acl::is_denial(code, &remark) {
        return Err(ProbeError::Denied { code, remark });
    }
    if passed.contains(&code) { Ok(()) } else { Err(ProbeError::Unknown) }
}

/// Rewrites the request as a recall on the same topic, keeping its signature valid. A recall needs
/// the same permission as a send, but stores nothing if its handle is invalid.
///
/// A signature covers the concatenated values in the order of their names. So the values before the
/// topic become the handle, and those after it become a field that brokers ignore.
fn as_recall(request: &Command, topic_field: &str) -> Command {
    let mut fields: Vec<_> = request.header.ext.iter().collect();
    fields.sort_unstable_by_key(|(name, _)| *name);
    let mut ext = ExtFields::default();
    let mut before = String::new();
    let mut after = String::new();
    for (name, value) in fields {
        match name[..].cmp(topic_field.as_bytes()) {
            // The names of the credentials begin with a capital letter.
            _ if name[..] < b"a"[..] => ext.set(name.clone(), value.clone()),
            Ordering::Less => before += &String::from_utf8_lossy(value),
            Ordering::Equal => ext.set("topic".into(), value.clone()),
            Ordering::Greater => after += &String::from_utf8_lossy(value),
        }
    }
    ext.set("recallHandle".into(), before.into());
    ext.set("topicSuffix".into(), after.into());
    let mut recall = request.clone();
    recall.header.ext = ext;
    recall
}
