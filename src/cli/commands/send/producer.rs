//! Sends a record as a producer does: looks up the route, picks a queue and waits for the response.

pub(crate) mod pipeline;
mod timer_probe;

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use futures_util::future::try_join_all;
use rand::Rng;
use rand::seq::IndexedRandom;
use xxhash_rust::xxh3::xxh3_64;

use super::named::{blocked_report, describe_applied, describe_blocked};
use super::stock_broker::{
    Unsupported, UsableTimers, check_plain, check_size, properties_for, timers_of,
};
use super::timer_keys::TimerKeys;
use super::{ProducerArgs, SendOutcome};
use crate::acl::signature::remove_credentials;
use crate::acl::{Grant, ProxyAccount, Signer};
use crate::cli::text::Text;
use crate::clock::EpochMs;
use crate::intercept::delay::Kind;
use crate::intercept::recurrence::Recurrence;
use crate::intercept::schedule::{NameMode, Schedule};
use crate::metrics::Metrics;
use crate::net::tls::UpstreamConnector;
use crate::remoting::code::response;
use crate::remoting::command::Command;
use crate::remoting::properties::{Properties, name};
use crate::remoting::route::{BrokerId, QueueMapping, broker_addresses, queues, write_queues};
use crate::remoting::send::{Send, SendField};
use crate::remoting::{message_id, stored};
use crate::timers::NOTHING_STORED;
use crate::timers::export_format::{ExportRecord, TEMPLATE_TOPIC};
use crate::upstream::client::Client;
use crate::upstream::connect_options::ConnectOptions;
use crate::upstream::nameservers::{NameServerSettings, NameServers};
use crate::upstream::{UpstreamError, address_server};
use crate::util::random::new_rng;

/// A message that is due this soon may be due by the time it arrives.
const EARLY_TOLERANCE_MS: i64 = 5_000;
const NOT_HELD_REMEDY: &str =
    "--namesrv must be the --listen of a timer proxy that holds this topic (--mode, --hold-topics)";
/// For connecting and for a response: brokers wait for their disk and for a slave.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Producer {
    pub(crate) nameservers: NameServers,
    connect_options: ConnectOptions,
    /// By broker address.
    connections: HashMap<String, Client>,
    /// By topic, and only for stock brokers, which may be far away.
    routes: HashMap<String, Command>,
    /// The timers that have been tested, by broker address.
    timers: HashMap<String, UsableTimers>,
    timer_keys: TimerKeys,
    /// Whether messages are converted for the timers of stock brokers.
    pub(crate) is_for_stock_brokers: bool,
}

/// A request that its destination is expected to accept.
pub(crate) struct PreparedSend {
    to: SendDestination,
    request: Command,
    due_ms: Option<EpochMs>,
}

struct SendDestination {
    broker: String,
    address: String,
    /// -1 leaves the choice to the broker.
    queue: i32,
    /// The record's own broker or queue is not available.
    is_substitute: bool,
}

impl SendDestination {
    /// The route lookup has succeeded with the same TLS setting, so that is not the cause.
    fn explain(&self, err: &UpstreamError) -> anyhow::Error {
        let Self { address, broker, .. } = self;
        let advertise = match err {
            UpstreamError::Connect { .. } => {
                format!("either its --advertise gives the wrong address {address}, or it")
            }
            _ => "it".to_owned(),
        };
        anyhow!(
            "{err} (the proxy returned a route, but {advertise} may be unable to reach broker \
             {broker}; run `rocketmq-timer-proxy status` for the cause)"
        )
    }
}

impl Producer {
    pub(crate) async fn new(namesrv: &str, options: &ProducerArgs) -> anyhow::Result<Self> {
        let settings = NameServerSettings::default();
        let tls = if options.tls { Some(Arc::new(UpstreamConnector::unverified()?)) } else { None };
        let (key, file) = (options.access_key.as_deref(), options.secret_key_file.as_deref());
        let connect_options =
            ConnectOptions { tls, account: ProxyAccount::read_if_given(key, file)? };
        let listed = Vec::from_iter(namesrv.split_terminator(';').map(str::to_owned));
        let namesrv = address_server::resolve(&listed).await?;
        let nameservers =
            NameServers::new(&namesrv, settings, Metrics::new(), connect_options.clone());
        let connections = HashMap::new();
        let routes = HashMap::new();
        Ok(Self {
            nameservers,
            connect_options,
            connections,
            routes,
            timers: HashMap::new(),
            timer_keys: TimerKeys::default(),
            is_for_stock_brokers: false,
        })
    }

