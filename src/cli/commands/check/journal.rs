//! The checks of the journal: what each broker promises, and what the journal costs it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::cluster::ClusterView;
use super::{Checker, ask, connect};
use crate::acl::{Grant, is_denial};
use crate::api::journal::Replication;
use crate::clock::SystemClock;
use crate::config::units::{Millis, approximate_size};
use crate::journal::{
    BrokerFacts, JournalSetup, brokers_with_topic, create_topic_command, lacks_replicas,
    master_config, served_brokers, topic_of,
};
use crate::metrics::Metrics;
use crate::remoting::code::request::{
    GET_BROKER_CONFIG, GET_BROKER_RUNTIME_INFO, IMMEDIATE_PULL_FIELDS, PULL_MESSAGE,
};
use crate::remoting::code::response::{
    FLUSH_SLAVE_TIMEOUT, SLAVE_NOT_AVAILABLE, SUCCESS, TOPIC_NOT_EXIST,
};
use crate::upstream::capabilities::Capability;
use crate::upstream::client::Client;
use crate::upstream::cluster::Cluster;
use crate::upstream::nameservers::NameServers;
use crate::upstream::pool::{Pool, PoolSettings};
use crate::upstream::probe::size::rolled_back_send;
use crate::upstream::probe::write_status::disk_usage;
use crate::upstream::settings::broker_config::{BrokerAclMode, BrokerConfig};

/// A million messages of 1 KiB, with their headers.
const EXAMPLE_BYTES: f64 = 1.5e9;
const DAY_SECS: f64 = 86_400.0;
/// A broker waits up to 5 s for its slave.
const REPLICATION_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) async fn check_journal(checker: &Checker<'_>, view: &ClusterView) {
    let Checker { report, settings, signed, .. } = checker;
    let setup = || JournalSetup::new(settings, signed.account.clone());
    report.require("journal", report.with_logged_warnings("journal", setup));
    if !settings.journal.is_enabled {
        return;
    }
    match settings.journal.name_warning() {
        Some(warning) => report.warn("journal", warning),
        None => report.pass("journal", format!("this proxy is named {}", settings.journal.name)),
    }
    let served = brokers_in_use(checker, view).await;
    for (broker, address) in view.brokers.iter().filter(|(broker, _)| broker.id == 0) {
        let subject = format!("journal on broker {}", broker.name);
        let is_served = served.contains(&broker.name);
        let condition = format!("the cluster {} gets a delayed message", broker.cluster);
        if !is_served && !served.is_empty() {
            report.pass(&subject, format!("not used until {condition}"));
            continue;
        }
        match check_broker(checker, &subject, address).await {
            Ok(()) => {}
            Err(err) if is_served => report.fail(&subject, format!("{err:#}")),
            Err(err) => report.warn(&subject, format!("if {condition}: {err:#}")),
        }
    }
}

/// The brokers of the name servers' only cluster, or else of those that have this proxy's journal.
async fn brokers_in_use(checker: &Checker<'_>, view: &ClusterView) -> BTreeSet<String> {
    let clusters: BTreeMap<_, _> =
        view.brokers.keys().map(|it| (it.name.clone(), it.cluster.clone())).collect();
    if view.brokers.keys().map(|it| &it.cluster).collect::<BTreeSet<_>>().len() <= 1 {
        return clusters.into_keys().collect();
    }
    let name_servers = checker.name_servers(&view.name_servers);
    let topic = topic_of(&checker.settings.journal.name);
    let with_topic = brokers_with_topic(&name_servers, &topic).await.unwrap_or_default();
    served_brokers(&clusters, with_topic)
}

/// Call it if the data directory has messages.
pub(super) async fn check_first_start(
    checker: &Checker<'_>,
    name_servers: &NameServers,
    cluster: Cluster,
) {
    let Checker { report, settings, signed, .. } = checker;
    // An error has been reported already.
    let Ok(Some(setup)) = JournalSetup::new(settings, signed.account.clone()) else { return };
    if !JournalSetup::was_enabled(&settings.data_dir) {
        let pool = Pool::new(PoolSettings::brokers(), Metrics::new(), signed.clone());
        let clock = Arc::new(SystemClock::new());
        report.require("journal", setup.check_unused(name_servers, cluster, pool, clock).await);
    }
}

