//! The route table of the admin API. The router, the index at `/` and the OpenAPI document are all
//! built from it. A route rejects the tokens of teams and applications unless it says how their
//! topics limit it.

use std::sync::Arc;

use axum::http::{StatusCode, Uri};
use axum::middleware::from_fn_with_state;
use axum::routing::any;
use axum::{Json, Router};
use utoipa::openapi::path::HttpMethod::{Delete, Get, Patch, Post, Put};

use super::auth::{BodyLimits, Callers, RoutePolicy, authorize};
use super::handlers::extract::{has_key_or_name, is_topic_count};
use super::handlers::transfer::JSON_LINES;
use super::handlers::{
    AdminServices, access, bulk_cancel, cancel_steps, changes, consumption, expired, group_export,
    journal, messages, names, overrides, pauses, peers, range_cancel, rows, search, selection,
    selection_confirm, series, status, transactions, transfer, undo,
};
use super::route::{Route, openapi};
use crate::api::access::{Access, AuditLog, AuditQuery};
use crate::api::activity::Activity;
use crate::api::cancel_list::CancelListQuery;
use crate::api::cancel_steps::{CancelSteps, StepResults};
use crate::api::changes::{
    BulkResults, CancelRangeQuery, ChangeByKeyQuery, ChangeByNameQuery, Changed, Recall, Recalled,
    Reschedule,
};
use crate::api::consumption::{Consumption, ConsumptionQuery};
use crate::api::copies::ChangeCopies;
use crate::api::expired::{DiscardQuery, ExpiredHandled, ExpiredQuery, ExpiredTopics};
use crate::api::journal::{JournalQuery, Journals, QueueQuery};
use crate::api::messages::{IdQuery, KeyQuery, ListQuery, Messages, NameQuery};
use crate::api::names::{NameResults, NameSteps};
use crate::api::overrides::{
    OptionalTopicQuery, PauseRequest, PauseSet, QuotaRequest, RateRequest, RateSet, RedirectQuery,
    RedirectSet, Redriven, ResumeQuery, Resumed, TopicQuery, UndoRedirectQuery,
};
use crate::api::path;
use crate::api::peers::{Introduction, PeerList, PeerRemoved, PeerState, RemovePeerQuery};
use crate::api::problem::Problem;
use crate::api::rows::RowsQuery;
use crate::api::search::{FindQuery, FindResult};
use crate::api::selection::{
    CancelSelectionQuery, RescheduleSelectionQuery, SearchQuery, SelectionChanged, SelectionFound,
    SelectionQuery,
};
use crate::api::series::{SeriesPauseRequest, SeriesPauseSet, SeriesQuery};
use crate::api::status::{Brokers, Config, Forecast, ForecastQuery, Observations, Status, Topics};
use crate::api::transactions::{TransactionFound, TransactionQuery};
use crate::api::transfer::{
    EvacuateQuery, Evacuated, ExportQuery, HandoffResolved, HandoffStatus, ImportCheck,
    ImportChecked, ImportQuery, ImportedLines, MigrationReport, MigrationRequest,
    MigrationReserved, ResolveQuery, SavedFileQuery,
};
use crate::api::undo::{EndingsRequest, EndingsResponse, SavedCancels, UndoQuery, Undone};
use crate::overrides::Overrides;
use crate::peers::Extent;

const TEXT: &str = "text/plain";

pub(super) fn table() -> Vec<Route> {
    let groups = [
        ("messages", message_routes().into_iter().map(Route::fenced).map(Route::gated).collect()),
        ("messages", consumption_routes()),
        ("messages", selection_routes().into_iter().map(Route::fenced).collect()),
        ("peers", peer_routes().into_iter().map(Route::fenced).collect()),
        ("transfers", transfer_routes()),
        ("transfers", handoff_routes()),
        ("transfers", expired_routes()),
        ("status", status_routes()),
        ("overrides", pause_routes()),
        ("overrides", override_routes()),
        ("journals", journal_routes()),
    ];
    groups
        .into_iter()
        .flat_map(|(tag, routes)| routes.into_iter().map(|it| it.tagged(tag)))
        .flat_map(Route::into_forms)
        .collect()
}