    async fn connection(&mut self, address: &str) -> Result<Client, UpstreamError> {
        if let Some(client) = self.connections.get(address).filter(|it| it.is_open()) {
            return Ok(client.clone());
        }
        let client = Client::connect(address, REQUEST_TIMEOUT, &self.connect_options).await?;
        self.connections.insert(address.to_owned(), client.clone());
        Ok(client)
    }

    /// Tests the timers of these stock brokers at the same time, which takes a few seconds.
    pub(crate) async fn test_timers(&mut self, addresses: &[&str]) -> anyhow::Result<()> {
        let mut tests = Vec::new();
        for address in addresses {
            let client = self.connection(address).await?;
            tests.push(async move { tested_timers(&client).await });
        }
        let results = try_join_all(tests).await?;
        self.timers.extend(addresses.iter().map(|it| (*it).to_owned()).zip(results));
        Ok(())
    }

    /// The timers of a stock broker, or why they cannot be used. Tests them once.
    pub(crate) async fn timers(&mut self, address: &str) -> anyhow::Result<UsableTimers> {
        if let Some(timers) = self.timers.get(address) {
            return Ok(timers.clone());
        }
        let timers = tested_timers(&self.connection(address).await?).await?;
        self.timers.insert(address.to_owned(), timers.clone());
        Ok(timers)
    }

    /// Does not send the message.
    pub(crate) async fn prepare(
        &mut self,
        record: ExportRecord,
        now_ms: EpochMs,
    ) -> anyhow::Result<PreparedSend> {
        let to = self.destination(&record).await?;
        self.prepare_for(to, record, now_ms).await
    }

    /// Like [`Self::prepare`], for a new message, which has no broker or queue of its own.
    pub(super) async fn prepare_for_any_queue(
        &mut self,
        record: ExportRecord,
        now_ms: EpochMs,
    ) -> anyhow::Result<PreparedSend> {
        let send = Send::of(&record.send.header).context("not a send request")?;
        let topic = String::from_utf8_lossy(send.topic()).into_owned();
        let route = self.route_body(&topic).await?;
        let to = random_destination(&route, &mut new_rng())?;
        self.prepare_for(to.with_context(|| no_writable_broker(&topic))?, record, now_ms).await
    }

    async fn prepare_for(
        &mut self,
        to: SendDestination,
        record: ExportRecord,
        now_ms: EpochMs,
    ) -> anyhow::Result<PreparedSend> {
        let due_ms = record.due_ms;
        let mut request = request(record, &to)?;
        if self.is_for_stock_brokers {
            check_plain(request.header.properties())?;
            if let Some(due_ms) = due_ms.filter(|it| *it > now_ms) {
                let timers = self.timers(&to.address).await??;
                let mut properties =
                    properties_for(timers, request.header.properties(), due_ms, now_ms)?;
                let topic = Send::of(&request.header).context("not a send request")?.topic();
                check_size(timers, topic, &properties, request.body.len())?;
                if let Some(slot) = timers.rocksdb_slot(due_ms) {
                    let place = (to.address.as_str(), slot);
                    properties =
                        self.timer_keys.make_distinct(place, topic, properties, &request.body);
                }
                request.header.set_field(SendField::Properties, properties);
            }
        }
        Ok(PreparedSend { to, request, due_ms })
    }

