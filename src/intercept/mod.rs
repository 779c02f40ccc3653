//! What to do with a send: relay, hold or refuse; and how a send becomes a held record.
//!
//! Pure except for handing the record to the store. Called by [`crate::session`] for frames that
//! may ask for a delay; never waits for the network.

pub(crate) mod batch;
pub mod decide;
pub mod delay;
pub(crate) mod half;
pub mod hold;
pub(crate) mod moved;
mod number;
pub(crate) mod observed;
pub mod order;
mod request;
pub(crate) mod signature_status;
pub(crate) mod transaction_marks;
pub(crate) mod validate;
