//! Chooses the queue of each row, as a producer would, and passes the row through admission.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv6Addr, SocketAddr};
use std::pin::pin;

use futures_util::future::join_all;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::rules::ValidRow;
use crate::admission::{Admission, AdmissionAction, Admitted, HoldScope, Rejection};
use crate::api::transfer::{ImportStatus, ImportedLine};
use crate::intercept::hold::signed_record;
use crate::intercept::signature_status::SignatureStatus;
use crate::intercept::validate::{self, StoredSize};
use crate::net::local_address::is_same_host;
use crate::peers::claims::Usage;
use crate::remoting::code::response::{
    SERVICE_NOT_AVAILABLE, SUCCESS, SYSTEM_BUSY, TOPIC_NOT_EXIST,
};
use crate::remoting::command::Command;
use crate::remoting::properties::name;
use crate::remoting::route::{BrokerId, write_queues};
use crate::remoting::send::SendField;
use crate::session::SessionShared;
use crate::store::Hold;
use crate::timers::export_format::TEMPLATE_TOPIC;
use crate::upstream::settings::broker_config::{AccountStatus, BrokerAclMode};
use crate::util::deadline::Deadline;

const MAX_CONCURRENT_LOOKUPS: usize = 32;
const MAX_TOPICS_SHOWN: usize = 5;

type Queue = (BrokerId, i32);

struct TopicQueues {
    /// Those that can take messages now. Not empty.
    queues: Vec<Queue>,
    /// The topic does not exist yet.
    is_new: bool,
}

/// Places the rows of one request.
pub(super) struct PagePlacer<'a> {
    sessions: &'a SessionShared,
    /// The queues of each topic, or the result of all its rows.
    topics: BTreeMap<String, Result<TopicQueues, ImportedLine>>,
    /// One for each broker in `topics`.
    admissions: BTreeMap<BrokerId, Admission>,
    /// For all rows together, so that a silent broker delays the request only once. A row that needs
    /// only cached facts is still admitted after it.
    deadline: Deadline,
}

impl<'a> PagePlacer<'a> {
    pub(super) async fn new(
        sessions: &'a SessionShared,
        names: BTreeSet<String>,
        caller: SocketAddr,
        is_dry_run: bool,
    ) -> Self {
        let (names, deadline) = (Vec::from_iter(names), Deadline::from_arrival(Instant::now()));
        let mut found = Vec::with_capacity(names.len());
        for chunk in names.chunks(MAX_CONCURRENT_LOOKUPS) {
            let lookups = chunk.iter().map(|it| find_queues(sessions, it, is_dry_run, deadline));
            found.extend(join_all(Vec::from_iter(lookups)).await);
        }
        // The address that the caller has connected to is unknown here, so only localhost counts.
        let is_local = is_same_host(caller.ip(), Ipv6Addr::LOCALHOST.into());
        let mut admissions = BTreeMap::new();
        for (broker, _) in found.iter().flatten().flat_map(|it| &it.queues) {
            if !admissions.contains_key(broker) {
                let admission = sessions.admission(broker.clone(), caller.to_string());
                admissions.insert(broker.clone(), Admission { is_local, ..admission });
            }
        }
        let topics = names.into_iter().zip(found).collect();
        Self { sessions, topics, admissions, deadline: Deadline::from_arrival(Instant::now()) }
    }

    /// Names the topics that do not exist, which may be misspelled.
    pub(super) fn warning(&self) -> Option<String> {
        let new = self.topics.iter().filter(|(_, it)| it.as_ref().is_ok_and(|it| it.is_new));
        let new = Vec::from_iter(new.map(|(topic, _)| topic.as_str()).take(MAX_TOPICS_SHOWN));
        if new.is_empty() {
            return None;
        }
        Some(format!("the import creates topics that do not exist yet: {}", new.join(", ")))
    }

    /// The checks that have no side effects.
    pub(super) fn check(&self, row: &ValidRow) -> Result<(), ImportedLine> {
        let (broker, _) = choose(self.queues_of(row)?, &row.send);
        validate_for(&self.admissions[broker], row).map(drop)
    }

    /// The record of an admitted row. Like a producer, it tries another broker if one is unavailable.
    pub(super) async fn place(&self, row: &ValidRow) -> Result<Hold, ImportedLine> {
        let mut queues = Cow::Borrowed(self.queues_of(row)?);
        loop {
            let (broker, queue) = choose(&queues[..], &row.send);
            let admission = &self.admissions[broker];
            match self.admit(admission, row).await {
                Ok(admitted) => {
                    self.claim_topic(row).await?;
                    return Ok(self.record(row, admission, &admitted, *queue));
                }
                Err(result) => {
                    let others = queues.iter().filter(|(other, _)| other != broker);
                    queues = Cow::Owned(others.cloned().collect());
                    if result.status != ImportStatus::Undecided || queues.is_empty() {
                        return Err(result);
                    }
                }
            }
        }
    }

    fn queues_of(&self, row: &ValidRow) -> Result<&[Queue], ImportedLine> {
        match &self.topics[&row.topic] {
            Ok(topic) => Ok(&topic.queues),
            Err(result) => Err(result.clone()),
        }
    }

    async fn admit(&self, admission: &Admission, row: &ValidRow) -> Result<Admitted, ImportedLine> {
        let (send, largest) = (&row.send, validate_for(admission, row)?);
        let action = AdmissionAction::Hold { first: send, largest, cancels: row.is_named() };
        let admitted = admission.admit(send, action, self.deadline).await;
        let admitted = admitted.map_err(|rejection| to_result(rejection, send))?;
        // A broker that whitelists the proxy checks nothing, and a row has passed no session's guard.
        if admitted.config.value().is_some_and(|it| it.acl == BrokerAclMode::WhiteListed) {
            let access = admission.admit(send, AdmissionAction::Cancel, self.deadline).await;
            access.map_err(|rejection| to_result(rejection, send))?;
        }
        Ok(admitted)
    }

