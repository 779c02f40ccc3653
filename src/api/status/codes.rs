//! Everything that can be wrong with a proxy, each with its severity, title and remedy.
//!
//! The console translates these texts, and `deploy/monitoring/alerts.yml` selects by code.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// How soon an operator must act, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Severity {
    /// Sends fail, or messages are late or at risk.
    Page,
    /// Without action, sends may fail or messages may become late.
    Ticket,
    /// It is intended, harmless or recent.
    Info,
}

impl Severity {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Page => "page",
            Self::Ticket => "ticket",
            Self::Info => "info",
        }
    }
}

/// The texts name a condition's parameters in braces. A remedy has whole commands, without the name
/// of the program. The console leaves out those after a colon, because it has buttons for them.
pub(crate) struct Definition {
    pub(crate) name: &'static str,
    pub(crate) severity: Severity,
    pub(super) title: &'static str,
    pub(super) remedy: &'static str,
}

macro_rules! condition_codes {
    ($($code:ident = $name:literal {
        severity: $severity:ident,
        title: $title:literal,
        remedy: $remedy:literal,
    })*) => {
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(from = "String")]
        pub(crate) enum ConditionCode {
            $(#[serde(rename = $name)] $code,)*
        }

        impl ConditionCode {
            pub(crate) const ALL: &[Self] = &[$(Self::$code),*];

            pub(crate) fn definition(self) -> Definition {
                match self {
                    $(Self::$code => Definition {
                        name: $name,
                        severity: Severity::$severity,
                        title: $title,
                        remedy: $remedy,
                    },)*
                }
            }
        }
    };
}

impl From<String> for ConditionCode {
    fn from(name: String) -> Self {
        let known = Self::ALL.iter().find(|code| code.definition().name == name);
        known.copied().unwrap_or(Self::Other)
    }
}

