//! Parses requests strictly: a misspelled or empty filter must never mean "all".

use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use axum::Json;
use axum::extract::FromRequestParts;
use axum::http::Uri;
use axum::http::request::Parts;
use serde::de::DeserializeOwned;

use super::actor::{actor_of, is_from_verified_peer};
use super::{AdminServices, Reply};
use crate::admin::auth::{Callers, NoTokenFile, Principal, RoutePolicy, token_for_peers};
use crate::admin::tokens::Permission;
use crate::api::client::Request;
use crate::api::messages::parse_cursor;
use crate::api::problem::Problem;
use crate::api::release::OLDEST_SUPPORTED;
use crate::api::selection::SelectionQuery;
use crate::api::{Merge, NoQuery, header};
use crate::clock::EpochMs;
use crate::config::times::parse_time;
use crate::config::topic_scope::TopicScope;
use crate::domain::actor::Actor;
use crate::net::fence::FenceToken;
use crate::peers::{Extent, FanOut, Responses, SHORT_TIMEOUT};
use crate::store::{Lsn, Place, RequestId};
use crate::util::deadline::Deadline;
use crate::util::text_file;

/// An incoming request, with the context needed to forward it to the peers. Extracting it fails if
/// the request has a query and its route declares none, or if it names a topic outside its scope.
#[derive(Clone)]
pub(crate) struct ApiCall {
    is_forwarded: bool,
    /// Empty on a public route.
    pub(super) principal: Arc<str>,
    /// Whom to record for the changes that the request makes.
    pub(super) actor: Actor,
    is_verified_peer: bool,
    /// The id that the coordinating proxy has sent.
    forwarded_id: Option<RequestId>,
    pub(super) token: Option<String>,
    pub(super) fence: Option<FenceToken>,
    /// The topics of the caller's token.
    pub(super) scope: TopicScope,
    pub(super) is_application: bool,
    pub(super) peers: FanOut,
    /// The request to forward. Handlers add the body.
    pub(super) request: Request,
    uri: Uri,
}

impl FromRequestParts<Arc<AdminServices>> for ApiCall {
    type Rejection = Problem;

    async fn from_request_parts(
        parts: &mut Parts,
        api: &Arc<AdminServices>,
    ) -> Result<Self, Problem> {
        let route = parts.extensions.get::<RoutePolicy>().copied();
        if route.is_some_and(|it| !it.has_query) {
            parse_query::<NoQuery>(parts.uri.query().unwrap_or_default())?;
        }
        let is_forwarded = match parts.headers.get(header::PEER) {
            None => false,
            Some(version) if version == header::PEER_VERSION => true,
            Some(_) => return Err(outdated_caller()),
        };
        // A peer may require the generated token before this proxy does.
        let own_token =
            || parts.extensions.get::<NoTokenFile>().and_then(|_| api.peers.own_token());
        let token = token_for_peers(parts).or_else(own_token);
        let permission = parts.extensions.get::<Permission>();
        let scope = permission.map_or_else(TopicScope::none, Permission::scope);
        let is_application = matches!(permission, Some(Permission::Application(_)));
        if let Some(route) = route.filter(|_| scope.is_limited()) {
            check_topic_parameter(&parts.uri, route.callers, &scope)?;
        }
        let timeout = route.map_or(SHORT_TIMEOUT, |it| it.peer_timeout).get();
        let is_verified_peer = is_from_verified_peer(parts, &api.peers);
        let actor = actor_of(parts, is_verified_peer);
        let peers = FanOut::new(&api.peers, token.clone(), timeout).on_behalf_of(actor.clone());
        let peers = peers.until(parts.extensions.get().copied().unwrap_or(Deadline::NONE));
        let peers = if is_forwarded { peers.local_only() } else { peers };
        let peers = match parts.extensions.get::<Extent>() {
            Some(extent) => peers.for_messages(*extent),
            None => peers,
        };
        let request = Request::new(
            parts.method.clone(),
            parts.uri.path_and_query().map_or("/", |it| it.as_str()),
        );
        let forwarded_id = parts.headers.get(header::REQUEST).filter(|_| is_forwarded);
        let forwarded_id =
            forwarded_id.and_then(|it| it.to_str().ok()?.parse().ok()).map(RequestId);
        let fence = parts.extensions.get().cloned();
        let Principal(principal) = parts.extensions.get::<Principal>().cloned().unwrap_or_default();
        Ok(Self {
            is_forwarded,
            principal,
            actor,
            is_verified_peer,
            forwarded_id,
            token,
            fence,
            scope,
            is_application,
            peers,
            request,
            uri: parts.uri.clone(),
        })
    }
}

