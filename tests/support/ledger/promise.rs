//! Whether a message has to arrive.

/// What the responses so far have promised about a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Promise {
    #[default]
    Arrives,
    /// It may or may not arrive: its send was not acknowledged, or a cancel was not confirmed.
    Open,
    /// It was reported as cancelled or replaced, and must not arrive.
    Cancelled,
    /// It must not arrive for this other reason, such as a rollback.
    Forbidden(&'static str),
}

impl Promise {
    pub fn of_send(is_acknowledged: bool) -> Self {
        if is_acknowledged { Self::Arrives } else { Self::Open }
    }

    /// Records the [outcome](super::outcome) of a cancel.
    pub fn record_cancel(&mut self, outcome: &str) {
        match outcome {
            "never" => *self = Self::Cancelled,
            "maybe" | "undecided" => self.allow_loss(),
            "delivered" | "unknown" => {}
            _ => panic!("a cancel cannot have the outcome {outcome:?}"),
        }
    }

    /// The message need not arrive any more. One that must not arrive stays so.
    pub fn allow_loss(&mut self) {
        if *self == Self::Arrives {
            *self = Self::Open;
        }
    }

    /// A proxy has shown that it stored or delivered the message. One that must not arrive stays so.
    pub fn require_arrival(&mut self) {
        if *self == Self::Open {
            *self = Self::Arrives;
        }
    }
}
