//! The cancel of a list of ids, keys or names.

use hyper::Method;

use super::{CopyChange, Kind};
use crate::api::cancel_list::CancelListQuery;
use crate::api::changes::BulkResults;
use crate::api::client::Request;
use crate::api::path;
use crate::api::problem::Problem;
use crate::config::topic_scope::TopicScope;
use crate::domain::actor::Actor;
use crate::timers::{Operation, TimerService};

/// As many lines as fit in one request.
pub(crate) struct BulkCancel<'a> {
    pub(crate) timers: &'a TimerService,
    pub(crate) topic: Option<&'a str>,
    pub(crate) lines: &'a [&'a str],
    pub(crate) scope: &'a TopicScope,
    pub(crate) actor: &'a Actor,
    /// An id that is not unique is valid only at the proxy that the user has addressed.
    pub(crate) is_forwarded: bool,
}

impl Kind for BulkCancel<'_> {
    type Part = BulkResults;

    async fn run_here(&self) -> Result<BulkResults, Problem> {
        let Self { timers, topic, lines, scope, actor, is_forwarded } = *self;
        Ok(timers.cancel_all(topic, lines, is_forwarded, scope, actor).await?)
    }

    /// The list has been parsed, so peers get plain lines.
    fn request(&self, _peer: &str) -> Request {
        let query = CancelListQuery { topic: self.topic.map(Into::into), ..<_>::default() };
        Request::new(Method::POST, path::BULK_CANCEL).query(&query).body(self.lines.join("\n"))
    }

    fn copies(&self) -> Option<CopyChange<'_>> {
        Some(CopyChange::new(self.timers, Operation::Cancel(self.actor)))
    }
}