impl ApiCall {
    pub(super) fn is_forwarded(&self) -> bool {
        self.is_forwarded
    }

    /// The same caller's request to another route, which has this extent.
    pub(super) fn nested(&self, request: Request, extent: Extent) -> Result<Self, Problem> {
        let uri = request.target().parse::<Uri>().map_err(|err| Problem::of("the query", err))?;
        Ok(Self { request, uri, peers: self.peers.clone().for_messages(extent), ..self.clone() })
    }

    /// Returns an id for this request, and adds it to the request that is forwarded.
    pub(super) fn identify(&mut self) -> RequestId {
        let id = self.forwarded_id.unwrap_or_else(RequestId::random);
        self.request = self.request.clone().header(header::REQUEST, Some(id.0));
        id
    }

    pub(super) fn check_is_from_peer(&self) -> Result<(), Problem> {
        if self.is_forwarded() {
            return Ok(());
        }
        let why = "this endpoint is for other proxies; use DELETE /api/v1/timers/{id} to \
                   cancel a message on any proxy";
        Err(Problem::forbidden(why))
    }

    /// Replaces the actor that a step names with the sender of the request, unless a verified peer
    /// has named it.
    pub(super) fn verify_actor(&self, stated: &mut Actor) {
        if !self.is_verified_peer || !stated.is_known() {
            stated.clone_from(&self.actor);
        }
    }

    pub(super) fn check_topic(&self, topic: &str) -> Result<(), Problem> {
        self.scope.check(topic.as_bytes()).map_err(Problem::forbidden)
    }

    /// Rejects the token of a team or an application, where only part of a route is open to them.
    pub(super) fn check_is_operator(&self, action: &str) -> Result<(), Problem> {
        if !self.scope.is_limited() {
            return Ok(());
        }
        let caller = if self.is_application { "an application" } else { "a team" };
        let why = format!("{caller} token cannot {action}; that requires an operator's token");
        Err(Problem::forbidden(why))
    }

    /// Like [`Self::check_is_operator`], but lets a team pass.
    pub(super) fn check_is_not_application(&self, action: &str) -> Result<(), Problem> {
        if self.is_application { self.check_is_operator(action) } else { Ok(()) }
    }

    /// For the routes between proxies that a team's token cannot use. The request must concern only
    /// topics in scope.
    pub(super) fn token_for_peer_routes(&self, api: &AdminServices) -> Option<String> {
        if self.scope.is_limited() { api.peers.own_token() } else { self.token.clone() }
    }

    /// The peers, with [`Self::token_for_peer_routes`].
    pub(super) fn fan_out_for_peer_routes(&self, api: &AdminServices) -> FanOut {
        self.peers.clone().with_token(self.token_for_peer_routes(api))
    }

    pub(super) fn has_param(&self, parameter: &str) -> bool {
        has_param(&self.uri, parameter)
    }

    pub(super) fn has_key_or_name(&self) -> bool {
        has_key_or_name(&self.uri)
    }

    pub(super) fn query<T: DeserializeOwned>(&self) -> Result<T, Problem> {
        parse_query(self.uri.query().unwrap_or_default())
    }