    /// Fails for a named row while a proxy that is not a peer has messages of its topic.
    async fn claim_topic(&self, row: &ValidRow) -> Result<(), ImportedLine> {
        let usage = if row.is_named() { Usage::NamedHold } else { Usage::Hold };
        let claims = &self.sessions.parts.requests.timers().claims;
        match self.deadline.limit(pin!(claims.claim(row.topic.as_bytes(), usage))).await {
            Some(claimed) => claimed.map_err(ImportedLine::undecided),
            None => {
                Err(ImportedLine::undecided("a broker or another proxy has not responded in time"))
            }
        }
    }

    fn record(
        &self,
        row: &ValidRow,
        admission: &Admission,
        admitted: &Admitted,
        queue: i32,
    ) -> Hold {
        let mut send = row.send.clone();
        // The queue is among the signed fields. As signed, the send leaves it to the broker.
        if !needs_own_signature(&send, admitted) {
            send.header.set_field(SendField::QueueId, queue.to_string());
        }
        let (broker, client) = (&admission.broker.name, admission.client.clone());
        let is_ordered = self.sessions.is_ordered(&send);
        signed_record(
            &send,
            admitted.signer,
            broker,
            row.due_ms,
            row.accepted_ms,
            client,
            is_ordered,
        )
    }
}

/// Rows with the same sharding key, or else the same name, get the same queue.
fn choose<'a, T>(queues: &'a [T], send: &Command) -> &'a T {
    let keys = [name::SHARDING_KEY, name::SHARDING_KEY_GO, name::SCHEDULE_NAME, name::UNIQ_KEY];
    let key = send.header.properties().find(keys).into_iter().flatten().next();
    &queues[(xxh3_64(key.unwrap_or_default()) % queues.len() as u64) as usize]
}

fn validate_for(admission: &Admission, row: &ValidRow) -> Result<StoredSize, ImportedLine> {
    if admission.scope(row.topic.as_bytes()) != HoldScope::Held {
        let cause = "the proxy does not hold this topic (--hold-topics, --skip-topics)";
        return Err(ImportedLine::rejected(cause));
    }
    validate::check(&row.send, &admission.broker.cluster).map_err(ImportedLine::rejected)
}

/// Whether the broker may get the message with the row's signature.
fn needs_own_signature(send: &Command, admitted: &Admitted) -> bool {
    let Some(config) = admitted.config.value() else { return true };
    let proxy_signs =
        admitted.signer.grant().is_some() && config.account == AccountStatus::Accepted;
    SignatureStatus::of(send) == SignatureStatus::Valid && !proxy_signs
}

fn to_result(rejection: Rejection, send: &Command) -> ImportedLine {
    if matches!(rejection.code, SYSTEM_BUSY | SERVICE_NOT_AVAILABLE) {
        ImportedLine::undecided(rejection.remark)
    } else if rejection.is_denial() && SignatureStatus::of(send) == SignatureStatus::Missing {
        ImportedLine::rejected(format!("{}; add --access-key", rejection.remark))
    } else {
        ImportedLine::rejected(rejection.remark)
    }
}

async fn find_queues(
    sessions: &SessionShared,
    topic: &str,
    is_dry_run: bool,
    deadline: Deadline,
) -> Result<TopicQueues, ImportedLine> {
    let found = deadline.limit(pin!(read_route(sessions, topic))).await;
    let silent = || ImportedLine::undecided("the name servers have not responded in time");
    let mut found = found.ok_or_else(silent)??;
    let mut cause = format!("the topic {topic} has no writable queue on a master");
    found.queues.retain(|(broker, _)| match why_unavailable(sessions, broker, is_dry_run) {
        Some(problem) => {
            cause = problem;
            false
        }
        None => true,
    });
    if found.queues.is_empty() { Err(ImportedLine::undecided(cause)) } else { Ok(found) }
}

/// All writable queues of the topic, or those that it will have once brokers have created it.
async fn read_route(sessions: &SessionShared, topic: &str) -> Result<TopicQueues, ImportedLine> {
    let nameservers = &sessions.parts.brokers.nameservers;
    let mut route = nameservers.route(topic.as_bytes()).await.map_err(ImportedLine::undecided)?;
    let is_new = route.header.code == TOPIC_NOT_EXIST;
    if is_new {
        route =
            nameservers.route(TEMPLATE_TOPIC.as_bytes()).await.map_err(ImportedLine::undecided)?;
    }
    match route.header.code {
        SUCCESS => {}
        TOPIC_NOT_EXIST => {
            return Err(ImportedLine::rejected(format!(
                "the topic {topic} does not exist; create it"
            )));
        }
        _ => {
            let cause = format!("no route for the topic {topic}: {}", route.remark());
            return Err(ImportedLine::undecided(cause));
        }
    }
    let queues = write_queues(&route.body).map_err(ImportedLine::undecided)?;
    Ok(TopicQueues { queues, is_new })
}

fn why_unavailable(
    sessions: &SessionShared,
    broker: &BrokerId,
    is_dry_run: bool,
) -> Option<String> {
    let other_cluster = sessions.parts.bound.borrow().refusal(&broker.cluster);
    if other_cluster.is_some() {
        return other_cluster;
    }
    if sessions.closed_brokers().borrow().contains(&broker.name) {
        return Some(format!("broker {} refuses connections", broker.name));
    }
    // The question would start a journal in the broker's cluster.
    let journal = sessions.parts.journal.as_ref().filter(|_| !is_dry_run)?;
    journal.check_writable(&broker.name).err().map(|cause| cause.to_string())
}
