//! Checks that this proxy and its peers can reach each other, and that their settings agree.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::future::join_all;
use hyper::StatusCode;

use super::findings::Verdict::{self, Failed, Note, Passed, Warning};
use super::findings::{Finding, REQUEST_TIMEOUT};
use super::proxy_stats::ProxyStats;
use crate::admin::tokens::{Permission, Token, Tokens, parse_topics};
use crate::api::access::Access;
use crate::api::client::{AdminClient, ClientError, ConnectionPool, Request, WrongServer};
use crate::api::{header, path};
use crate::config::Settings;
use crate::config::tls::ClientTls;
use crate::net::dns;
use crate::net::local_address::{is_local, reaches_directly};
use crate::peers::{LOAD_BALANCED_PROBLEM, PeerVerifier};

const SAME_TOKENS: &str = "give all proxies the same --admin-token-file";

pub(crate) struct PeerCheck<'a> {
    pub(crate) settings: &'a Settings,
    pub(crate) tokens: Option<&'a Tokens>,
    /// The token of this proxy's own requests.
    pub(crate) own_token: Option<String>,
    /// Has the process that runs with these settings, if there is one.
    pub(crate) verifier: &'a Arc<PeerVerifier>,
    /// How many connections are opened to each address, to find a load balancer.
    pub(crate) samples: usize,
}

/// Who responds at an address.
enum Responder {
    Unknown,
    /// This proxy, through NAT or a load balancer.
    Own,
    /// A peer, with its journal's name. The name is empty if the peer has no journal.
    Peer(String),
}

impl PeerCheck<'_> {
    pub(crate) async fn run(&self) -> Vec<Finding> {
        let mut findings = Vec::new();
        if self.settings.peers.is_empty() {
            return findings;
        }
        if self.tokens.is_some_and(|tokens| tokens.peer_token().is_none()) {
            let problem = "peers need a token; add a line NAME full TOKEN";
            findings.push(Finding::new(Failed, "--admin-token-file", problem));
        }
        let mut is_complete = true;
        let mut own_addresses = Vec::new();
        let mut journals = Vec::new();
        for entry in &self.settings.peers {
            let addresses = dns::resolve(entry, dns::REFRESH_WAIT).await.unwrap_or_else(|err| {
                let problem = format!("cannot resolve the name: {err:#}");
                findings.push(Finding::new(Note, &format!("peer {entry}"), problem));
                is_complete = false;
                Vec::new()
            });
            let admin = self.settings.admin;
            for address in addresses.into_iter().filter(|it| !reaches_directly(*it, admin)) {
                let client = self.verifier.client(address, entry);
                match self.check_address(&mut findings, &client).await {
                    Responder::Unknown => is_complete = false,
                    Responder::Own => own_addresses.push(address),
                    Responder::Peer(journal) => journals.push(journal),
                }
            }
        }
        if is_complete {
            self.check_group(&mut findings, &own_addresses, &journals);
        }
        findings
    }

    fn check_group(
        &self,
        findings: &mut Vec<Finding>,
        own_addresses: &[SocketAddr],
        journals: &[String],
    ) {
        match own_addresses.first() {
            _ if !journals.is_empty() => {}
            // Only a note: NAT is harmless, and a running proxy reports a load balancer itself.
            Some(address) => {
                let problem = "it leads back to this proxy, through NAT or a load balancer; if \
                               other proxies share it, list each one's own address in --peers";
                findings.push(Finding::of_peer(Note, *address, problem));
            }
            None => findings.push(Finding::new(
                Note,
                "--peers",
                "has no effect while it lists only this proxy",
            )),
        }
        let journal = &self.settings.journal;
        let has_standby = journal.standbys.iter().any(|name| journals.contains(name));
        if !journal.standbys.is_empty() && !journal.stands_by_for_all() && !has_standby {
            findings.push(Finding::new(Warning, "--standbys", "no peer has one of these names"));
        }
        let others = journal.standby_for.iter().filter(|name| **name != journal.name);
        for name in others.filter(|name| !journals.contains(name)) {
            findings.push(Finding::new(
                Note,
                "--standby-for",
                format!("no peer has a journal named {name}"),
            ));
        }
    }

    async fn check_address(&self, findings: &mut Vec<Finding>, client: &AdminClient) -> Responder {
        let address = client.address;
        let add =
            &mut |verdict, detail: &str| findings.push(Finding::of_peer(verdict, address, detail));
        let admin = self.settings.admin;
        let is_remote = !address.ip().is_loopback() && !is_local(address.ip());
        if admin.ip().is_loopback() && is_remote {
            let problem = format!(
                "it cannot reach this proxy, because --admin {admin} is a loopback address; use \
                 --group, or set --admin 0.0.0.0:{} and --admin-token-file",
                admin.port()
            );
            add(Failed, &problem);
            return Responder::Unknown;
        }
        let stats = match ProxyStats::fetch(client, self.own_token.as_deref()).await {
            Ok(stats) => stats,
            Err(err) => {
                let (verdict, problem) = describe_failure(&err);
                add(verdict, &problem);
                return Responder::Unknown;
            }
        };
        if self.count_processes(client).await > 1 {
            add(Failed, LOAD_BALANCED_PROBLEM);
            return Responder::Unknown;
        }
        if stats.process.as_ref() == Some(&self.verifier.own_process) {
            return Responder::Own;
        }
        self.check_tokens(add, client).await;
        if stats.config.is_empty() {
            return Responder::Unknown;
        }
        Responder::Peer(self.check_flags(add, &stats))
    }

    async fn count_processes(&self, client: &AdminClient) -> usize {
        let request = Request::get(path::LIVE);
        let responses = join_all((0..self.samples).map(|_| client.send(&request, REQUEST_TIMEOUT)));
        let responses = responses.await.into_iter().flatten();
        responses.filter_map(|it| it.header(header::PROCESS)).collect::<BTreeSet<_>>().len()
    }

    /// Returns the name of the peer's journal.
    fn check_flags(&self, add: &mut impl FnMut(Verdict, &str), stats: &ProxyStats) -> String {
        let Settings { journal, tls, listen, broker_map, retry_delays, max_pending, .. } =
            self.settings;
        if stats.flag("peers").is_empty() {
            add(Warning, "it has no --peers, so its cancels miss this proxy's messages");
        } else if tls.admin == ClientTls::Required && stats.flag("admin-ca").is_empty() {
            add(Failed, "it needs --admin-ca, because this proxy has --admin-tls required");
        } else if tls.admin == ClientTls::Off && !stats.flag("admin-ca").is_empty() {
            add(Failed, "it has --admin-ca and uses HTTPS, so this proxy needs --admin-tls");
        }
        let shares_address = stats.flag("advertise") == self.settings.advertise
            && listen.port() != 0
            && stats.flag("listen").ends_with(&format!(":{}", listen.port()));
        if shares_address && stats.flag("broker-map") != broker_map.to_string() {
            add(Warning, "it has the same --advertise, so it needs the same --broker-map");
        }
        if let Some(external) = &self.settings.external
            && stats.flag("external-advertise") == external.address.host
            && stats.flag("external-broker-ports") == external.broker_ports.to_string()
            && (broker_map.entries().count() == 0
                || stats.flag("broker-map") != broker_map.to_string())
        {
            let problem = "it has the same external address and ports; give it its own, or behind \
                           a load balancer, give both the same --broker-map for all brokers";
            add(Warning, problem);
        }
        let own =
            [("retry-delays", retry_delays.to_string()), ("max-pending", max_pending.to_string())];
        for (flag, value) in own {
            if stats.flag(flag) != value {
                add(Note, &format!("its --{flag} differs; give all proxies the same"));
            }
        }
        let name = if stats.flag("journal") == "true" { stats.flag("name") } else { "" };
        if journal.is_enabled && name == journal.name {
            add(Failed, &format!("it has --name {name} too; each proxy needs its own"));
        }
        name.to_owned()
    }

    /// A request is forwarded with its caller's token, so the peer must know every token.
    async fn check_tokens(&self, add: &mut impl FnMut(Verdict, &str), client: &AdminClient) {
        let pool = ConnectionPool::default();
        let problem = match permission_at(&pool, client, self.own_token.as_deref()).await {
            Ok(Ok(Permission::Full)) => None,
            Ok(Ok(Permission::Read)) => Some("this proxy's token is read-only there".to_owned()),
            Ok(Ok(Permission::Application(_))) => {
                Some("this proxy's token is an app token there".to_owned())
            }
            Ok(Ok(Permission::Team(_))) => {
                Some("this proxy's token is a team token there".to_owned())
            }
            Ok(Err(rejection)) => Some(format!("it rejects this proxy ({rejection})")),
            Err(err) => return add(Note, &format!("access is not checked: {err}")),
        };
        if let Some(problem) = problem {
            return add(Failed, &format!("{problem}; {SAME_TOKENS}"));
        }
        add(Passed, "reachable, and accepts this proxy's requests");
        let Some(tokens) = self.tokens.map(Tokens::all) else { return };
        for Token { name, permission, secret } in tokens.iter() {
            let Ok(granted) = permission_at(&pool, client, Some(secret)).await else { return };
            if !granted.is_ok_and(|granted| granted.includes(permission)) {
                // Others depend on their tokens, but an operator can use another one.
                let is_operator = matches!(permission, Permission::Read | Permission::Full);
                let verdict = if is_operator { Warning } else { Failed };
                let problem = format!(
                    "it lacks the token {name}, or gives it fewer permissions; {SAME_TOKENS}"
                );
                add(verdict, &problem);
            }
        }
    }
}