fn message_routes() -> Vec<Route> {
    vec![
        Route::new(Get, path::TIMERS, messages::list)
            .named("listMessages", "list messages, or find them by key or name")
            .extent(Extent::Overview)
            .extent_if(has_key_or_name, Extent::Names)
            .for_applications()
            .query::<SelectionQuery>()
            .query::<ListQuery>()
            .or_query::<KeyQuery>()
            .or_query::<NameQuery>()
            .returns_merged::<Messages>()
            .slow(),
        Route::new(Delete, path::TIMERS, range_cancel::cancel)
            .named("cancelMessages", "cancel by key, name or due time")
            .extent(Extent::Overview)
            .extent_if(has_key_or_name, Extent::Names)
            .for_applications()
            .query::<ChangeByKeyQuery>()
            .or_query::<ChangeByNameQuery>()
            .or_query::<CancelRangeQuery>()
            .returns_merged::<Changed>()
            .slow(),
        Route::new(Patch, path::TIMERS, changes::reschedule)
            .named("rescheduleMessages", "reschedule by key or name")
            .also_by_post(path::RESCHEDULE_TIMERS)
            .extent(Extent::Names)
            .for_applications()
            .query::<ChangeByKeyQuery>()
            .or_query::<ChangeByNameQuery>()
            .body::<Reschedule>()
            .returns_merged::<Changed>(),
        Route::new(Get, path::TIMER, messages::show)
            .named("findMessage", "find a message")
            .extent(Extent::Names)
            .for_applications()
            .query::<IdQuery>()
            .returns_merged::<Messages>(),
        Route::new(Delete, path::TIMER, changes::cancel_one)
            .named("cancelMessage", "cancel a message")
            .extent(Extent::Names)
            .for_applications()
            .returns_merged::<Changed>(),
        Route::new(Patch, path::TIMER, changes::reschedule_one)
            .named("rescheduleMessage", "reschedule a message")
            .also_by_post(path::RESCHEDULE_TIMER)
            .extent(Extent::Names)
            .for_applications()
            .body::<Reschedule>()
            .returns_merged::<Changed>(),
        Route::new(Post, path::BULK_CANCEL, bulk_cancel::cancel)
            .named("cancelList", "cancel one id or key per line")
            .extent(Extent::Names)
            .for_applications()
            .query::<CancelListQuery>()
            .text_body(TEXT)
            .returns_text(TEXT)
            .bulk()
            .slow(),
        Route::new(Get, path::PARKED, messages::parked)
            .named("listParked", "list parked messages")
            .for_teams()
            .extent(Extent::Overview)
            .returns_merged::<Messages>()
            .slow(),
    ]
}

/// Not gated, because a wait for a broker would keep a permit from a send. The handler has a limit.
fn consumption_routes() -> Vec<Route> {
    vec![
        Route::new(Get, path::CONSUMPTION, consumption::show)
            .named("getConsumption", "consumer groups' progress and dead letters for a message")
            .extent(Extent::Names)
            .for_applications()
            .query::<ConsumptionQuery>()
            .returns_merged::<Consumption>(),
        Route::new(Get, path::SEARCH, search::step)
            .named("search", "find an id, key or name, or a part of one, one step at a time")
            .extent(Extent::Names)
            .for_applications()
            .query::<FindQuery>()
            .returns_merged::<FindResult>()
            .slow(),
    ]
}

