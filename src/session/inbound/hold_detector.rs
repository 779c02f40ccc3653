//! Tells from the start of a large frame whether it is a send that is to be held.

use bytes::Bytes;

use crate::admission::{HoldScope, topic_of};
use crate::intercept::decide::{Decision, decide};
use crate::remoting::batch::{Entries, put_entry};
use crate::remoting::command::Command;
use crate::remoting::frame::SerializeType;
use crate::remoting::header::Header;
use crate::remoting::scan::body_names_a_delay;
use crate::remoting::send::Send;
use crate::session::context::RequestContext;

pub(super) struct HoldDetector {
    /// The request, without its real body.
    pub(super) request: Command,
    /// The length of the batch entries that have been examined.
    examined: usize,
}

impl HoldDetector {
    /// `None` if the header is unreadable.
    pub(super) fn new(serialize: SerializeType, header: &[u8]) -> Option<Self> {
        let header = Header::decode(serialize, header).ok()?;
        Some(Self { request: Command { serialize, header, body: Bytes::new() }, examined: 0 })
    }

    pub(super) fn is_batch(&self) -> bool {
        Send::of(&self.request.header).is_some_and(|it| it.is_batch())
    }

    /// Whether the frame is known to be a hold. `body` is the part that has been received. A batch
    /// needs the properties of a delayed message for that, which follow the message's body.
    pub(super) fn detect(&mut self, body: &[u8], context: &RequestContext) -> bool {
        if self.request.is_response()
            || context.admission.scope(topic_of(&self.request)) != HoldScope::Held
        {
            return false;
        }
        if !self.is_batch() {
            return self.is_hold(context);
        }
        let mut entries = Entries::new(body.get(self.examined..).unwrap_or_default());
        while let Some(Ok(entry)) = entries.next() {
            // The first message stands for all if the delay is in the header.
            let may_be_delayed = self.examined == 0 || body_names_a_delay(entry.properties.bytes());
            self.examined = body.len() - entries.remaining_len();
            let mut alone = Vec::new();
            if may_be_delayed && put_entry(&mut alone, 0, b"-", entry.properties.bytes()).is_some()
            {
                self.request.body = alone.into();
                if self.is_hold(context) {
                    return true;
                }
            }
        }
        false
    }

    fn is_hold(&self, context: &RequestContext) -> bool {
        let parts = &context.shared.parts;
        let known_policy = context.admission.policy(&parts.policy);
        let policy = known_policy.as_deref().unwrap_or(&parts.policy);
        let is_master = context.port.broker.id == 0;
        let decision = decide(&self.request, parts.clock.wall_ms(), is_master, policy);
        matches!(decision, Decision::Hold { .. })
    }
}
