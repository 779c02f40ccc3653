//! The extent that a route declares, and the journal scope that its response reports for it.

use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::Uri;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use axum::routing::MethodRouter;

use super::handlers::AdminServices;
use crate::api::journal::JournalScope;
use crate::peers::{Extent, Peers, ScopeSnapshot};

/// Recognizes one form of a route's query.
pub(super) type QueryTest = fn(&Uri) -> bool;

/// Which messages the requests of a route concern.
#[derive(Clone, Copy)]
pub(super) struct RouteExtent {
    usual: Extent,
    exception: Option<(QueryTest, Extent)>,
}

/// The journals that a response covers, in its extensions. `None` without a journal.
#[derive(Clone)]
struct ReportedScope(Option<JournalScope>);

impl RouteExtent {
    pub(super) fn new(usual: Extent) -> Self {
        Self { usual, exception: None }
    }

    pub(super) fn except(self, has_form: QueryTest, extent: Extent) -> Self {
        Self { exception: Some((has_form, extent)), ..self }
    }

    pub(super) fn of(self, uri: &Uri) -> Extent {
        match self.exception {
            Some((has_form, extent)) if has_form(uri) => extent,
            _ => self.usual,
        }
    }

    /// Gives each request its [`Extent`] as an extension, and each response its scope.
    pub(super) fn apply(
        self,
        handler: MethodRouter<Arc<AdminServices>>,
        services: &Arc<AdminServices>,
    ) -> MethodRouter<Arc<AdminServices>> {
        handler.route_layer(from_fn_with_state((Arc::clone(services), self), observe_scope))
    }
}

async fn observe_scope(
    State((api, declared)): State<(Arc<AdminServices>, RouteExtent)>,
    mut request: Request,
    next: Next,
) -> Response {
    let extent = declared.of(request.uri());
    let snapshot = api.peers.scope_snapshot(extent);
    request.extensions_mut().insert(extent);
    let mut response = next.run(request).await;
    response.extensions_mut().insert(ReportedScope(snapshot.as_ref().map(ScopeSnapshot::finish)));
    response
}

/// The scope to report. A response that concerns no messages has only the fully loaded journals.
pub(super) fn take_scope(response: &mut Response, peers: &Peers) -> Option<JournalScope> {
    match response.extensions_mut().remove() {
        Some(ReportedScope(scope)) => scope,
        None => peers.journal_scope(),
    }
}
