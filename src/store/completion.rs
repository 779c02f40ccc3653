//! The ways in which a message completes.

/// The discriminant is stored in the history, in cancel records and in journals.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Completion {
    /// A broker stored the message.
    Delivered = 0,
    /// It was cancelled before any delivery attempt whose result is unknown.
    Cancelled = 1,
    /// It was cancelled, but a broker may have it.
    MaybeDelivered = 2,
    /// Another proxy owns it.
    Transferred = 3,
}

impl Completion {
    pub(crate) fn from_code(code: u8) -> Option<Self> {
        [Self::Delivered, Self::Cancelled, Self::MaybeDelivered, Self::Transferred]
            .into_iter()
            .find(|completion| *completion as u8 == code)
    }

    pub(crate) fn of_cancel(maybe_sent: bool) -> Self {
        if maybe_sent { Self::MaybeDelivered } else { Self::Cancelled }
    }

    pub(crate) fn is_cancel(self) -> bool {
        matches!(self, Self::Cancelled | Self::MaybeDelivered)
    }
}