    /// Returns the outcome and a line that describes it.
    pub(crate) async fn send(
        &mut self,
        PreparedSend { to, mut request, due_ms }: PreparedSend,
        now_ms: EpochMs,
    ) -> anyhow::Result<(SendOutcome, String)> {
        let mode = Schedule::of(request.header.properties())?.mode();
        let client = self.connection(&to.address).await.map_err(|err| to.explain(&err))?;
        let attempt = async |request| {
            let request = client.sign(request, Some(Grant::for_operator()));
            client.request(request, REQUEST_TIMEOUT).await.map_err(|err| to.explain(&err))
        };
        let due_ms = Recurrence::of_registration(&request.header)
            .map_or(due_ms, |rule| rule.next_after(now_ms));
        let mut response = attempt(request.clone()).await?;
        if response.header.code == response::SYSTEM_BUSY
            && response.remark().contains(NOTHING_STORED)
        {
            // Reset the born time. With the original one, the send appears to predate its cancel.
            let key = SendField::BornTimestamp.key(request.header.code);
            request.header.ext.set(key.into(), now_ms.to_string().into());
            response = attempt(request).await?;
        }
        if let Some(report) = blocked_report(&response) {
            return describe_blocked(&report);
        }
        if !response::is_stored(response.header.code) {
            let (code, remark) = (response.header.code, response.remark());
            bail!(Unsupported(format!("rejected with code {code}: {remark}")));
        }
        let id = String::from_utf8_lossy(response.header.ext.get("msgId").map_or(&[], |id| id));
        // Another cluster usually has other broker names.
        if to.is_substitute && !self.is_for_stock_brokers {
            note!(
                "{id}: its original queue is not available; sent to queue {} of {}",
                to.queue,
                to.broker
            );
        }
        Ok(match mode {
            Some(mode) => describe_named(&response, &id, mode, due_ms.unwrap_or(now_ms)),
            None => describe_unnamed(&response, &id, due_ms, now_ms, self.is_for_stock_brokers),
        })
    }

    fn explain_lookup(&self, err: UpstreamError) -> anyhow::Error {
        match err {
            UpstreamError::Closed { .. } if self.connect_options.tls.is_none() => anyhow!(
                "{:#} (run `rocketmq-timer-proxy status`; if the proxy requires TLS, add --tls)",
                anyhow::Error::from(err)
            ),
            _ => err.into(),
        }
    }

    async fn route_body(&mut self, topic: &str) -> anyhow::Result<Bytes> {
        let route = self.route(topic).await.map_err(|err| self.explain_lookup(err))?;
        if route.header.code != response::SUCCESS {
            bail!(Unsupported(format!("no route for topic {topic}: {}", route.remark())));
        }
        Ok(route.body)
    }

    async fn route(&mut self, topic: &str) -> Result<Command, UpstreamError> {
        if let Some(route) = self.routes.get(topic) {
            return Ok(route.clone());
        }
        let mut route = self.nameservers.route_via_one_proxy(topic.as_bytes()).await?;
        if route.header.code == response::TOPIC_NOT_EXIST {
            // Brokers may create it.
            route = self.nameservers.route_via_one_proxy(TEMPLATE_TOPIC.as_bytes()).await?;
        }
        if self.is_for_stock_brokers {
            self.routes.insert(topic.to_owned(), route.clone());
        }
        Ok(route)
    }

    /// The record's own broker and queue if they are writable, and otherwise another.
    async fn destination(&mut self, record: &ExportRecord) -> anyhow::Result<SendDestination> {
        let send = Send::of(&record.send.header).context("not a send request")?;
        let topic = String::from_utf8_lossy(send.topic());
        let route = self.route_body(&topic).await?;
        let (addresses, all) = (broker_addresses(&route)?, queues(&route)?);
        let mapping = QueueMapping::read(&route)?;
        // A static topic accepts each of its logical queues at one broker.
        let logical = all.iter().find_map(|it| mapping.queue_count(&it.broker));
        let logical = logical.and_then(|count| send.queue_id().max(0).checked_rem(count));
        let leads = |broker: &str| logical.is_none_or(|it| mapping.leader(it) == Some(broker));
        let writable = all.iter().filter(|it| it.is_writable() && leads(&it.broker));
        let writable = writable.filter_map(|queues| {
            let is_master = |broker: &BrokerId| broker.id == 0 && broker.name == queues.broker;
            Some((queues, addresses.iter().find(|(broker, _)| is_master(broker))?.1))
        });
        let is_other = |broker: &str| record.broker().is_some_and(|own| own != broker);
        // Spreads the original queues over the brokers, and keeps each one together.
        let rank = |to: &str| {
            Some(xxh3_64(format!("{}{}{to}", record.broker()?, send.queue_id()).as_bytes()))
        };
        let best = writable.min_by_key(|(it, _)| (is_other(&it.broker), rank(&it.broker)));
        let (queues, address) = best.with_context(|| no_writable_broker(&topic))?;
        let queue = logical.unwrap_or(send.queue_id() % queues.write_queues);
        let is_kept = queue == send.queue_id() || send.queue_id() < 0;
        Ok(SendDestination {
            broker: queues.broker.clone(),
            address: address.clone(),
            queue: if is_kept && logical.is_none() { send.queue_id() } else { queue },
            is_substitute: !is_kept || logical.is_none() && is_other(&queues.broker),
        })
    }
}