fn describe_failure(err: &anyhow::Error) -> (Verdict, String) {
    match err.downcast_ref().and_then(ClientError::wrong_server) {
        Some(server @ WrongServer::UnknownCluster) => (Note, server.to_string()),
        Some(server @ WrongServer::Outdated { .. }) => (Failed, server.to_string()),
        Some(server) => (Failed, format!("{server}; it gets no request, so correct --peers")),
        // One proxy has to start first.
        None => {
            let remedy = "start it, or check its --admin and --admin-tls, and the firewall";
            (Note, format!("unreachable ({err:#}); {remedy}"))
        }
    }
}

/// What a peer allows with this token, or why it rejects it.
async fn permission_at(
    pool: &ConnectionPool,
    client: &AdminClient,
    token: Option<&str>,
) -> anyhow::Result<Result<Permission, String>> {
    let request = Request::get(path::ACCESS).token(token);
    match pool.send(client, &request, REQUEST_TIMEOUT).await?.json::<Access>() {
        Ok(access) if access.read_only => Ok(Ok(Permission::Read)),
        Ok(access) if access.topics.is_empty() => Ok(Ok(Permission::Full)),
        Ok(access) => {
            let role = if access.team { Permission::Team } else { Permission::Application };
            Ok(parse_topics(&access.topics.join(",")).map(role))
        }
        Err(problem)
            if matches!(problem.status(), StatusCode::UNAUTHORIZED | StatusCode::FORBIDDEN) =>
        {
            Ok(Err(problem.detail))
        }
        Err(problem) => anyhow::bail!(problem.detail),
    }
}
