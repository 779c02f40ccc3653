//! Durable holding of messages: bytes, a due time and an id. Knows nothing of the wire protocol.
//!
//! ```text
//! hold ─► mail::to_writer ─► writer ─► log (write, sync) ─► receipt
//!                              ├─► mail::to_wheel ─► near ─► due channel ─► dispatch
//!                              └─► mail::to_far ─► far ─► near
//! dispatch ─► complete ─► mail::to_writer ─► COMPLETE record with the next commit
//! ```
//!
//! [`Store`] is the only type others talk to. Each room imports only those below it, in this order:
//! `message` and its like, `log`, `near`, `mail`, `far`, `find`, `writer`, `check`, `open`.

mod change;
mod check;
mod completions;
mod counts;
mod damage;
mod error;
mod far;
mod find;
mod handle;
mod layout;
mod level;
mod log;
mod mail;
mod marks;
mod message;
mod near;
mod open;
mod options;
mod outcome;
mod reader;
mod recovery;
mod space;
mod taken;
mod tally;
mod thread;
mod withdrawn;
mod writer;

pub use self::change::{ChangeError, Changed};
pub use self::check::inspect::{Damaged, Depth, SegmentReport, SlotReport, Survey, survey};
pub(crate) use self::completions::Completion;
pub use self::error::{HoldError, OpenError, ReadError};
pub use self::find::Found;
pub(crate) use self::find::LookupError;
pub use self::find::history::{End, Ending, Identity};
pub(crate) use self::find::history::{Last as LastEnds, Life, Story, Wanted as WantedEnds};
pub use self::find::keys::NotReady;
pub use self::find::list::Filter;
pub(crate) use self::find::list::whole::Whole;
pub use self::handle::{Opening, Store};
pub use self::level::Level;
pub use self::message::{
    Due, Held, Hold, Home, LaneId, LaneKey, Lsn, Pending, Place, Receipt, TimerId,
};
pub use self::near::order_gate::{Notice, Shed, Stops, Withdrawal, Withdrawn};
pub use self::options::{NEAR_BYTES, Options};
pub use self::outcome::{Outcome, Tell};
pub use self::recovery::Recovery;
pub(crate) use self::taken::Taken;
pub(crate) use self::tally::TopicCount;

#[cfg(test)]
mod tests;
