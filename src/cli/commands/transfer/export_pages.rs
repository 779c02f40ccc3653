//! Reads a proxy's pending messages, one page at a time.

use anyhow::bail;
use bytes::Bytes;

use super::takeover::{await_load, is_loading};
use crate::api::client::Request;
use crate::api::selection::{SelectionQuery, WithSelection};
use crate::api::transfer::ExportQuery;
use crate::api::{header, path};
use crate::cli::commands::admin::AdminOptions;
use crate::cli::text::escaped;

pub(super) struct ExportPages<'a> {
    proxy: &'a AdminOptions,
    query: WithSelection<ExportQuery>,
    pub(super) has_begun: bool,
    /// A journal whose messages may be missing.
    unrecovered: Option<String>,
    /// The proxy's peers, whose messages are not included.
    pub(super) excluded: Option<String>,
}

impl<'a> ExportPages<'a> {
    pub(super) fn new(
        proxy: &'a AdminOptions,
        selection: SelectionQuery,
        limit: Option<usize>,
    ) -> Self {
        let query = WithSelection { selection, rest: ExportQuery { after: None, limit } };
        Self { proxy, query, has_begun: false, unrecovered: None, excluded: None }
    }

    /// The lines of the next page. `None` means that the export is complete.
    pub(super) async fn next(&mut self) -> anyhow::Result<Option<Bytes>> {
        if self.has_begun && self.query.rest.after.is_none() {
            let Some(name) = &self.unrecovered else { return Ok(None) };
            bail!(
                "the journal {} is being recovered, or a broker of it has been unreachable since \
                 the start, so messages may be missing; run `journal`, and export again when each \
                 queue has an owner",
                escaped(name)
            );
        }
        let mut has_waited = false;
        loop {
            let page = self.proxy.send(Request::get(path::EXPORT).query(&self.query)).await?;
            let lines = page.bytes()?.clone();
            if !self.has_begun && is_loading(&page) && !has_waited {
                has_waited = await_load(self.proxy).await?;
                continue;
            }
            self.has_begun = true;
            self.unrecovered =
                self.unrecovered.take().or_else(|| page.journal_scope()?.unrecovered().cloned());
            self.query.rest.after = page.header(header::NEXT);
            self.excluded = page.header(header::EXCLUDES);
            return Ok(Some(lines));
        }
    }
}
