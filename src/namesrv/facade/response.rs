//! Builds the response to a name server request.
//!
//! Routes are rewritten to list the proxy's ports, and come from the cache during an outage. Writes
//! go to every name server. Broker-only requests are rejected. Everything else is relayed.
//! Name servers authenticate nobody, so the external port serves only routes.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::timeout;

use super::client_routing::{AdvertisedPorts, ClientRouting};
use super::{Parts, acting_master};
use crate::remoting::code::request::{
    ADD_WRITE_PERM_OF_BROKER, DELETE_KV_CONFIG, DELETE_TOPIC_IN_NAMESRV, GET_BROKER_CLUSTER_INFO,
    GET_ROUTEINFO_BY_TOPIC, GET_SYSTEM_TOPIC_LIST_FROM_NS, PUT_KV_CONFIG, QUERY_DATA_VERSION,
    REGISTER_BROKER, UNREGISTER_BROKER, UPDATE_NAMESRV_CONFIG, WIPE_WRITE_PERM_OF_BROKER,
};
use crate::remoting::code::response::{
    NO_PERMISSION, REQUEST_CODE_NOT_SUPPORTED, SUCCESS, SYSTEM_ERROR, TOPIC_NOT_EXIST,
};
use crate::remoting::command::Command;
use crate::remoting::frame::Frame;
use crate::remoting::header::Header;
use crate::remoting::route::{
    AddressMapper, QueueData, broker_addresses, cluster_body, queues, rewrite, with_replicas,
};
use crate::upstream::UpstreamError;
use crate::upstream::client::{Request, UpstreamResponse};
use crate::upstream::cluster::replica_ids;
use crate::util::slowdown::RequestTimeout;

/// During an outage, how long to wait for a name server before serving the cached route. An
/// unresponsive name server would use up the client's whole 3 s timeout.
const OUTAGE_WAIT: Duration = Duration::from_millis(500);
/// How long a route that contradicts the broker table waits for the table to be refreshed.
const REFRESH_TIMEOUT: RequestTimeout = RequestTimeout::from_millis(250);
/// The `MQVersion` ordinal of 4.9.4. Name servers quote broker ids if both they and the client have
/// at least this version.
const STANDARD_JSON_VERSION: i32 = 401;

pub(super) struct Responder {
    pub(super) parts: Parts,
    pub(super) routing: watch::Receiver<ClientRouting>,
}

#[derive(Default)]
pub(super) struct FacadeResponse {
    /// Empty for one-way requests, for response frames, and for requests that the name server does
    /// not respond to either.
    pub(super) frame: Bytes,
    /// Disconnect the client, because another proxy may be able to serve it.
    pub(super) should_disconnect: bool,
}

/// An error's code and remark.
type ErrorReply = (i32, String);
type Reply = Result<FacadeResponse, ErrorReply>;

impl From<Bytes> for FacadeResponse {
    fn from(frame: Bytes) -> Self {
        Self { frame, should_disconnect: false }
    }
}

impl Responder {
    pub(super) async fn respond(&self, frame: Frame, header: Header) -> FacadeResponse {
        let command =
            Command { serialize: frame.serialize(), header: header.clone(), body: Bytes::new() };
        if command.is_response() {
            return FacadeResponse::default();
        }
        let code = header.code;
        let outcome = if matches!(code, REGISTER_BROKER | UNREGISTER_BROKER | QUERY_DATA_VERSION) {
            Err(broker_only_error(code))
        } else if self.routing.borrow().external.is_some() && !is_for_clients(code) {
            Err(internal_only_error(code))
        } else {
            let request = Request::Frame { frame, header };
            if command.is_oneway() {
                if is_broadcast(code) {
                    self.parts.nameservers.notify_all(&request).await;
                } else if let Err(err) = self.parts.nameservers.notify(request).await {
                    tracing::debug!(%err, code, "cannot relay a one-way request");
                }
                return FacadeResponse::default();
            }
            self.handle(&command, request).await
        };
        match outcome {
            Ok(response) => response,
            Err(_) if command.is_oneway() => FacadeResponse::default(),
            Err((code, remark)) => {
                let frame = command.reply(code, Some(&remark)).encode();
                FacadeResponse { frame, should_disconnect: code == SYSTEM_ERROR }
            }
        }
    }

    async fn handle(&self, command: &Command, request: Request) -> Reply {
        match command.header.code {
            code if is_broadcast(code) => self.write_to_all(&request).await,
            GET_ROUTEINFO_BY_TOPIC | GET_BROKER_CLUSTER_INFO => {
                self.query_route(command, request).await
            }
            GET_SYSTEM_TOPIC_LIST_FROM_NS => match self.parts.nameservers.ask(request).await {
                Ok(response) if response.header.code == SUCCESS => {
                    self.rewrite_response(command, &response).await
                }
                response => self.relay_result(response),
            },
            _ => self.relay_result(self.parts.nameservers.ask(request).await),
        }
    }