    /// Parses the parameters of a selection, and the others as `T`.
    pub(super) fn selection_and<T: DeserializeOwned>(
        &self,
    ) -> Result<(SelectionQuery, T), Problem> {
        let pairs = self.uri.query().unwrap_or_default().split('&');
        let (selection, rest): (Vec<&str>, Vec<&str>) = pairs.partition(|pair| {
            let mut decoded = form_urlencoded::parse(pair.as_bytes());
            decoded.any(|(name, _)| SelectionQuery::PARAMETERS.iter().any(|it| *it == name))
        });
        Ok((parse_query(&selection.join("&"))?, parse_query(&rest.join("&"))?))
    }

    /// What the route has declared for this request.
    pub(super) fn extent(&self) -> Extent {
        self.peers.extent().unwrap_or(Extent::AllMessages)
    }

    /// Runs the request locally and on all peers, and merges the responses.
    pub(super) async fn run_on_all<T: Merge>(
        &mut self,
        local: impl Future<Output = Result<T, Problem>>,
    ) -> Reply<T> {
        self.peers.gather(&self.request, local).await.merge().map(Json)
    }

    /// Like [`Self::run_on_all`], but tolerates a silent peer if another proxy owns its journal.
    pub(super) async fn run_on_owners<T: Merge>(
        &self,
        local: impl Future<Output = Result<T, Problem>>,
    ) -> Reply<T> {
        self.gather_from_owners(local).await.merge().map(Json)
    }

    /// The responses that [`Self::run_on_owners`] merges.
    pub(super) async fn gather_from_owners<T: Merge>(
        &self,
        local: impl Future<Output = Result<T, Problem>>,
    ) -> Responses<T> {
        let mut peers = self.peers.clone();
        peers.gather(&self.request, local).await.retain_silent_peers()
    }
}

/// The response to a proxy whose request shows that its release is not supported.
pub(super) fn outdated_caller() -> Problem {
    Problem::forbidden(format!("upgrade the requesting proxy to {OLDEST_SUPPORTED} or later"))
}

fn check_topic_parameter(uri: &Uri, callers: Callers, scope: &TopicScope) -> Result<(), Problem> {
    if callers == Callers::TeamsByTopic && !has_param(uri, "topic") {
        return Err(Problem::of("topic", "is required"));
    }
    let pairs = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    // The handler's parser rejects an empty value.
    let mut topics = pairs.filter(|(name, value)| name == "topic" && !value.is_empty());
    topics.try_for_each(|(_, topic)| scope.check(topic.as_bytes())).map_err(Problem::forbidden)
}

fn has_param(uri: &Uri, parameter: &str) -> bool {
    form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes())
        .any(|(name, _)| name == parameter)
}

pub(in crate::admin) fn has_key_or_name(uri: &Uri) -> bool {
    has_param(uri, "key") || has_param(uri, "name")
}

/// Whether a search asks only for the number of messages in one topic, or in all.
pub(in crate::admin) fn is_topic_count(uri: &Uri) -> bool {
    let mut pairs = form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes());
    has_param(uri, "limit")
        && pairs.all(|(name, value)| {
            matches!((&*name, &*value), ("topic" | "cursor", _) | ("limit", "0"))
        })
}

fn parse_query<T: DeserializeOwned>(query: &str) -> Result<T, Problem> {
    let pairs = || form_urlencoded::parse(query.as_bytes());
    // Usually a shell variable that was not set.
    if let Some((name, _)) = pairs().find(|(_, value)| value.is_empty()) {
        return Err(Problem::of(&name, "is empty"));
    }
    serde_path_to_error::deserialize(serde_urlencoded::Deserializer::new(pairs())).map_err(|err| {
        let field = err.path().iter().next().map(ToString::to_string);
        Problem::of(field.as_deref().unwrap_or("the query"), err.inner())
    })
}