/// A step is long and has its own limit, so it takes no place of a send at the request gate.
fn selection_routes() -> Vec<Route> {
    vec![
        Route::new(Get, path::SELECTION, selection::search)
            .named("searchSelection", "search, count or preview a selection, one step at a time")
            .for_teams()
            .extent(Extent::AllMessages)
            .extent_if(is_topic_count, Extent::Overview)
            .query::<SelectionQuery>()
            .query::<SearchQuery>()
            .returns_merged::<SelectionFound>()
            .slow(),
        Route::new(Delete, path::SELECTION, selection_confirm::cancel)
            .named("cancelSelection", "cancel a previewed selection, one step at a time")
            .for_teams_by_topic()
            .extent(Extent::AllMessages)
            .query::<SelectionQuery>()
            .query::<CancelSelectionQuery>()
            .returns_merged::<SelectionChanged>()
            .slow(),
        Route::new(Patch, path::SELECTION, selection_confirm::reschedule)
            .named(
                "rescheduleSelection",
                "move a previewed selection by a duration, one step at a time",
            )
            .also_by_post(path::RESCHEDULE_SELECTION)
            .for_teams_by_topic()
            .extent(Extent::AllMessages)
            .query::<SelectionQuery>()
            .query::<RescheduleSelectionQuery>()
            .returns_merged::<SelectionChanged>()
            .slow(),
    ]
}

fn peer_routes() -> Vec<Route> {
    vec![
        Route::new(Post, path::RECALL, changes::recall)
            .named("forwardRecall", "between proxies: forward a client's recall")
            .extent(Extent::Names)
            .audited_with_applications()
            .body::<Recall>()
            .returns::<Recalled>(),
        Route::new(Post, path::CANCEL_STEPS, cancel_steps::run_steps)
            .named("runCancelSteps", "between proxies: forward a round of cancels")
            .extent(Extent::Names)
            .audited_with_applications()
            .for_applications()
            .body::<CancelSteps>()
            .returns::<StepResults>(),
        Route::new(Post, path::COPIES, changes::change_copies)
            .named("changeCopies", "between proxies: change the copies from retried sends")
            .extent(Extent::Names)
            .audited_with_applications()
            .for_applications()
            .body::<ChangeCopies>()
            .returns::<BulkResults>(),
        Route::new(Patch, path::COPIES, selection_confirm::reschedule_copies)
            .named("rescheduleCopies", "between proxies: move the copies of a selection's messages")
            .for_teams_by_topic()
            .extent(Extent::Names)
            .query::<SelectionQuery>()
            .query::<RescheduleSelectionQuery>()
            .body::<ChangeCopies>()
            .returns::<BulkResults>()
            .slow(),
        Route::new(Post, path::NAMES, names::run_steps)
            .named("runNameSteps", "between proxies: find or withdraw named messages")
            .extent(Extent::Names)
            .body::<NameSteps>()
            .returns::<NameResults>()
            .limits(BodyLimits::SENDS),
        Route::new(Get, path::TRANSACTIONS, transactions::find)
            .named("findCommit", "between proxies: find a commit")
            .extent(Extent::Cancels)
            .query::<TransactionQuery>()
            .returns::<TransactionFound>(),
    ]
}

