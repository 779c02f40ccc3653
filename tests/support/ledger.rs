//! What responses promise about messages, and the audit that compares it with what has arrived.
//!
//! A suite keeps a [`Promise`] and [`DueTimes`] for each message, and updates them with the
//! [`outcome`] of each change. At the end, an [`Audit`] finds the messages that were lost, early,
//! forbidden, repeated without a cause or never sent. The suite adds only the rules of its own
//! subject, such as content, order, and which of its faults explain a duplicate.

mod audit;
mod due_times;
pub mod outcome;
mod promise;

pub use self::audit::{Audit, Expected};
pub use self::due_times::DueTimes;
pub use self::promise::Promise;
