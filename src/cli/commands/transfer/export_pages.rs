//! Reads pending messages, one page at a time.

use bytes::Bytes;
use hyper::StatusCode;
use serde::{Deserialize, Serialize};

use super::takeover::{await_load, is_loading};
use crate::api::client::{Request, Response};
use crate::api::problem::Problem;
use crate::api::selection::{SelectionQuery, WithSelection};
use crate::api::transfer::ExportQuery;
use crate::api::{header, path};
use crate::cli::commands::admin::AdminOptions;

const OUTDATED_PROXY: &str =
    "this proxy's release cannot export the messages of its peers; upgrade it, or add --local";

/// Whose messages an export has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Coverage {
    Group,
    Local,
}

/// All that is needed to request the next page.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct ExportPosition {
    coverage: Coverage,
    selection: SelectionQuery,
    next: NextPage,
    /// Why the export will be incomplete, if the proxy does not end it with an error itself.
    loss: Option<String>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
enum NextPage {
    First,
    After(String),
    End,
}

impl ExportPosition {
    pub(super) fn start(coverage: Coverage, selection: SelectionQuery) -> Self {
        Self { coverage, selection, next: NextPage::First, loss: None }
    }

    pub(super) fn topic(&self) -> Option<&str> {
        self.selection.topic.as_deref()
    }

    pub(super) fn rewind(&mut self) {
        (self.next, self.loss) = (NextPage::First, None);
    }

    pub(super) fn has_begun(&self) -> bool {
        self.next != NextPage::First
    }
}

pub(super) struct ExportPages<'a> {
    proxy: &'a AdminOptions,
    limit: Option<usize>,
    pub(super) position: ExportPosition,
    /// The proxy's peers, if their messages are not included.
    pub(super) excluded: Option<String>,
    /// Set if the last page was empty, and the topic may be mistyped.
    pub(super) warning: Option<String>,
    is_waiting: bool,
}

impl<'a> ExportPages<'a> {
    pub(super) fn new(
        proxy: &'a AdminOptions,
        position: ExportPosition,
        limit: Option<usize>,
    ) -> Self {
        Self { proxy, limit, position, excluded: None, warning: None, is_waiting: false }
    }

    /// The lines of the next page. `None` means that the export is complete. If it fails or is
    /// cancelled, the position stays. An error of the export itself is a [`Problem`].
    pub(super) async fn next(&mut self) -> anyhow::Result<Option<Bytes>> {
        if self.position.next == NextPage::End {
            let Some(loss) = &self.position.loss else { return Ok(None) };
            return Err(Problem::internal(loss).into());
        }
        let page = match self.position.coverage {
            Coverage::Group => self.group_page().await?,
            Coverage::Local => self.local_page().await?,
        };
        let lines = page.bytes()?.clone();
        self.position.next = page.header(header::NEXT).map_or(NextPage::End, NextPage::After);
        self.excluded = page.header(header::EXCLUDES);
        self.warning = page.header(header::WARNING);
        Ok(Some(lines))
    }

    async fn group_page(&mut self) -> anyhow::Result<Response> {
        let page = self.request(path::GROUP_EXPORT).await?;
        if page.0.status() == StatusCode::NOT_FOUND && !self.position.has_begun() {
            // The proxy has not restarted since its upgrade. Its own messages are still worth having.
            let page = self.local_page().await?;
            self.position.coverage = Coverage::Local;
            if page.header(header::EXCLUDES).is_some() {
                self.position.loss = Some(OUTDATED_PROXY.to_owned());
            }
            return Ok(page);
        }
        if page.header(header::WAITING).is_some() && !self.is_waiting {
            note!("waiting: messages are changing owners, or being loaded after a takeover");
            self.is_waiting = true;
        }
        Ok(page)
    }

    async fn local_page(&mut self) -> anyhow::Result<Response> {
        let mut has_waited = self.position.has_begun();
        loop {
            let page = self.request(path::EXPORT).await?;
            page.bytes()?;
            if is_loading(&page) && !has_waited {
                has_waited = await_load(self.proxy).await?;
                continue;
            }
            if self.position.loss.is_none() {
                self.position.loss = page.journal_scope().and_then(|it| it.describe_unrecovered());
            }
            return Ok(page);
        }
    }

    async fn request(&self, path: &str) -> anyhow::Result<Response> {
        let after = match &self.position.next {
            NextPage::After(cursor) => Some(cursor.clone()),
            NextPage::First | NextPage::End => None,
        };
        let rest = ExportQuery { after, limit: self.limit };
        let query = WithSelection { selection: self.position.selection.clone(), rest };
        self.proxy.send(Request::get(path).query(&query)).await
    }
}