fn transfer_routes() -> Vec<Route> {
    vec![
        Route::new(Get, path::EXPORT, transfer::export)
            .named("exportMessages", "export a page of this proxy's messages")
            .for_teams()
            .extent(Extent::AllMessages)
            .query::<SelectionQuery>()
            .query::<ExportQuery>()
            .returns_text(JSON_LINES),
        Route::new(Get, path::GROUP_EXPORT, group_export::export)
            .named("exportGroupMessages", "export a page of the messages of all proxies")
            .for_teams()
            .extent(Extent::AllMessages)
            .query::<SelectionQuery>()
            .query::<ExportQuery>()
            .returns_text(JSON_LINES)
            .slow(),
        Route::new(Post, path::IMPORT, transfer::import)
            .named("importMessages", "import messages, skipping duplicates")
            .for_teams()
            .extent(Extent::AllMessages)
            .query::<ImportQuery>()
            .text_body(JSON_LINES)
            .returns_text(TEXT)
            .limits(BodyLimits::MESSAGES)
            .slow(),
        Route::new(Post, path::IMPORT_ROWS, rows::import)
            .named(
                "importRows",
                "import timers of another system, as sends at the time of its dump",
            )
            .for_teams()
            .extent(Extent::AllMessages)
            .query::<RowsQuery>()
            .text_body(JSON_LINES)
            .returns::<ImportedLines>()
            .limits(BodyLimits::MESSAGES)
            .slow(),
        Route::new(Post, path::IMPORT_CHECK, transfer::check)
            .named("checkImport", "between proxies: check an import")
            .extent(Extent::AllMessages)
            .body::<ImportCheck>()
            .returns::<ImportChecked>()
            .limits(BodyLimits::MESSAGES),
        Route::new(Post, path::IMPORT_ENDINGS, undo::endings)
            .named("findEndings", "between proxies: how messages have ended")
            .extent(Extent::AllMessages)
            .body::<EndingsRequest>()
            .returns::<EndingsResponse>()
            .limits(BodyLimits::MESSAGES),
        Route::new(Get, path::UNDO, undo::list)
            .named("listBackups", "the bulk cancels that have a backup")
            .for_teams()
            .returns_merged::<SavedCancels>()
            .slow(),
        Route::new(Post, path::UNDO, undo::undo)
            .named("undoCancel", "restore one file of a bulk cancel at each proxy")
            .for_teams()
            .query::<UndoQuery>()
            .returns_merged::<Undone>()
            .slow(),
    ]
}

fn handoff_routes() -> Vec<Route> {
    vec![
        Route::new(Post, path::IMPORT_CANCELS, transfer::cancels)
            .named("importCancels", "take an evacuation's cancels")
            .text_body(TEXT)
            .returns_text(TEXT)
            .limits(BodyLimits::MESSAGES),
        Route::new(Post, path::IMPORT_FILE, transfer::saved_file)
            .named("importFile", "take a stopping peer's file of saved messages")
            .query::<SavedFileQuery>()
            .text_body(JSON_LINES)
            .returns_text(TEXT)
            .limits(BodyLimits::MESSAGES),
        Route::new(Post, path::EVACUATE, transfer::evacuate)
            .named("evacuate", "transfer a page to another proxy")
            .extent(Extent::AllMessages)
            .query::<EvacuateQuery>()
            .returns::<Evacuated>(),
        Route::new(Post, path::RESERVE_MIGRATION, transfer::reserve_migration)
            .named("reserveMigration", "take messages out of delivery for a migration")
            .body::<MigrationRequest>()
            .returns::<MigrationReserved>(),
        Route::new(Post, path::COMPLETE_MIGRATION, transfer::complete_migration)
            .named("completeMigration", "report which reserved messages have moved")
            .body::<MigrationReport>()
            .returns::<HandoffStatus>(),
        Route::new(Get, path::HANDOFF, transfer::handoff)
            .named("getHandoff", "show this proxy's handoff in doubt")
            .returns::<HandoffStatus>(),
        Route::new(Post, path::RESOLVE_HANDOFF, transfer::resolve)
            .named("resolveHandoff", "resolve a handoff in doubt")
            .query::<ResolveQuery>()
            .returns::<HandoffResolved>(),
    ]
}

fn expired_routes() -> Vec<Route> {
    vec![
        Route::new(Get, path::EXPIRED, expired::list)
            .named("listExpired", "the saved expired messages by topic")
            .for_teams()
            .query::<ExpiredQuery>()
            .returns_merged::<ExpiredTopics>()
            .slow(),
        Route::new(Delete, path::EXPIRED, expired::discard)
            .named("discardExpired", "discard them, after a preview")
            .for_teams()
            .query::<DiscardQuery>()
            .returns_merged::<ExpiredHandled>()
            .slow(),
        Route::new(Post, path::DELIVER_EXPIRED, expired::deliver)
            .named("deliverExpired", "deliver the saved expired messages")
            .for_teams()
            .query::<ExpiredQuery>()
            .returns_merged::<ExpiredHandled>()
            .slow(),
    ]
}

