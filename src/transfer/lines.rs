//! Encodes messages as pages of JSON Lines. Escapes can make a line six times as large as its
//! record, so a page is limited by its encoded size.

use std::borrow::Cow;

use crate::acl::ProxyAccount;
use crate::remoting::message_id;
use crate::store::Held;
use crate::timers::export_format;

/// A quarter of what an import accepts. A larger line gets its own page.
pub(super) const MAX_PAGE_BYTES: usize = 16 << 20;
/// The limit for one import request, and so for its check at a peer.
pub(super) const MAX_IMPORT_LINES: usize = 200_000;

#[derive(Debug, Default)]
pub(super) struct EncodedPage {
    pub(super) lines: Vec<u8>,
    /// How many of the messages it covers, including those in `failures`.
    pub(super) messages: usize,
    pub(super) failures: Vec<String>,
}

/// Encodes as many messages as fit a page, and at least one.
pub(super) fn encode_page<'a>(
    messages: impl Iterator<Item = &'a Held>,
    account: Option<&ProxyAccount>,
) -> EncodedPage {
    let mut page = EncodedPage::default();
    for mut held in messages.map(Cow::Borrowed) {
        // The importer derives this mark again.
        if held.hold.original_id().is_some() {
            held.to_mut().hold.set_original_id(None);
        }
        let len = page.lines.len();
        if let Err(cause) = export_format::write(&held, account, &mut page.lines) {
            page.lines.truncate(len);
            page.failures.push(encoding_failure(&held, &cause));
        } else if len > 0 && page.lines.len() > MAX_PAGE_BYTES {
            page.lines.truncate(len);
            break;
        }
        page.messages += 1;
    }
    page
}

pub(super) fn encoding_failure(held: &Held, cause: &dyn std::fmt::Display) -> String {
    format!("the message {} cannot be encoded: {cause}", message_id::short(held.public_id().0))
}
