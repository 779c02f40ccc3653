//! `check`: tests whether the proxy can run on this machine with the given `serve` settings.

mod cluster;
mod data_dir;
mod journal;
mod logged_warnings;
mod machine;
mod other_proxies;
mod retries;
mod running_proxy;
mod service_unit;
mod service_user;
mod unused_settings;

use std::cell::Cell;
use std::fmt::Display;
use std::process::ExitCode;
use std::sync::Arc;

pub(crate) use self::service_user::become_service_user;
use crate::acl::{AccessRight, Acl, Grant};
use crate::app::App;
use crate::cli::sources::Sources;
use crate::cli::text::escaped;
use crate::config::Settings;
use crate::metrics::Metrics;
use crate::peers::{PeerNetwork, PeerVerifier};
use crate::remoting::code::request::GET_BROKER_CONFIG;
use crate::remoting::command::Command;
use crate::setup::{Finding, PeerCheck, REQUEST_TIMEOUT, Verdict, check_broker_flags};
use crate::upstream::UpstreamError;
use crate::upstream::client::Client;
use crate::upstream::connect_options::ConnectOptions;
use crate::upstream::nameservers::{NameServerSettings, NameServers};
use crate::util::permissions::check_secret_files;
use crate::util::slowdown::RequestTimeout;
use crate::util::text::plural;

/// The number of connections per peer address, to detect a load balancer.
const PEER_SAMPLES: usize = 12;
/// How long a name server or broker may take to respond. A busy broker can need seconds for its
/// statistics, and no client is waiting, so this is longer than a client's timeout.
const RESPONSE_TIMEOUT: RequestTimeout = RequestTimeout::from_secs(10);

/// Prints one line per check.
#[derive(Default)]
struct CheckReport {
    failures: Cell<usize>,
    warnings: Cell<usize>,
}

impl CheckReport {
    fn pass(&self, subject: &str, detail: impl Display) {
        say!("ok    {}", escaped(&format!("{subject}: {detail}")));
    }

    fn warn(&self, subject: &str, detail: impl Display) {
        self.warnings.update(|count| count + 1);
        say!("warn  {}", escaped(&format!("{subject}: {detail}")));
    }

    fn fail(&self, subject: &str, detail: impl Display) {
        self.failures.update(|count| count + 1);
        say!("bad   {}", escaped(&format!("{subject}: {detail}")));
    }

    fn add(&self, findings: &[Finding]) {
        for Finding { verdict, subject, detail, .. } in findings {
            match verdict {
                Verdict::Passed => self.pass(subject, detail),
                Verdict::Note | Verdict::Warning => self.warn(subject, detail),
                Verdict::Failed => self.fail(subject, detail),
            }
        }
    }

    /// Reports an error as a failure.
    fn require<T>(&self, subject: &str, result: Result<T, impl Display>) -> Option<T> {
        result.inspect_err(|err| self.fail(subject, format!("{err:#}"))).ok()
    }

    fn finish(&self) -> ExitCode {
        note!(
            "{}, {}",
            plural(self.failures.get(), "failure"),
            plural(self.warnings.get(), "warning")
        );
        if self.failures.get() > 0 { ExitCode::FAILURE } else { ExitCode::SUCCESS }
    }
}

/// What the checks that contact the cluster share.
struct Checker<'a> {
    report: &'a CheckReport,
    settings: &'a Settings,
    /// With the proxy's account, if it has one.
    signed: ConnectOptions,
    unsigned: ConnectOptions,
}

impl Checker<'_> {
    fn name_servers(&self, addresses: &[String]) -> NameServers {
        let settings = NameServerSettings::default();
        NameServers::new(addresses, settings, Metrics::new(), self.unsigned.clone())
    }
}

async fn connect(address: &str, options: &ConnectOptions) -> Result<Client, UpstreamError> {
    Client::connect(address, REQUEST_TIMEOUT, options).await
}

/// Sends a request without a body. It is signed if the connection has an account.
async fn ask(client: &Client, code: i32, ext: &[(&str, &str)]) -> Result<Command, UpstreamError> {
    let request = Command::request(code, ext, bytes::Bytes::new());
    client.request(client.sign(request, Some(Grant::for_operator())), RESPONSE_TIMEOUT.get()).await
}

/// Runs all checks. The exit code is 1 if any of them fails.
pub(crate) async fn check(settings: &Settings, sources: &Sources) -> anyhow::Result<ExitCode> {
    let report = &CheckReport::default();
    unused_settings::check_sources(report, sources);
    service_unit::check(report, sources);
    unused_settings::check_combinations(report, settings, sources);

    report.require("files", check_secret_files(settings));
    let loaded = report.with_logged_warnings("files", || App::load_credentials(settings));
    let tokens = report.require("tokens", loaded.tokens).flatten();
    let acl = report.require("accounts", loaded.acl).unwrap_or_default();
    check_own_secret(report, &acl);
    // Stop here instead of falling back to plaintext connections.
    let Some(tls) = report.require("certificates", loaded.tls) else { return Ok(report.finish()) };
    tls.expiry_warnings().for_each(|why| report.warn("certificates", why));

    if settings.proxy_protocol_from.has_every_address() {
        let risk = "any client can claim any address; list only the load balancers";
        report.warn("--proxy-protocol-from", risk);
    }

    let unsigned = ConnectOptions { tls: tls.upstream.clone(), account: None };
    let signed = ConnectOptions { account: acl.account.clone(), ..unsigned.clone() };
    let checker = &Checker { report, settings, signed, unsigned };
    let cluster = cluster::check_cluster(checker).await;
    report.add(&check_broker_flags(settings, &cluster.brokers.keys().cloned().collect()));
    journal::check_journal(checker, &cluster).await;
    retries::check_patterns(checker, &acl, &cluster.name_servers).await;

    let running = data_dir::check(checker, &cluster.name_servers).await;
    let own_process = running.as_ref().and_then(|proxy| proxy.stats.as_ref()?.process.clone());
    let network = PeerNetwork { tls: tls.peers.clone(), brokers: Arc::default() };
    network.brokers.on_poll(Some(&cluster.brokers));
    let token = running_proxy::own_token(settings);
    let peers = PeerCheck {
        settings,
        tokens: tokens.as_ref(),
        own_token: match &tokens {
            Some(tokens) => tokens.peer_token(),
            None => token.clone().filter(|_| settings.has_only_local_peers()),
        },
        verifier: &PeerVerifier::new(network, own_process.unwrap_or_default(), <_>::default()),
        samples: PEER_SAMPLES,
    };
    report.add(&peers.run().await);
    other_proxies::check(checker, &cluster, running.as_ref(), token.as_deref()).await;
    machine::check_ports(report, settings, cluster.brokers.len(), running.as_ref()).await;
    machine::check_advertised_address(report, settings, cluster.brokers.keys()).await;
    // The unit sets its own limit.
    if !sources.is_packaged() {
        machine::check_open_files(report);
    }
    machine::check_disk(report, settings);
    Ok(report.finish())
}

fn check_own_secret(report: &CheckReport, acl: &Acl) {
    let Some(account) = &acl.account else { return };
    let verdict = acl.authorize(&account.request(GET_BROKER_CONFIG), "", AccessRight::Connect);
    if let Some(Err(denial)) = verdict {
        report.warn(
            "--access-key",
            format!("the files in --acl-dir lack it, or have another secret than --secret-key-file ({denial})"),
        );
    }
}