fn status_routes() -> Vec<Route> {
    vec![
        Route::new(Get, path::STATUS, status::status)
            .named("getStatus", "counts, causes of lateness and remedies")
            .for_teams()
            .extent(Extent::Overview)
            .returns_merged::<Status>(),
        Route::new(Get, path::TOPICS, status::topics)
            .named("listTopics", "backlog and overrides by topic")
            .for_teams()
            .extent(Extent::Overview)
            .returns_merged::<Topics>(),
        Route::new(Get, path::BROKERS, status::brokers)
            .named("listBrokers", "backlog and failures by broker")
            .for_teams()
            .extent(Extent::Overview)
            .returns_merged::<Brokers>(),
        Route::new(Get, path::FORECAST, status::forecast)
            .named("getForecast", "message counts by due time")
            .for_teams()
            .extent(Extent::Overview)
            .query::<ForecastQuery>()
            .returns_merged::<Forecast>(),
        Route::new(Get, path::ACTIVITY, status::activity)
            .named("getActivity", "rates and lateness of the last hour")
            .returns_merged::<Activity>(),
        Route::new(Get, path::ACCESS, access::access)
            .named("getAccess", "the caller's name and permission")
            .for_applications()
            .returns::<Access>(),
        Route::new(Get, path::LATE, status::late)
            .named("checkLateness", "503 if messages are later than ?by=1m")
            .public(),
        Route::new(Get, path::OBSERVED, status::observed)
            .named("listObserved", "sends recorded by --mode observe")
            .for_teams()
            .returns_merged::<Observations>(),
        Route::new(Get, path::CHANGES, access::audit_log)
            .named("getAuditLog", "the audit log")
            .for_teams()
            .query::<AuditQuery>()
            .returns_merged::<AuditLog>(),
        Route::new(Get, path::PEERS, peers::list)
            .named("listPeers", "list the peers")
            .returns::<PeerList>(),
        Route::new(Delete, path::PEERS, peers::remove)
            .named("removePeer", "remove a decommissioned peer")
            .extent(Extent::Overview)
            .query::<RemovePeerQuery>()
            .returns_merged::<PeerRemoved>(),
        Route::new(Post, path::INTRODUCTION, peers::introduce)
            .named("introducePeer", "between proxies: introduce a proxy")
            .query::<Introduction>()
            .returns::<PeerState>()
            .limits(BodyLimits::HEARTBEAT),
        Route::new(Get, path::CONFIG, status::config)
            .named("getConfig", "the effective flags")
            .returns::<Config>(),
        Route::new(Get, path::OPENAPI, || async { Json(openapi(table())) })
            .named("getOpenApi", "the OpenAPI document")
            .for_applications()
            .returns_any_json(),
    ]
}

fn pause_routes() -> Vec<Route> {
    vec![
        Route::new(Put, path::PAUSES, pauses::pause)
            .named("pauseTopic", "pause a topic")
            .for_teams_by_topic()
            .extent(Extent::Overview)
            .query::<TopicQuery>()
            .body::<PauseRequest>()
            .returns_merged::<PauseSet>(),
        Route::new(Delete, path::PAUSES, pauses::resume)
            .named("resumeTopic", "resume a topic")
            .for_teams_by_topic()
            .extent(Extent::Overview)
            .query::<ResumeQuery>()
            .returns_merged::<Resumed>(),
        Route::new(Put, path::SERIES_PAUSES, series::pause)
            .named("pauseSeries", "pause a series, or skip its next occurrence")
            .for_teams_by_topic()
            .extent(Extent::Overview)
            .query::<SeriesQuery>()
            .body::<SeriesPauseRequest>()
            .returns_merged::<SeriesPauseSet>(),
        Route::new(Delete, path::SERIES_PAUSES, series::resume)
            .named("resumeSeries", "resume a series")
            .for_teams_by_topic()
            .extent(Extent::Overview)
            .query::<SeriesQuery>()
            .returns_merged::<SeriesPauseSet>(),
    ]
}