fn no_writable_broker(topic: &str) -> Unsupported {
    Unsupported(format!("topic {topic} has no writable broker; run `status` for the cause"))
}

/// Each writable queue of the route is equally likely.
fn random_destination(route: &[u8], rng: &mut impl Rng) -> anyhow::Result<Option<SendDestination>> {
    let choices = write_queues(route)?;
    let mut addresses = broker_addresses(route)?;
    Ok(choices.choose(rng).and_then(|(master, queue)| {
        let (broker, address) = (master.name.clone(), addresses.remove(master)?);
        Some(SendDestination { broker, address, queue: *queue, is_substitute: false })
    }))
}

async fn tested_timers(client: &Client) -> anyhow::Result<UsableTimers> {
    let timers = match timers_of(&*client.broker_config(REQUEST_TIMEOUT).await?) {
        Ok(timers) => timers,
        unusable => return Ok(unusable),
    };
    match timer_probe::run(client, timers).await {
        Ok(()) => Ok(Ok(timers)),
        Err(err) => err.downcast::<Unsupported>().map(Err),
    }
}

fn describe_unnamed(
    response: &Command,
    id: &str,
    due_ms: Option<EpochMs>,
    now_ms: EpochMs,
    is_for_stock_broker: bool,
) -> (SendOutcome, String) {
    let is_held = message_id::decode(id).is_some() || is_for_stock_broker && due_ms > Some(now_ms);
    match due_ms {
        Some(due_ms) if !is_held && due_ms > now_ms + EARLY_TOLERANCE_MS => {
            (SendOutcome::Early, format!("delivered early  id {id}: {NOT_HELD_REMEDY}"))
        }
        _ if response.header.code != response::SUCCESS => describe_unconfirmed(response, id),
        Some(due_ms) if is_held => {
            (SendOutcome::Sent, format!("held until {}  id {id}", Text::time(due_ms)))
        }
        _ => (SendOutcome::Sent, format!("sent at once  id {id}")),
    }
}

fn describe_unconfirmed(response: &Command, id: &str) -> (SendOutcome, String) {
    let code = response.header.code;
    let remark = response.remark();
    let cause = match code {
        _ if !remark.is_empty() => &remark,
        response::FLUSH_DISK_TIMEOUT => "it is stored, but a disk has not synced it",
        _ => "it is stored, but not replicated; check `journal`, or a stock broker's slave",
    };
    (SendOutcome::Unconfirmed, format!("unconfirmed  id {id}: {cause} (code {code})"))
}

fn describe_named(
    response: &Command,
    id: &str,
    mode: NameMode,
    due_ms: EpochMs,
) -> (SendOutcome, String) {
    if message_id::decode(id).is_none() {
        let what = "delivered as an ordinary message";
        (SendOutcome::Early, format!("{what}  id {id}: {NOT_HELD_REMEDY}"))
    } else if response.header.code != response::SUCCESS {
        describe_unconfirmed(response, id)
    } else {
        describe_applied(response, id, mode, due_ms)
    }
}

/// The record's request for this destination, without the original credentials or seal.
fn request(mut record: ExportRecord, to: &SendDestination) -> anyhow::Result<Command> {
    record.set(SendField::Properties, with_due_time(record.properties(), record.due_ms));
    record.set(SendField::QueueId, to.queue.to_string());
    // Encoding drops the reserved fields.
    let mut header = stored::decode(&Signer::Sender.encode(&record.send.header))?;
    remove_credentials(&mut header);
    for key in [SendField::BrokerName.key(header.code), "bname"] {
        if header.ext.get(key).is_some() {
            header.ext.set(key.into(), to.broker.clone().into());
        }
    }
    Ok(Command { header, ..record.send })
}

