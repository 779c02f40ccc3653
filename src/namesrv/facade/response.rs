//! Builds the response to a name server request.
//!
//! Routes are rewritten to list the proxy's ports, and come from the cache during an outage. Writes
//! go to every name server. Broker-only requests are rejected. Everything else is relayed.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::timeout;

use super::acting_master::RoutePorts;
use super::replicas;
use crate::namesrv::endpoints::Endpoints;
use crate::namesrv::routes::LastRoutes;
use crate::remoting::code::request::{
    ADD_WRITE_PERM_OF_BROKER, DELETE_KV_CONFIG, DELETE_TOPIC_IN_NAMESRV, GET_BROKER_CLUSTER_INFO,
    GET_ROUTEINFO_BY_TOPIC, GET_SYSTEM_TOPIC_LIST_FROM_NS, PUT_KV_CONFIG, QUERY_DATA_VERSION,
    REGISTER_BROKER, UNREGISTER_BROKER, UPDATE_NAMESRV_CONFIG, WIPE_WRITE_PERM_OF_BROKER,
};
use crate::remoting::code::response::{
    REQUEST_CODE_NOT_SUPPORTED, SUCCESS, SYSTEM_ERROR, TOPIC_NOT_EXIST,
};
use crate::remoting::command::Command;
use crate::remoting::frame::Frame;
use crate::remoting::header::Header;
use crate::remoting::route::{Ours, broker_addresses, cluster_body, rewrite};
use crate::upstream::UpstreamError;
use crate::upstream::client::{Answer, Request};
use crate::upstream::cluster::{Cluster, replica_ids};
use crate::upstream::nameservers::NameServers;

/// During an outage, how long to wait for a name server before serving the cached route. An
/// unresponsive name server would use up the client's whole 3 s timeout.
const OUTAGE_WAIT: Duration = Duration::from_millis(500);
/// How long a route that contradicts the broker table waits for the table to be refreshed.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(250);
/// The `MQVersion` ordinal of 4.9.4. Name servers quote broker ids if both they and the client have
/// at least this version.
const STANDARD_JSON: i32 = 401;

pub(super) struct Answering {
    pub(super) nameservers: NameServers,
    pub(super) cluster: Cluster,
    pub(super) endpoints: Endpoints,
    pub(super) routes: LastRoutes,
}

#[derive(Default)]
pub(super) struct Answered {
    /// `None` for one-way requests, for response frames, and for requests that the name server does
    /// not respond to either.
    pub(super) frame: Option<Bytes>,
    /// Disconnect the client, because another proxy may be able to serve it.
    pub(super) elsewhere: bool,
}

impl From<Option<Bytes>> for Answered {
    fn from(frame: Option<Bytes>) -> Self {
        Self { frame, elsewhere: false }
    }
}

/// An error's code and remark.
type Refusal = (i32, String);

impl Answering {
    pub(super) async fn answer(&self, frame: Frame, header: Header) -> Answered {
        let asked =
            Command { serialize: frame.serialize(), header: header.clone(), body: Bytes::new() };
        if asked.is_response() {
            return Answered::default();
        }
        let code = header.code;
        let outcome = if matches!(code, REGISTER_BROKER | UNREGISTER_BROKER | QUERY_DATA_VERSION) {
            Err(refused(code))
        } else {
            let request = Request::Frame { frame, header };
            if asked.is_oneway() {
                if is_for_all(code) {
                    self.nameservers.notify_all(&request).await;
                } else if let Err(err) = self.nameservers.notify(request).await {
                    tracing::debug!(%err, code, "cannot relay a one-way request");
                }
                return Answered::default();
            }
            self.outcome(&asked, request).await
        };
        match outcome {
            Ok(answered) => answered,
            Err(_) if asked.is_oneway() => Answered::default(),
            Err((code, remark)) => {
                let frame = Some(asked.reply(code, Some(&remark)).encode());
                Answered { frame, elsewhere: code == SYSTEM_ERROR }
            }
        }
    }

    async fn outcome(&self, asked: &Command, request: Request) -> Result<Answered, Refusal> {
        let frame = match asked.header.code {
            code if is_for_all(code) => self.write(&request).await,
            GET_ROUTEINFO_BY_TOPIC | GET_BROKER_CLUSTER_INFO => {
                return self.route(asked, request).await;
            }
            GET_SYSTEM_TOPIC_LIST_FROM_NS => match self.nameservers.ask(request).await {
                Ok(answer) if answer.header.code == SUCCESS => self.rewritten(&answer).await,
                answer => self.as_it_came(answer),
            },
            _ => self.as_it_came(self.nameservers.ask(request).await),
        };
        Ok(frame?.into())
    }