fn override_routes() -> Vec<Route> {
    vec![
        Route::new(Put, path::RATES, overrides::set_limit)
            .named("setRateLimit", "set a topic's rate limit")
            .for_teams_by_topic()
            .extent(Extent::Overview)
            .query::<TopicQuery>()
            .body::<RateRequest>()
            .returns_merged::<RateSet>(),
        Route::new(Delete, path::RATES, overrides::remove_limit)
            .named("removeRateLimit", "remove a topic's rate limit")
            .for_teams_by_topic()
            .extent(Extent::Overview)
            .query::<TopicQuery>()
            .returns_merged::<RateSet>(),
        Route::new(Put, path::QUOTAS, overrides::set_quota)
            .named("setQuota", "set a topic's quota")
            .for_teams_by_topic()
            .extent(Extent::Overview)
            .query::<TopicQuery>()
            .body::<QuotaRequest>()
            .returns_merged::<RateSet>(),
        Route::new(Delete, path::QUOTAS, overrides::remove_quota)
            .named("resetQuota", "return a topic's quota to --max-pending")
            .for_teams_by_topic()
            .extent(Extent::Overview)
            .query::<TopicQuery>()
            .returns_merged::<RateSet>(),
        Route::new(Put, path::REDIRECTS, overrides::redirect)
            .named("setRedirect", "deliver to another broker")
            .extent(Extent::Overview)
            .query::<RedirectQuery>()
            .returns_merged::<RedirectSet>(),
        Route::new(Delete, path::REDIRECTS, overrides::undo_redirect)
            .named("removeRedirect", "remove a redirect")
            .extent(Extent::Overview)
            .query::<UndoRedirectQuery>()
            .returns_merged::<RedirectSet>(),
        Route::new(Post, path::REDRIVE, overrides::redrive)
            .named("redriveParked", "retry parked messages")
            .for_teams()
            .extent(Extent::Overview)
            .query::<OptionalTopicQuery>()
            .returns_merged::<Redriven>(),
        Route::new(Get, path::OVERRIDES, overrides::list)
            .named("listOverrides", "between proxies: versioned overrides")
            .returns::<Overrides>(),
        Route::new(Put, path::OVERRIDES, overrides::merge)
            .named("mergeOverrides", "between proxies: merge overrides")
            .body::<Overrides>()
            .returns::<Overrides>(),
    ]
}

fn journal_routes() -> Vec<Route> {
    vec![
        Route::new(Get, path::JOURNAL, journal::list)
            .named("listJournals", "owners, standbys and lag of the journals")
            .returns_merged::<Journals>(),
        Route::new(Post, path::RETIRE_JOURNAL, journal::retire)
            .named("retireJournal", "stop journaling")
            .query::<JournalQuery>()
            .returns::<Journals>(),
        Route::new(Post, path::DROP_QUEUE, journal::drop_queue)
            .named("dropJournalQueue", "give up one queue's messages")
            .query::<QueueQuery>()
            .returns::<Journals>(),
        Route::new(Post, path::ACKNOWLEDGE_LOSS, journal::acknowledge_loss)
            .named("acknowledgeJournalLoss", "acknowledge a loss")
            .query::<JournalQuery>()
            .returns::<Journals>(),
        Route::new(Post, path::COMPACT_JOURNAL, journal::compact)
            .named("compactJournal", "start a compaction pass")
            .query::<JournalQuery>()
            .returns::<Journals>(),
        Route::new(Post, path::FORCE_TAKEOVER, journal::force_takeover)
            .named("forceTakeover", "take over despite unreadable entries")
            .query::<JournalQuery>()
            .returns::<Journals>(),
    ]
}

