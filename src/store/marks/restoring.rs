//! The marks of a message that an operator brings back.

use super::Mark;
use crate::domain::stamp::Stamp;
use crate::store::message::Hold;

impl Hold {
    /// Turns a withdrawn message into a new one, which the old one's cancel records do not cover.
    /// `stamp` applies if it has a name.
    pub(crate) fn renew_for_restore(&mut self, stamp: Stamp) {
        self.remove_marks(|mark| {
            matches!(
                mark,
                Mark::OriginalId(_)
                    | Mark::JournalId(_)
                    | Mark::Origin(_)
                    | Mark::FormerBroker(_)
                    | Mark::Restored
                    | Mark::Stamp(_)
                    | Mark::Transaction(_)
                    | Mark::LegacyTransaction(..)
            )
        });
        if self.name().is_some() {
            self.add_mark(&Mark::Stamp(stamp));
        }
    }
}