    /// Serves a route or cluster info query from a name server, or else from the cache.
    async fn route(&self, asked: &Command, request: Request) -> Result<Answered, Refusal> {
        let mut asking = pin!(self.nameservers.ask(request));
        let known_down = self.routes.is_outage() && !*self.cluster.answered().borrow();
        let answer = if known_down {
            match timeout(OUTAGE_WAIT, &mut asking).await {
                Ok(answer) => answer,
                Err(_) => match self.last_known(asked).await? {
                    Some(last) => return Ok(Some(last).into()),
                    None => asking.await,
                },
            }
        } else {
            asking.await
        };
        match answer {
            Ok(answer) if self.is_blank(asked, &answer) => match self.last_known(asked).await? {
                Some(last) => Ok(Some(last).into()),
                None => Ok(Answered { frame: relayed(&answer)?, elsewhere: true }),
            },
            Ok(answer) => {
                self.routes.answered();
                self.note(asked, &answer);
                if answer.header.code != SUCCESS {
                    return Ok(relayed(&answer)?.into());
                }
                self.prepare(&answer).await?;
                Ok(self.rewritten(&answer).await?.into())
            }
            Err(err) => match self.last_known(asked).await? {
                Some(last) => Ok(Some(last).into()),
                None => Err(self.unanswered(&err)),
            },
        }
    }

    /// Whether the response comes from a name server that has just restarted, so that no broker has
    /// registered with it yet.
    fn is_blank(&self, asked: &Command, answer: &Answer) -> bool {
        match (asked.header.code, answer.header.code) {
            (GET_BROKER_CLUSTER_INFO, SUCCESS) => {
                broker_addresses(&answer.frame.body()).is_ok_and(|brokers| brokers.is_empty())
            }
            (GET_ROUTEINFO_BY_TOPIC, TOPIC_NOT_EXIST) => self.cluster.is_blank(),
            _ => false,
        }
    }

    fn note(&self, asked: &Command, answer: &Answer) {
        let Some(topic) = topic(asked) else { return };
        match answer.header.code {
            // An invalid body is reported to the client later, when rewriting fails.
            SUCCESS => drop(self.routes.learn(topic, &answer.frame.body(), is_standard(asked))),
            TOPIC_NOT_EXIST => self.routes.unknown(topic),
            _ => {}
        }
    }

    /// Builds a response from the route cache or the broker table, if they have the data.
    async fn last_known(&self, asked: &Command) -> Result<Option<Bytes>, Refusal> {
        let body = if asked.header.code == GET_BROKER_CLUSTER_INFO {
            let brokers = self.cluster.watch().borrow().clone();
            (!brokers.is_empty()).then(|| cluster_body(&brokers).into())
        } else {
            topic(asked).and_then(|topic| self.routes.last(topic, is_standard(asked)))
        };
        let Some(body) = body else { return Ok(None) };
        // The broker table is newer than a cached route, so it is not updated here.
        let brokers = broker_addresses(&body).map_err(unreadable)?;
        let table = self.cluster.watch().borrow().clone();
        let current = brokers.keys().flat_map(|broker| table.range(replica_ids(broker)));
        let current: BTreeSet<_> = current.map(|(replica, _)| replica).collect();
        let needed: BTreeSet<_> = brokers.keys().chain(current.iter().copied()).collect();
        let ensured = self.endpoints.ensure(needed).await;
        ensured.map_err(|err| (SYSTEM_ERROR, ours(&err.to_string())))?;
        let ports =
            current.into_iter().filter_map(|id| Some((id.clone(), self.endpoints.by_id(id)?)));
        let body = rewrite(&body, &self.endpoints).map_err(unreadable)?;
        let mut answer = asked.reply(SUCCESS, None);
        answer.body = replicas::replace(&body, &ports.collect()).map_err(unreadable)?.into();
        self.routes.served();
        Ok(Some(answer.encode()))
    }

    fn as_it_came(&self, answer: Result<Answer, UpstreamError>) -> Result<Option<Bytes>, Refusal> {
        match answer {
            Ok(answer) => relayed(&answer),
            // A name server does not respond to unknown codes, so neither does the proxy.
            Err(UpstreamError::Timeout { .. }) => Ok(None),
            Err(err) => Err(self.unanswered(&err)),
        }
    }