pub(super) fn router(services: Arc<AdminServices>) -> Router {
    let auth = &services.auth;
    let unknown = |uri: Uri| async move {
        Problem::not_found(format!("no such endpoint: {}; GET / lists all endpoints", uri.path()))
    };
    let wrong_method = |uri: Uri| async move {
        Problem::new(
            StatusCode::METHOD_NOT_ALLOWED,
            format!("{} does not support this method; GET / lists the methods", uri.path()),
        )
    };
    let policy = RoutePolicy { callers: Callers::Teams, ..RoutePolicy::DEFAULT };
    let errors = Router::new()
        .route("/api/v1/timers/", any(|| async { Problem::of("id", "is empty") }))
        .route("/api/{*path}", any(unknown))
        .route_layer(from_fn_with_state((Arc::clone(auth), policy), authorize));
    let routes = table().into_iter().fold(Router::new(), |router, route| {
        router.route(route.path, route.into_handler(&services))
    });
    routes.method_not_allowed_fallback(wrong_method).merge(errors).with_state(services)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extent(method: &str, path: &str, query: &str) -> Option<Extent> {
        let is_wanted = |it: &Route| it.path == path && it.description.starts_with(method);
        let route = table().into_iter().find(is_wanted).unwrap();
        route.extent.map(|it| it.of(&format!("/?{query}").parse().unwrap()))
    }

    #[test]
    fn only_requests_that_a_load_serves_may_precede_its_end() {
        for (method, path, query, expected) in [
            ("GET", path::TIMERS, "key=b", Some(Extent::Names)),
            ("DELETE", path::TIMERS, "name=b", Some(Extent::Names)),
            ("DELETE", path::TIMER, "", Some(Extent::Names)),
            ("POST", path::BULK_CANCEL, "", Some(Extent::Names)),
            ("POST", path::RECALL, "", Some(Extent::Names)),
            ("POST", path::COPIES, "", Some(Extent::Names)),
            ("GET", path::TRANSACTIONS, "", Some(Extent::Cancels)),
            ("GET", path::TIMERS, "to=1h", Some(Extent::Overview)),
            ("DELETE", path::TIMERS, "to=1h", Some(Extent::Overview)),
            ("GET", path::STATUS, "", Some(Extent::Overview)),
            ("PUT", path::PAUSES, "topic=a", Some(Extent::Overview)),
            ("GET", path::SELECTION, "topic=a&limit=0", Some(Extent::Overview)),
            ("GET", path::SELECTION, "topic=a&tag=b&limit=0", Some(Extent::AllMessages)),
            ("DELETE", path::SELECTION, "topic=a&limit=0", Some(Extent::AllMessages)),
            ("GET", path::EXPORT, "key=a", Some(Extent::AllMessages)),
            ("POST", path::IMPORT, "", Some(Extent::AllMessages)),
            ("GET", path::CONFIG, "", None),
        ] {
            assert_eq!(extent(method, path, query), expected, "{method} {path}?{query}");
        }
    }

    #[test]
    fn only_a_request_for_one_id_key_or_name_has_a_deadline() {
        let with_deadline = |query: &str| {
            let uri = format!("/?{query}").parse().unwrap();
            let has_deadline = |route: &Route| {
                route.policy.deadline(route.extent.map(|it| it.of(&uri))).instant().is_some()
            };
            table().into_iter().filter(has_deadline).map(|it| it.path).collect::<Vec<_>>()
        };
        let by_key = [path::TIMERS, path::TIMERS, path::TIMERS, path::RESCHEDULE_TIMERS];
        let by_id = [path::TIMER, path::TIMER, path::TIMER, path::RESCHEDULE_TIMER];
        assert_eq!(with_deadline("topic=T&key=k"), [by_key, by_id].concat());
        // A reschedule always has a key or name.
        assert_eq!(with_deadline("topic=T&to=1h"), [&by_key[2..], &by_id[..]].concat());
    }

    #[test]
    fn every_patch_of_a_user_has_a_form_with_post() {
        let all = table();
        for route in all.iter().filter(|it| !it.description.contains("between proxies")) {
            let Some(summary) = route.description.strip_prefix("PATCH: ") else { continue };
            let has_form = all.iter().any(|it| it.description == format!("POST: {summary}"));
            assert!(has_form, "{}", route.path);
        }
    }
}
