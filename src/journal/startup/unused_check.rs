//! Keeps a directory that has run without a journal from joining one that is in use.
//!
//! It may be a backup from before the journal was turned on. Nothing in it says which of its
//! messages were journaled later, so they would be delivered again, even cancelled ones.

use anyhow::{Context, bail, ensure};
use futures_util::future::join_all;

use crate::journal::broker::connection::{Masters, topic_of};
use crate::journal::broker::tail::Tail;
use crate::journal::broker::topic_routes::{
    TopicRoute, brokers_with_topic, look_up_topic, served_brokers,
};
use crate::journal::format::keys::Keyring;
use crate::upstream::nameservers::NameServers;

/// Fails unless the masters show that the journal is unused or retired. A proxy claims its queue on
/// every master of a served cluster, so one that cannot be read is not waited for, unless none can.
pub(crate) async fn ensure_unused(
    name: &str,
    masters: &Masters,
    nameservers: &NameServers,
    keys: &Keyring,
) -> anyhow::Result<()> {
    let found = find_used_queue(&topic_of(name), masters, nameservers, keys).await;
    let found = found.with_context(|| {
        format!(
            "cannot turn the journal on for the messages in --data-dir without checking that the \
             journal {name} is unused; fix the cause, or start with --journal=false and without \
             --standby-for"
        )
    })?;
    let Some((broker, tail)) = found else { return Ok(()) };
    let state = match tail {
        Tail::Empty { .. } => format!("has been used on {broker}, and its entries have expired"),
        _ => format!("is in use on {broker}"),
    };
    bail!(
        "--data-dir has messages from a run without a journal, but the journal {name} {state}. If \
         the directory is a backup, they may have been delivered or cancelled since: start on an \
         empty --data-dir to recover the current ones. Otherwise use another --name"
    )
}

/// Returns the queue's broker and its end. Expired entries do not show whether it was retired.
async fn find_used_queue(
    topic: &str,
    masters: &Masters,
    nameservers: &NameServers,
    keys: &Keyring,
) -> anyhow::Result<Option<(String, Tail)>> {
    let cluster = &masters.cluster;
    cluster.refresh().await;
    let mut brokers = cluster.master_clusters();
    let is_foreign = cluster.bound().borrow().is_foreign();
    ensure!(!brokers.is_empty() && !is_foreign, "no name server lists a master of its cluster");
    if cluster.has_several_clusters()
        && let Some(with_topic) = brokers_with_topic(nameservers, topic).await
    {
        let served = served_brokers(&brokers, with_topic);
        brokers.retain(|broker, _| served.contains(broker));
    }
    let checks = brokers.keys().map(|broker| async move {
        match Tail::read(masters, topic, broker, keys).await {
            Ok(Tail::Empty { end: 0 } | Tail::Retired) => Ok(None),
            Ok(tail) => Ok(Some((broker.clone(), tail))),
            Err(_) if look_up_topic(nameservers, broker, topic).await == TopicRoute::Missing => {
                Ok(None)
            }
            Err(err) => Err(err.context(format!("cannot read {topic} on {broker}"))),
        }
    });
    let results = join_all(checks).await;
    let (read, failed): (Vec<_>, Vec<_>) = results.into_iter().partition(Result::is_ok);
    match failed.into_iter().next() {
        Some(failure) if read.is_empty() => failure,
        _ => Ok(read.into_iter().find_map(|it| it.ok().flatten())),
    }
}