condition_codes! {
    Starting = "starting" {
        severity: Ticket,
        title: "The proxy is starting",
        remedy: "Wait until it has read its messages; the log shows the progress.",
    }
    Stopping = "stopping" {
        severity: Info,
        title: "The proxy is shutting down",
        remedy: "Its clients move to other proxies.",
    }
    ObserveMode = "observe-mode" {
        severity: Info,
        title: "Nothing is held, because of --mode observe",
        remedy: "Delayed messages are relayed immediately. Restart with --mode hold to delay \
             them.",
    }
    TooManyClients = "too-many-clients" {
        severity: Page,
        title: "Clients are rejected because there are too many connections",
        remedy: "Raise the open file limit to the value in the log, or add a proxy.",
    }
    BrokerPorts = "broker-ports" {
        severity: Page,
        title: "Routes are rejected because some brokers have no port at the proxy",
        remedy: "Each master and slave needs two free ports. Widen --broker-ports, or raise the \
             chart's external.brokerPorts, and restart the proxy.",
    }
    // No alert, because any stray client can cause it.
    ProxyProtocol = "proxy-protocol" {
        severity: Info,
        title: "Connections are rejected because they have or lack a PROXY protocol header",
        remedy: "List exactly the load balancers that send the header in --proxy-protocol-from. \
             The log has the rejected addresses.",
    }
    CertificateExpiring = "certificate-expiring" {
        severity: Ticket,
        title: "A TLS certificate expires within 14 days, or has expired",
        remedy: "Renew the one in --tls-cert or --upstream-tls-cert; it is reloaded without a \
             restart.",
    }
    Settings = "settings" {
        severity: Ticket,
        title: "The proxy's settings do not fit its cluster, network or peers",
        remedy: "Correct the named setting. `check` gives a full report.",
    }
    ClockJumped = "clock-jumped" {
        severity: Ticket,
        title: "The machine's clock has jumped, and the proxy waits for the brokers to confirm it",
        remedy: "Until then it continues from the time before the jump. Correct the clock that is \
             wrong. If that is the brokers', you can instead restart the proxy with --trust-clock.",
    }
    ClockAhead = "clock-ahead" {
        severity: Ticket,
        title: "Messages for broker {broker} wait until they are due by its clock",
        remedy: "Correct the clock that is wrong. If that is the broker's, you can instead restart \
             the proxy with --trust-clock.",
    }
    StoreFailed = "store-failed" {
        severity: Page,
        title: "Delayed sends are rejected because a disk write has failed",
        remedy: "Repair or replace the disk, then restart the proxy.",
    }
    DiskFull = "disk-full" {
        severity: Page,
        title: "Delayed sends are rejected because the disk has too little space",
        remedy: "Enlarge the volume, delete other data or lower --min-free. Never delete files in \
             the data directory.",
    }
    DiskLow = "disk-low" {
        severity: Ticket,
        title: "The free disk space is close to --min-free",
        remedy: "Enlarge the volume or delete other data. Never delete files in the data \
             directory.",
    }
    DiskSlow = "disk-slow" {
        severity: Page,
        title: "Delayed sends time out because the disk is slow",
        remedy: "Reduce the other load on that disk, or move the data directory to a faster one.",
    }
    Overloaded = "overloaded" {
        severity: Page,
        title: "Requests are rejected because the proxy is overloaded",
        remedy: "Slow down the named producers, give the proxy more CPU or a faster disk, or move \
             topics to a second group. Other topics are not affected.",
    }
    MemoryFull = "memory-full" {
        severity: Page,
        title: "Delayed sends are rejected because --near-memory is full",
        remedy: "Restart the proxy with a larger --near-memory, or add a proxy.",
    }
    SendsRejected = "sends-rejected" {
        severity: Page,
        title: "Valid delayed sends have failed recently",
        remedy: "Fix the cause of the latest failure; the log has the others.",
    }
    TopicQuota = "topic-quota" {
        severity: Ticket,
        title: "Topic {topic} has at least 90% of the pending messages that its quota allows",
        remedy: "At 100%, its delayed sends are rejected, or its retries get the broker's \
             delay. Stop its producer, cancel messages, or raise the quota: `quota {topic} \
             MESSAGES`.",
    }
    RetryDelaysIgnored = "retry-delays-ignored" {
        severity: Ticket,
        title: "Retries of {topic} do not follow --retry-delays",
        remedy: "Fix the cause, or put GROUP=off first in --retry-delays.",
    }
    SendBackAddress = "send-back-address" {
        severity: Ticket,
        title: "Failed messages for {topic} go directly to the broker",
        remedy: "They get the broker's delay, and an external consumer may lose them. Give \
             --advertise, --external-advertise and the broker an IPv4 address.",
    }
    QuotaExceeded = "quota-exceeded" {
        severity: Page,
        title: "Delayed sends to topic {topic} are rejected because its quota is used up",
        remedy: "Stop its producer and cancel messages, or raise the quota: `quota {topic} \
             MESSAGES`.",
    }
    SeriesExpired = "series-expired" {
        severity: Ticket,
        title: "An occurrence of a series in topic {topic} has expired, and was not delivered",
        remedy: "Unless that was its last one, the series continues. Check its runs: `find \
             --topic {topic} --name NAME`, or deliver one now: `run {topic} --name NAME`.",
    }
    SeriesPaused = "series-paused" {
        severity: Info,
        title: "Series of topic {topic} are paused, and skip their occurrences",
        remedy: "The list of overrides shows how to end each pause.",
    }
    SeriesDuplicated = "series-duplicated" {
        severity: Info,
        title: "A series of topic {topic} is held twice, so its occurrences can arrive twice",
        remedy: "Register it again, which replaces both copies.",
    }
    KeyIndexFailed = "key-index-failed" {
        severity: Page,
        title: "The key index has failed, so lookups, cancels and delayed transactions are \
             rejected",
        remedy: "Fix the cause in the log. The index is rebuilt automatically, and delivery is \
             not affected.",
    }
    OverridesNotWritable = "overrides-not-writable" {
        severity: Ticket,
        title: "Pauses, rate limits and redirects cannot be saved in steering.json",
        remedy: "Fix the data directory's permissions or disk, then repeat any command that has \
             failed. Until then, takeovers and the deliveries after a restart may wait.",
    }
    Damage = "damage" {
        severity: Page,
        title: "Corrupt records were found on disk",
        remedy: "The log names the file. Without a journal, first move the messages to a \
             proxy on another disk with `evacuate --to HOST:PORT`. Then restart on an empty \
             directory on a sound disk; a journal recovers its messages there. Keep the old \
             directory, which may have others.",
    }
    SlotsSetAside = "slots-set-aside" {
        severity: Page,
        title: "Messages are set aside because their cancels are unknown",
        remedy: "Restore the named file and restart the proxy.",
    }
    CommitsOpen = "commits-open" {
        severity: Page,
        title: "Transaction commits have not completed",
        remedy: "Fix the cause in the log; they are retried automatically.",
    }
    CommitsSetAside = "commits-set-aside" {
        severity: Page,
        title: "Committed messages that may have been cancelled are set aside",
        remedy: "Restore each file in undecided-commits/ with `send --from FILE`, or delete it.",
    }
    MessagesExpired = "messages-expired" {
        severity: Ticket,
        title: "Expired messages were saved to files instead of being delivered",
        remedy: "Review them: `expired`. Then deliver them: `expired --deliver`, or \
             discard them: `expired --discard`.",
    }
    HandoffInDoubt = "handoff-in-doubt" {
        severity: Page,
        title: "A transfer was interrupted, and its messages are not delivered",
        remedy: "Start the target proxy. If it is lost for good, or after a migration, \
             review the transfer with `handoff`, and give the messages to the source or the \
             target with `handoff --owner OWNER`.",
    }
    NoNameServer = "no-name-server" {
        severity: Ticket,
        title: "No name server responds",
        remedy: "Check the servers in --namesrv. Clients get the last known routes meanwhile.",
    }
    AddressServer = "address-server" {
        severity: Ticket,
        title: "The address server gives no usable list of name servers",
        remedy: "Check the URL in --namesrv.",
    }
    WrongCluster = "wrong-cluster" {
        severity: Page,
        title: "The data directory may belong to another cluster, so nothing is held or \
             delivered",
        remedy: "Correct --namesrv or --data-dir. To move the messages to this cluster, start \
             once with --adopt-store.",
    }
    NoBroker = "no-broker" {
        severity: Page,
        title: "The name servers list no master broker",
        remedy: "Start the brokers, or correct --namesrv.",
    }
    BrokerUnreachable = "broker-unreachable" {
        severity: Page,
        title: "Broker {broker} is unreachable",
        remedy: "Start it, or make its brokerIP1 reachable from the proxy. If it is lost for \
             good, force a redirect: `redirect {broker} NEW_BROKER --force`. With a journal, that \
             can duplicate messages and deliver cancelled ones.",
    }
    BrokerFailing = "broker-failing" {
        severity: Page,
        title: "Deliveries to broker {broker} fail",
        remedy: "Check its load, disk and log, or redirect its messages: `redirect \
             {broker} NEW_BROKER`.",
    }
    BrokerSettings = "broker-settings" {
        severity: Ticket,
        title: "The release or settings of broker {broker} need attention",
        remedy: "Run `check` for a full report.",
    }
    AccountRejected = "account-rejected" {
        severity: Page,
        title: "A broker rejects the proxy's account",
        remedy: "Correct --access-key and --secret-key-file, or add the account to the broker \
             that the log names.",
    }
    TopicNotWritable = "topic-not-writable" {
        severity: Page,
        title: "Topic {topic} is not writable on broker {broker}",
        remedy: "Restore its write permission or write queues.",
    }
    MessagesRejected = "messages-rejected" {
        severity: Page,
        title: "Broker {broker} rejects messages of topic {topic}",
        remedy: "Fix the cause, usually a deleted topic or a missing permission. They are \
             retried, and parked after --park-after.",
    }
    MessagesParked = "messages-parked" {
        severity: Ticket,
        title: "Messages of topic {topic} for broker {broker} are parked",
        remedy: "Look up the reason: `parked`. Fix it, then wait for the hourly retry, or \
             retry them now: `redrive --topic {topic}`.",
    }
    MessagesLate = "messages-late" {
        severity: Page,
        title: "Messages of topic {topic} for broker {broker} are late",
        remedy: "Check the load of the broker and the proxy.",
    }
    TopicPaused = "topic-paused" {
        severity: Info,
        title: "Topic {topic} is paused",
        remedy: "Wait for the end of the pause, or resume the topic: `resume {topic}`.",
    }
    RateLimited = "rate-limited" {
        severity: Ticket,
        title: "Messages of topic {topic} are late because of its rate limit",
        remedy: "If that takes too long, raise the limit: `rate {topic} PER_SECOND`, or \
             remove it: `rate {topic} off`.",
    }
    PeerUnreachable = "peer-unreachable" {
        severity: Ticket,
        title: "Peer {peer} gives no valid response",
        remedy: "Start it, and check its --admin address and its tokens. If it is gone for \
             good, take it out of --peers or --group, and run `peers --remove {peer}`.",
    }
    SharedTopic = "shared-topic" {
        severity: Page,
        title: "Cancels and named sends fail, because a proxy that is not a peer has their topic",
        remedy: "Put all proxies of a topic into one --group or --peers list, or evacuate \
             all but one. If the other proxy has stopped for good, run `peers --remove \
             STORE_ID` with its store id.",
    }
    // No alert, because it is harmless if all proxies are peers.
    DiscoveryRejected = "discovery-rejected" {
        severity: Info,
        title: "This proxy cannot look for proxies that are not its peers",
        remedy: "A broker rejects the search. With ACL, it needs a valid --access-key, and with \
             ACL 2.0 Get on the cluster. Until then, make sure that all proxies \
             of a topic are in one --group or --peers list.",
    }
    PeerSettings = "peer-settings" {
        severity: Page,
        title: "Cancels and named sends may not reach peer {peer}",
        remedy: "Correct what is named: --peers, the token files, a setting or the peer's release. \
             `check` gives a full report.",
    }
    JournalStarting = "journal-starting" {
        severity: Ticket,
        title: "The proxy has not recovered its journal yet",
        remedy: "Wait; `journal` shows the state of each queue. `journal --force-takeover \
             NAME` ends the wait for a peer's queue that cannot be copied.",
    }
    JournalTakenOver = "journal-taken-over" {
        severity: Info,
        title: "The messages of proxy {journal} are delivered by its standby",
        remedy: "That proxy gets them back automatically once it runs and can store them.",
    }
    JournalUnavailable = "journal-unavailable" {
        severity: Page,
        title: "Journal {journal} on broker {broker} cannot be written",
        remedy: "Keep the data directory, and fix the cause. If the broker is lost for \
             good, redirect its messages without a lease: `redirect {broker} NEW_BROKER \
             --force`. That can duplicate messages and deliver cancelled ones.",
    }
    JournalStandbyBlocked = "journal-standby-blocked" {
        severity: Ticket,
        title: "A standby cannot take over journal {journal} on broker {broker}",
        remedy: "Fix the cause, or the messages are late when their owner fails.",
    }
    JournalLoadPaused = "journal-load-paused" {
        severity: Page,
        title: "Journal {journal} on broker {broker} cannot be loaded",
        remedy: "Fix the cause, usually disk space or --near-memory; the load then continues.",
    }
    JournalCompactionPaused = "journal-compaction-paused" {
        severity: Ticket,
        title: "Journal {journal} on broker {broker} is not compacted",
        remedy: "Fix the cause, usually the broker's disk usage, before old entries expire.",
    }
    JournalEntriesExpired = "journal-entries-expired" {
        severity: Page,
        title: "Broker {broker} has deleted entries of journal {journal}",
        remedy: "Keep the data directory. Free space on the broker's disk, or raise its \
             fileReservedTime.",
    }
    JournalSlaveDown = "journal-slave-down" {
        severity: Ticket,
        title: "The slave or the disk of broker {broker} is down or slow",
        remedy: "Restore it. Until then, new messages would not survive the loss of both the \
             master and their proxy.",
    }
    JournalNotReplicated = "journal-not-replicated" {
        severity: Ticket,
        title: "Broker {broker} does not replicate the journal synchronously",
        remedy: "Run it as a SYNC_MASTER with a slave, or with DLedger. On 5.x, a SYNC_MASTER \
             waits for its slave only with inSyncReplicas=2. To keep the broker as it is, remove \
             --accept-async-replication=false.",
    }
    JournalUnprotected = "journal-unprotected" {
        severity: Page,
        title: "Journal {journal} on broker {broker} lacks messages, which depend on one disk",
        remedy: "Keep the data directory until this ends. It is expected for a while after \
             --journal is enabled.",
    }
    JournalLag = "journal-lag" {
        severity: Ticket,
        title: "Journal {journal} on broker {broker} is more than 5 s behind",
        remedy: "Check the broker, the network and the proxy's disk.",
    }
    JournalLoss = "journal-loss" {
        severity: Page,
        title: "Journal {journal} on broker {broker} has lost entries, so messages may be \
             missing",
        remedy: "Start a proxy on the former owner's data directory, or import a backup. Then run \
             `journal --acknowledge-loss {journal}`.",
    }
    JournalNotRecovered = "journal-not-recovered" {
        severity: Page,
        title: "Messages of journal {journal} on broker {broker} are not recovered",
        remedy: "Start their broker. If it was renamed, redirect its messages: `redirect \
             {broker} NEW_BROKER`.",
    }
    JournalOrphaned = "journal-orphaned" {
        severity: Ticket,
        title: "Journal {journal} on broker {broker} has no owner",
        remedy: "Start its proxy or a standby, add its name to --standby-for, or give it up with `journal \
             --drop {journal} --broker {broker}`.",
    }
    JournalInvalidEntries = "journal-invalid-entries" {
        severity: Ticket,
        title: "Journal {journal} on broker {broker} has foreign, forged or unreadable entries",
        remedy: "Check who writes to its topic, then run `journal --compact {journal}`.",
    }
    JournalClockSkew = "journal-clock-skew" {
        severity: Ticket,
        title: "The clocks of the owner and a standby of journal {journal} differ",
        remedy: "Run NTP on both machines.",
    }
    JournalRedirected = "journal-redirected" {
        severity: Info,
        title: "Broker {broker} is redirected, but journal {journal} still has messages on it",
        remedy: "Keep the broker until `journal` shows none.",
    }
    JournalSetAside = "journal-set-aside" {
        severity: Page,
        title: "Messages that another proxy may have delivered or cancelled are set aside",
        remedy: "Restore those that are missing from journal/set-aside/ with `import \
             --again FILE`, then delete the files.",
    }
    Other = "other" {
        severity: Ticket,
        title: "A peer of another release reports a problem",
        remedy: "Run `status` at that peer.",
    }
}