    /// Adds a route's brokers to the broker table, and ensures that each has its ports.
    async fn prepare(&self, answer: &Answer) -> Result<(), Refusal> {
        let brokers = broker_addresses(&answer.frame.body()).map_err(unreadable)?;
        if self.cluster.add_unless_conflicting(&brokers) {
            // The route is valid either way, since its ports follow the table.
            drop(timeout(REFRESH_TIMEOUT, self.cluster.refresh()).await);
        }
        let ensured = self.endpoints.ensure(brokers.keys()).await;
        ensured.map_err(|err| (SYSTEM_ERROR, ours(&err.to_string())))
    }

    async fn rewritten(&self, answer: &Answer) -> Result<Option<Bytes>, Refusal> {
        let body = answer.frame.body();
        if body.is_empty() {
            return relayed(answer);
        }
        let ports = RoutePorts::new(&self.endpoints, &body, &self.cluster.watch().borrow());
        let body = match rewrite(&body, &ports) {
            Ok(body) => body,
            Err(_) => {
                // The body may list an address without a broker name. Refresh the table to resolve
                // it.
                self.cluster.refresh().await;
                let brokers = self.cluster.watch().borrow().clone();
                let ensured = self.endpoints.ensure(brokers.keys()).await;
                ensured.map_err(|err| (SYSTEM_ERROR, ours(&err.to_string())))?;
                rewrite(&body, &ports).map_err(unreadable)?
            }
        };
        fitting(answer.to_bytes(Some(&body)))
    }

    /// Sends a write to every name server. Succeeds only if all of them do; otherwise returns the
    /// first failure with that server's address.
    async fn write(&self, request: &Request) -> Result<Option<Bytes>, Refusal> {
        let mut first = None;
        for (address, outcome) in self.nameservers.ask_all(request).await {
            match outcome {
                Ok(answer) if answer.header.code == SUCCESS => {
                    first.get_or_insert(answer);
                }
                Ok(answer) => {
                    let remark = answer.header.remark.unwrap_or_default();
                    let remark = String::from_utf8_lossy(&remark);
                    let remark =
                        ours(&format!("name server {address} rejected the request: {remark}"));
                    return Err((answer.header.code, remark));
                }
                Err(err) => {
                    let remark = ours(&format!("name server {address} failed: {err}"));
                    return Err((SYSTEM_ERROR, remark));
                }
            }
        }
        match first {
            Some(answer) => relayed(&answer),
            None => Err((SYSTEM_ERROR, ours("no name server is available"))),
        }
    }

    fn unanswered(&self, err: &UpstreamError) -> Refusal {
        let all = self.nameservers.describe();
        (SYSTEM_ERROR, ours(&format!("no name server responded: {err}; tried: {all}")))
    }
}

/// Whether clients send this write to all of their name servers.
fn is_for_all(code: i32) -> bool {
    matches!(
        code,
        PUT_KV_CONFIG
            | DELETE_KV_CONFIG
            | WIPE_WRITE_PERM_OF_BROKER
            | DELETE_TOPIC_IN_NAMESRV
            | UPDATE_NAMESRV_CONFIG
            | ADD_WRITE_PERM_OF_BROKER
    )
}

/// The topic of a route query.
fn topic(asked: &Command) -> Option<&str> {
    if asked.header.code != GET_ROUTEINFO_BY_TOPIC {
        return None;
    }
    asked.header.ext.get("topic").and_then(|topic| std::str::from_utf8(topic).ok())
}

/// Whether the client expects standard JSON, with quoted broker ids.
fn is_standard(asked: &Command) -> bool {
    let flag = asked.header.ext.get("acceptStandardJsonOnly");
    asked.header.version >= STANDARD_JSON
        || flag.is_some_and(|flag| flag.eq_ignore_ascii_case(b"true"))
}

fn relayed(answer: &Answer) -> Result<Option<Bytes>, Refusal> {
    fitting(answer.to_bytes(None))
}

fn fitting(bytes: Option<Bytes>) -> Result<Option<Bytes>, Refusal> {
    let too_large = || (SYSTEM_ERROR, ours("the response exceeds the maximum frame size"));
    bytes.ok_or_else(too_large).map(Some)
}

fn refused(code: i32) -> Refusal {
    let remark = format!(
        "request code {code} is only for brokers; set the broker's namesrvAddr to the real name \
         servers"
    );
    (REQUEST_CODE_NOT_SUPPORTED, ours(&remark))
}

fn unreadable(err: impl std::fmt::Display) -> Refusal {
    (SYSTEM_ERROR, ours(&format!("cannot rewrite the route: {err}")))
}

/// Prefixes a remark to show that it comes from the proxy.
fn ours(remark: &str) -> String {
    format!("rocketmq-timer-proxy: {remark}")
}