/// Sets the due time in the properties to `due_ms`. A relative delay would start again, and an
/// absolute time is out of date after a reschedule.
fn with_due_time(properties: Properties<'_>, due_ms: Option<EpochMs>) -> Vec<u8> {
    const ABSOLUTE: [&str; 2] = [name::START_DELIVER_TIME, name::TIMER_DELIVER_MS];
    let delays = Kind::ALL.map(Kind::property);
    let Some(due) = due_ms.map(|due_ms| due_ms.to_string()) else {
        return properties.without(&delays);
    };
    let is_current =
        |name: &&str| ABSOLUTE.contains(name) && properties.get(name) == Some(due.as_bytes());
    let stale = delays.into_iter().filter(|name| !is_current(name)).chain([name::DUE_TIMESTAMP]);
    let kept = properties.without(&stale.collect::<Vec<_>>());
    let mut added = Vec::new();
    if !ABSOLUTE.iter().any(is_current) {
        added.push((name::START_DELIVER_TIME, &*due));
    }
    // Consumers would have received this with the original message.
    if kept.len() != properties.len() {
        added.push((name::DUE_TIMESTAMP, &*due));
    }
    Properties::new(&kept).with_entries(&added)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;
    use crate::remoting::route::NEW_TOPIC_QUEUES;

    #[test]
    fn properties_carry_only_the_current_due_time() {
        let wire = |text: &str| text.replace('=', "\u{1}").replace(';', "\u{2}").into_bytes();
        for (before, due_ms, after) in [
            ("K=v;", Some(7), "K=v;__STARTDELIVERTIME=7;"),
            ("TIMER_DELIVER_MS=7;K=v", Some(7), "TIMER_DELIVER_MS=7;K=v"),
            ("TIMER_DELIVER_MS=9;K=v", Some(7), "K=v;__STARTDELIVERTIME=7;DUE_TIMESTAMP=7;"),
            ("DELAY=7;K=v;", Some(7), "K=v;__STARTDELIVERTIME=7;DUE_TIMESTAMP=7;"),
            ("DUE_TIMESTAMP=9;", Some(7), "__STARTDELIVERTIME=7;DUE_TIMESTAMP=7;"),
            ("DELAY=3;K=v;", None, "K=v;"),
        ] {
            let actual = with_due_time(Properties::new(&wire(before)), due_ms);
            assert_eq!(actual, wire(after), "{before}");
        }
    }

    #[test]
    fn a_new_message_can_go_to_every_queue_that_its_topic_has_or_will_have() {
        let mut rng = StdRng::seed_from_u64(1);
        // The second is a template, whose copies get fewer queues.
        for (permission, count) in [(6, 8), (7, NEW_TOPIC_QUEUES)] {
            let route = format!(
                r#"{{"brokerDatas":[{{"brokerName":"a","brokerAddrs":{{0:"a:1",1:"a:2"}}}},
                    {{"brokerName":"b","brokerAddrs":{{0:"b:1"}}}}],
                "queueDatas":[{{"brokerName":"a","perm":{permission},"writeQueueNums":8}},
                    {{"brokerName":"b","perm":{permission},"writeQueueNums":8}}]}}"#
            );
            let picked = BTreeSet::from_iter((0..300).map(|_| {
                let to = random_destination(route.as_bytes(), &mut rng).unwrap().unwrap();
                format!("{} {} {}", to.broker, to.address, to.queue)
            }));
            let all = (0..count).flat_map(|id| [format!("a a:1 {id}"), format!("b b:1 {id}")]);
            assert_eq!(picked, BTreeSet::from_iter(all));
        }
        assert!(random_destination(b"{}", &mut rng).unwrap().is_none());
    }

    #[test]
    fn a_request_names_its_destination_and_has_no_stale_credentials() {
        let mut record = ExportRecord::new("Orders", "x".into(), 0);
        let stale = ["AccessKey", "Signature", "timerProxySigns", "timerProxyAsSigned"];
        for key in stale.into_iter().chain(["bname"]) {
            record.send.header.ext.set(key.into(), "old".into());
        }
        let (broker, address) = ("broker-b".to_owned(), String::new());
        let to = SendDestination { broker, address, queue: 3, is_substitute: true };
        let ext = request(record, &to).unwrap().header.ext;
        assert_eq!(stale.map(|key| ext.get(key)), [None; 4]);
        assert_eq!(["bname", "queueId"].map(|key| ext.get(key).unwrap()), ["broker-b", "3"]);
    }
}