    /// Serves a route or cluster info query from a name server, or else from the cache.
    async fn query_route(&self, command: &Command, request: Request) -> Reply {
        let mut pending = pin!(self.parts.nameservers.ask(request));
        let known_down = self.parts.routes.is_outage() && !*self.parts.cluster.answered().borrow();
        let response = if known_down {
            match timeout(OUTAGE_WAIT, &mut pending).await {
                Ok(response) => response,
                Err(_) => match self.cached_response(command).await? {
                    Some(cached) => return Ok(cached),
                    None => pending.await,
                },
            }
        } else {
            pending.await
        };
        match response {
            Ok(response) if self.is_from_empty_server(command, &response) => {
                match self.cached_response(command).await? {
                    Some(cached) => Ok(cached),
                    None => Ok(FacadeResponse { should_disconnect: true, ..relay(&response)? }),
                }
            }
            Ok(response) => {
                self.parts.routes.answered();
                self.update_cache(command, &response);
                if response.header.code != SUCCESS {
                    return relay(&response);
                }
                self.register_brokers(&response).await?;
                self.rewrite_response(command, &response).await
            }
            Err(err) => {
                self.cached_response(command).await?.ok_or_else(|| self.no_response_error(&err))
            }
        }
    }

    /// Whether the response comes from a name server that has just restarted, so that no broker has
    /// registered with it yet.
    fn is_from_empty_server(&self, command: &Command, response: &UpstreamResponse) -> bool {
        match (command.header.code, response.header.code) {
            (GET_BROKER_CLUSTER_INFO, SUCCESS) => {
                broker_addresses(&response.frame.body()).is_ok_and(|brokers| brokers.is_empty())
            }
            (GET_ROUTEINFO_BY_TOPIC, TOPIC_NOT_EXIST) => self.parts.cluster.is_blank(),
            _ => false,
        }
    }

    fn update_cache(&self, command: &Command, response: &UpstreamResponse) {
        let Some(topic) = topic(command) else { return };
        let is_standard = expects_standard_json(command);
        match response.header.code {
            // An invalid body is reported to the client later, when rewriting fails.
            SUCCESS => drop(self.parts.routes.learn(topic, &response.frame.body(), is_standard)),
            TOPIC_NOT_EXIST => self.parts.routes.unknown(topic),
            _ => {}
        }
    }

    /// Builds a response from the route cache or the broker table, if they have the data.
    async fn cached_response(
        &self,
        command: &Command,
    ) -> Result<Option<FacadeResponse>, ErrorReply> {
        let body = if command.header.code == GET_BROKER_CLUSTER_INFO {
            let brokers = self.parts.cluster.watch().borrow().clone();
            if brokers.is_empty() { None } else { Some(cluster_body(&brokers).into()) }
        } else {
            topic(command)
                .and_then(|topic| self.parts.routes.last(topic, expects_standard_json(command)))
        };
        let Some(body) = body else { return Ok(None) };
        if queues(&body).is_ok_and(|queues| queues.iter().any(QueueData::is_template)) {
            // A producer asks for the template topic after any failed query. It would then create
            // its topic on every broker, although the topic may exist on some.
            let remark =
                proxy_remark("the name servers are unavailable, so no topic can be created");
            return Ok(Some(command.reply(SYSTEM_ERROR, Some(&remark)).encode().into()));
        }
        // The broker table is newer than a cached route, so it is not updated here.
        let brokers = broker_addresses(&body).map_err(rewrite_error)?;
        let table = self.parts.cluster.watch().borrow().clone();
        let current = brokers.keys().flat_map(|broker| table.range(replica_ids(broker)));
        let current: BTreeSet<_> = current.map(|(replica, _)| replica).collect();
        let needed: BTreeSet<_> = brokers.keys().chain(current.iter().copied()).collect();
        self.parts.endpoints.ensure(needed).await.map_err(system_error)?;
        let advertised = self.ports(command);
        let ports = current.into_iter().filter_map(|id| Some((id.clone(), advertised.by_id(id)?)));
        let body = rewrite(&body, &advertised).map_err(rewrite_error)?;
        let mut response = command.reply(SUCCESS, None);
        // A route cached during an election has no master, and lists the new leader under a
        // follower id whose port is closed.
        response.body = with_replicas(&body, &ports.collect()).map_err(rewrite_error)?.into();
        self.parts.routes.served();
        Ok(Some(response.encode().into()))
    }

    fn relay_result(&self, response: Result<UpstreamResponse, UpstreamError>) -> Reply {
        match response {
            Ok(response) => relay(&response),
            // A name server does not respond to unknown codes, so neither does the proxy.
            Err(UpstreamError::Timeout { .. }) => Ok(FacadeResponse::default()),
            Err(err) => Err(self.no_response_error(&err)),
        }
    }