async fn check_broker(checker: &Checker<'_>, subject: &str, address: &str) -> anyhow::Result<()> {
    let Checker { report, settings, signed, .. } = checker;
    let client = connect(address, signed).await?;
    let config =
        master_config(&ask(&client, GET_BROKER_CONFIG, &[]).await?, signed.account.is_some())?;
    let facts = BrokerFacts::of(&config);
    let needs_administrator =
        config.acl != BrokerAclMode::Disabled && !config.store.is_some_and(|it| it.creates_topics);
    match facts.replication {
        Replication::Sync => check_slave(checker, subject, &client, &config).await,
        Replication::Dledger => report.pass(subject, "the broker replicates with DLedger"),
        Replication::None if settings.journal.accepts_async_replication => {
            report.pass(subject, "the broker does not replicate synchronously, which is accepted");
        }
        Replication::None => report.warn(subject, Replication::NONE_WARNING),
    }
    let journal = &settings.journal;
    for name in [&journal.name]
        .into_iter()
        .chain(journal.configured_names().filter(|it| **it != journal.name))
    {
        let topic = topic_of(name);
        let own = [("topic", &*topic), ("queueId", "0"), ("queueOffset", "0"), ("maxMsgNums", "1")];
        let response =
            ask(&client, PULL_MESSAGE, &[&IMMEDIATE_PULL_FIELDS[..], &own].concat()).await?;
        let create = format!("`{}`", create_topic_command(address, &topic));
        match response.header.code {
            code if is_denial(code, &response.remark()) => report.fail(
                subject,
                format!(
                    "--access-key needs PUB and SUB on {topic}, and SUB on the group \
                     TOOLS_CONSUMER ({})",
                    response.remark()
                ),
            ),
            TOPIC_NOT_EXIST if needs_administrator => {
                report.warn(
                    subject,
                    format!("unless --access-key is an administrator, run {create}"),
                );
            }
            TOPIC_NOT_EXIST => {
                report.pass(subject, format!("{topic} is created when {name} starts"))
            }
            _ => report.pass(subject, format!("{topic} exists")),
        }
    }
    let usage = disk_usage(&ask(&client, GET_BROKER_RUNTIME_INFO, &[]).await?.body);
    report_cost(checker, subject, &facts, usage);
    Ok(())
}

/// Stores a message that no consumer sees, on the first topic that accepts it. Only its response
/// shows whether a slave is connected.
async fn check_slave(checker: &Checker<'_>, subject: &str, client: &Client, config: &BrokerConfig) {
    let Checker { report, settings, .. } = checker;
    let mut topics = Vec::new();
    if config.kind.has(Capability::HidesRolledBack) {
        topics.push(topic_of(&settings.journal.name));
        // By default, a broker has a topic with its own name.
        topics.extend(config.name.clone());
    }
    for topic in topics {
        let probe = rolled_back_send(&topic, "WAIT\u{1}true", 1);
        let probe = client.sign(probe, Some(Grant::for_operator()));
        let Ok(response) = client.call(probe, REPLICATION_TIMEOUT).await else { break };
        let code = response.header.code;
        if code == SUCCESS {
            return report.pass(subject, "the broker is a SYNC_MASTER, and its slave responds");
        }
        if matches!(code, SLAVE_NOT_AVAILABLE | FLUSH_SLAVE_TIMEOUT) || lacks_replicas(&response) {
            let problem = format!(
                "the broker is a SYNC_MASTER without a working slave (code {code}), so messages \
                 do not survive the loss of both the master and this proxy; start the slave, or \
                 check its connection to haListenPort"
            );
            return report.warn(subject, problem);
        }
    }
    report.warn(subject, "the broker is a SYNC_MASTER, and its slave is not checked");
}

fn report_cost(checker: &Checker<'_>, subject: &str, facts: &BrokerFacts, usage: Option<f64>) {
    let Checker { report, settings, .. } = checker;
    let max_percent = settings.journal.max_disk_percent;
    let passes = |secs: f64| {
        approximate_size((EXAMPLE_BYTES * secs / facts.compaction_period().as_secs_f64()) as u64)
    };
    let (daily, retained) = (passes(DAY_SECS), passes(facts.retention.as_secs_f64()));
    report.pass(
        subject,
        format!(
            "besides one write per message, compaction costs each replica {daily} a day and \
             {retained} of disk per million pending messages of 1 KiB (retention {})",
            Millis::from(facts.retention)
        ),
    );
    match usage.map(|it| it * 100.0) {
        Some(percent) if percent < f64::from(max_percent) => {
            report.pass(subject, format!("the broker's disk is {percent:.0}% full"));
        }
        Some(percent) => report.warn(
            subject,
            format!(
                "the broker's disk is {percent:.0}% full, and compaction pauses at {max_percent}%"
            ),
        ),
        None => {
            report.warn(subject, "the broker does not report its disk usage, so compaction pauses")
        }
    }
}
