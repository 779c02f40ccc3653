//! What to do with a send: relay, hold or refuse; and how a send becomes a held record.
//!
//! Pure except for handing the record to the store. Called by [`crate::session`] for frames that
//! may ask for a delay; never waits for the network.

pub(crate) mod batch;
pub mod decide;
pub mod delay;
pub(crate) mod half_message;
pub mod hold;
mod java_number;
pub(crate) mod observe_mode;
pub mod order;
mod request_reply;
pub(crate) mod signature_status;
pub(crate) mod transaction_marks;
pub(crate) mod validate;
