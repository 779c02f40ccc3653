//! Decides cheaply whether a buffered frame may request a delay.

use crate::remoting::frame::SerializeType;
use crate::remoting::header_peek::HeaderPeek;
use crate::remoting::scan;
use crate::session::local_requests;

/// The part of a frame that may request a delay.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DelayCandidate {
    Header,
    Body,
}

/// The part of the frame that may request a delay or refer to held messages. `None` means that the
/// frame is certainly safe to relay.
pub(super) fn delay_candidate(
    serialize: SerializeType,
    header: &[u8],
    peek: Option<HeaderPeek>,
) -> Option<DelayCandidate> {
    let is_local_request = match peek {
        Some(peek) => local_requests::CODES.contains(&peek.code) && !peek.is_response(),
        None => scan::may_end_transaction(header),
    };
    if is_local_request || scan::may_ask_for_delay(serialize, header) {
        Some(DelayCandidate::Header)
    } else {
        scan::may_be_batch(serialize, header).then_some(DelayCandidate::Body)
    }
}

pub(super) fn body_has_delay(frame: &[u8], header_end: usize, len: usize) -> bool {
    scan::body_names_a_delay(frame.get(header_end..len).unwrap_or_default())
}
