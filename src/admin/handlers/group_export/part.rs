//! One proxy's share of a page of the group's export.

use xxhash_rust::xxh3::xxh3_64;

use crate::admin::handlers::AdminServices;
use crate::admin::handlers::transfer::{Page, read_page};
use crate::api::client::{Request, Response};
use crate::api::journal::JournalScope;
use crate::api::problem::Problem;
use crate::api::selection::{SelectionQuery, WithSelection};
use crate::api::transfer::ExportQuery;
use crate::api::{header, path};
use crate::config::topic_scope::TopicScope;
use crate::peers::ScopeSnapshot;

#[derive(Clone)]
pub(super) struct PartRequest(WithSelection<ExportQuery>);

impl PartRequest {
    pub(super) fn page(selection: SelectionQuery, rest: ExportQuery) -> Self {
        Self(WithSelection { selection, rest })
    }

    /// Selects no message. Like any export, it starts the load of those that were taken over.
    pub(super) fn empty() -> Self {
        let selection = SelectionQuery::of_range(None, Some("9000-01-01T00:00:00Z".into()), None);
        Self::page(selection, ExportQuery::default())
    }

    pub(super) fn to_request(&self) -> Request {
        Request::get(path::EXPORT).query(&self.0)
    }

    /// `scope` is from before this call.
    pub(super) async fn run_here(
        self,
        api: &AdminServices,
        topics: &TopicScope,
        scope: Option<ScopeSnapshot>,
    ) -> PartResponse {
        let page = read_page(api, topics, self.0.selection, self.0.rest).await;
        let scope = scope.as_ref().map(ScopeSnapshot::finish);
        let ownership = hash_ownership(&api.peers.process, &api.ownership_mark(), scope.as_ref());
        PartResponse { store: api.peers.store.clone(), scope, ownership, page }
    }
}

pub(super) struct PartResponse {
    pub(super) store: String,
    pub(super) scope: Option<JournalScope>,
    /// Changes if messages may have left the proxy for another. Valid only with a page.
    pub(super) ownership: u64,
    pub(super) page: Result<Page, Problem>,
}

impl PartResponse {
    pub(super) fn of_peer(response: &Response) -> Self {
        let text = |name: &str| response.header(name).unwrap_or_default();
        let scope = response.journal_scope();
        let ownership =
            hash_ownership(&text(header::PROCESS), &text(header::OWNERSHIP), scope.as_ref());
        let page = response.bytes().map(|lines| Page {
            lines: lines.clone(),
            next: response.header(header::NEXT),
            is_partial: response.header(header::PARTIAL).is_some(),
        });
        Self { store: text(header::STORE), scope, ownership, page }
    }

    /// Why the proxy may lack messages of its journals.
    pub(super) fn unrecovered(&self) -> Option<String> {
        self.scope.as_ref()?.describe_unrecovered()
    }

    /// Whether the proxy is still returning, and others have all its messages. It may have stale
    /// copies. `scopes` are those of all proxies.
    pub(super) fn is_replaced(&self, scopes: &[JournalScope]) -> bool {
        let Some(scope) = &self.scope else { return false };
        let others = scopes.iter().filter(|it| it.name != scope.name);
        (self.page.is_err() || scope.unrecovered().is_some())
            && scope.owned.is_empty()
            && scope.shared.is_empty()
            && JournalScope::is_owned_among(others, &scope.name)
    }
}

/// A mark is valid only within its process.
fn hash_ownership(process: &str, mark: &str, scope: Option<&JournalScope>) -> u64 {
    let queues = scope.map(|it| (&it.owned, &it.shared));
    xxh3_64(&serde_json::to_vec(&(process, mark, queues)).unwrap_or_default())
}