/// An empty body is the same as `{}`.
pub(super) fn parse_body<T: DeserializeOwned>(body: &[u8], example: &str) -> Result<T, Problem> {
    let text = text_file::decode(body).map_err(|err| Problem::of("the body", err))?;
    let mut json = serde_json::Deserializer::from_str(if text.is_empty() { "{}" } else { &text });
    let parsed = serde_path_to_error::deserialize(&mut json).map_err(|err| err.to_string());
    let parsed =
        parsed.and_then(|parsed| json.end().map(|()| parsed).map_err(|err| err.to_string()));
    parsed.map_err(|err| Problem::of("the body", format!("{err}; expected JSON such as {example}")))
}

pub(super) fn bounded(
    name: &str,
    value: usize,
    limits: RangeInclusive<usize>,
) -> Result<usize, Problem> {
    if !limits.contains(&value) {
        let why = format!("must be from {} to {}", limits.start(), limits.end());
        return Err(Problem::of(name, why));
    }
    Ok(value)
}

/// Parses a time range. A missing bound is unlimited.
pub(super) fn time_range(
    from: Option<&str>,
    to: Option<&str>,
    now_ms: EpochMs,
) -> Result<Range<EpochMs>, Problem> {
    named_time_range(("from", from), ("to", to), now_ms)
}

/// Like [`time_range`]. Each bound comes with the name of its parameter.
pub(super) fn named_time_range(
    (from_name, from): (&'static str, Option<&str>),
    (to_name, to): (&'static str, Option<&str>),
    now_ms: EpochMs,
) -> Result<Range<EpochMs>, Problem> {
    let time = |name, text: Option<&str>| {
        text.map(|it| parse_time(it, now_ms)).transpose().map_err(Problem::in_field(name))
    };
    let range =
        time(from_name, from)?.unwrap_or(EpochMs::MIN)..time(to_name, to)?.unwrap_or(EpochMs::MAX);
    if range.start > range.end {
        Err(Problem::of(from_name, format!("must not be later than `{to_name}`")))
    } else {
        Ok(range)
    }
}

/// Formats a bound of a parsed range so that all peers read the same time.
pub(super) fn absolute_time(given: Option<&str>, at_ms: EpochMs) -> Option<String> {
    given.map(|_| crate::config::times::stamp(at_ms))
}

pub(super) fn parse_after(cursor: Option<&str>) -> Result<Option<Place>, Problem> {
    let parse = |text| parse_cursor(text).ok_or_else(invalid_cursor);
    Ok(cursor.map(parse).transpose()?.map(|(at_ms, position)| (at_ms, Lsn(position))))
}

pub(super) fn invalid_cursor() -> Problem {
    Problem::of("after", "must be the \"next\" value of the previous page")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::changes::ChangeByKeyQuery;

    #[test]
    fn decodes_values_and_names_invalid_parameters() {
        let query: ChangeByKeyQuery =
            parse_query("topic=%25RETRY%25a%2Fb&key=a+b&expect=7").unwrap();
        assert_eq!((&*query.topic, &*query.key, query.expect), ("%RETRY%a/b", "a b", Some(7)));
        for (query, error) in [
            ("topic=a&key=", "key: is empty"),
            ("topic=a", "the query: missing field `key`"),
            ("key=a&key=b", "the query: duplicate field `key`"),
            ("expect=-1", "expect: invalid digit"),
            ("topci=a", "topci: unknown field `topci`, expected one of `topic`"),
        ] {
            let detail = parse_query::<ChangeByKeyQuery>(query).unwrap_err().detail;
            assert!(detail.starts_with(error), "{detail}");
        }
    }

    #[test]
    fn a_reversed_range_is_an_error() {
        assert_eq!(time_range(None, Some("1h"), 0).unwrap(), i64::MIN..3_600_000);
        assert_eq!(
            time_range(Some("1h"), Some("5m"), 0).unwrap_err().detail,
            "from: must not be later than `to`"
        );
    }
}