    /// Adds a route's brokers to the broker table, and ensures that each has its ports.
    async fn register_brokers(&self, response: &UpstreamResponse) -> Result<(), ErrorReply> {
        let brokers = broker_addresses(&response.frame.body()).map_err(rewrite_error)?;
        if self.parts.cluster.add_unless_conflicting(&brokers) {
            // The route is valid either way, since its ports follow the table.
            drop(timeout(REFRESH_TIMEOUT.get(), self.parts.cluster.refresh()).await);
        }
        self.parts.endpoints.ensure(brokers.keys()).await.map_err(system_error)
    }

    async fn rewrite_response(&self, command: &Command, response: &UpstreamResponse) -> Reply {
        let body = response.frame.body();
        if body.is_empty() {
            return relay(response);
        }
        let acting_masters = acting_master::find(&body, &self.parts.cluster.watch().borrow());
        let ports = AdvertisedPorts { acting_masters, ..self.ports(command) };
        let body = match rewrite(&body, &ports) {
            Ok(body) => body,
            Err(_) => {
                // The body may list an address without a broker name. Refresh the table to resolve
                // it.
                self.parts.cluster.refresh().await;
                let brokers = self.parts.cluster.watch().borrow().clone();
                self.parts.endpoints.ensure(brokers.keys()).await.map_err(system_error)?;
                rewrite(&body, &ports).map_err(rewrite_error)?
            }
        };
        check_size(response.to_bytes(Some(&body)))
    }

    /// Sends a write to every name server. Succeeds only if all of them do; otherwise returns the
    /// first failure with that server's address.
    async fn write_to_all(&self, request: &Request) -> Reply {
        let mut first = None;
        for (address, outcome) in self.parts.nameservers.ask_all(request).await {
            match outcome {
                Ok(response) if response.header.code == SUCCESS => {
                    first.get_or_insert(response);
                }
                Ok(response) => {
                    let remark = response.header.remark.unwrap_or_default();
                    let remark = String::from_utf8_lossy(&remark);
                    let remark = proxy_remark(&format!(
                        "name server {address} rejected the request: {remark}"
                    ));
                    return Err((response.header.code, remark));
                }
                Err(err) => {
                    return Err(system_error(format!("name server {address} failed: {err}")));
                }
            }
        }
        match first {
            Some(response) => relay(&response),
            None => Err(system_error("no name server is available")),
        }
    }

    fn ports(&self, command: &Command) -> AdvertisedPorts<'_> {
        AdvertisedPorts {
            endpoints: &self.parts.endpoints,
            routing: &self.routing,
            acting_masters: BTreeMap::new(),
            client: command.header.name_server_use(),
        }
    }

    fn no_response_error(&self, err: &UpstreamError) -> ErrorReply {
        let all = self.parts.nameservers.describe();
        system_error(format!("no name server responded: {err}; tried: {all}"))
    }
}

/// Whether producers and consumers need this request.
fn is_for_clients(code: i32) -> bool {
    matches!(code, GET_ROUTEINFO_BY_TOPIC | GET_BROKER_CLUSTER_INFO)
}

/// Whether clients send this write to all of their name servers.
fn is_broadcast(code: i32) -> bool {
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
fn topic(command: &Command) -> Option<&str> {
    if command.header.code != GET_ROUTEINFO_BY_TOPIC {
        return None;
    }
    command.header.ext.get("topic").and_then(|topic| std::str::from_utf8(topic).ok())
}

/// Whether the client expects standard JSON, with quoted broker ids.
fn expects_standard_json(command: &Command) -> bool {
    let flag = command.header.ext.get("acceptStandardJsonOnly");
    command.header.version >= STANDARD_JSON_VERSION
        || flag.is_some_and(|flag| flag.eq_ignore_ascii_case(b"true"))
}

fn relay(response: &UpstreamResponse) -> Reply {
    check_size(response.to_bytes(None))
}

fn check_size(bytes: Option<Bytes>) -> Reply {
    let too_large = || system_error("the response exceeds the maximum frame size");
    bytes.ok_or_else(too_large).map(FacadeResponse::from)
}

fn broker_only_error(code: i32) -> ErrorReply {
    let remark = format!(
        "request code {code} is only for brokers; set the broker's namesrvAddr to the real name \
         servers"
    );
    (REQUEST_CODE_NOT_SUPPORTED, proxy_remark(&remark))
}

fn internal_only_error(code: i32) -> ErrorReply {
    let remark = format!(
        "the port of --external-listen serves only routes, not request code {code}; give admin \
         tools the port of --listen, or a real name server"
    );
    (NO_PERMISSION, proxy_remark(&remark))
}

fn system_error(cause: impl std::fmt::Display) -> ErrorReply {
    (SYSTEM_ERROR, proxy_remark(&cause.to_string()))
}

fn rewrite_error(err: impl std::fmt::Display) -> ErrorReply {
    system_error(format!("cannot rewrite the route: {err}"))
}

/// Prefixes a remark to show that it comes from the proxy.
fn proxy_remark(remark: &str) -> String {
    format!("rocketmq-timer-proxy: {remark}")
}
