//! The state of a group's export, which the client passes from page to page.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::clock::EpochMs;

/// Ten minutes. A proxy loads over a million messages a minute.
const MAX_WAITS: u32 = 2_400;
/// Five seconds. A load that pauses for longer needs an operator.
const MAX_IDLE_WAITS: u32 = 20;
/// The cursor must fit a URL.
const MAX_LOSSES: usize = 4;
const MAX_LOSS_BYTES: usize = 1_000;

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// Relative times count from it, in every page and at every proxy.
    pub(super) now_ms: EpochMs,
    /// How often the export has waited to begin. Zero once it has begun.
    waits: u32,
    /// The latest of those waits, during which no load was running.
    idle_waits: u32,
    /// The unfinished parts, by store id.
    pub(super) parts: BTreeMap<String, Part>,
    /// The first reasons why the export is incomplete.
    losses: Vec<String>,
}

/// One proxy's own export.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Part {
    /// `None` before its first page.
    pub(super) after: Option<String>,
    /// The proxy's [`super::part::PartResponse::ownership`] before any part began.
    pub(super) ownership: u64,
}

impl Cursor {
    pub(super) fn new(now_ms: EpochMs) -> Self {
        Self { now_ms, ..Self::default() }
    }

    /// For a cursor that is not complete.
    pub(super) fn has_begun(&self) -> bool {
        !self.parts.is_empty() || self.has_losses()
    }

    /// An incomplete export always has another cursor, whose request fails. So no client can
    /// mistake it for a complete one.
    pub(super) fn is_complete(&self) -> bool {
        self.parts.is_empty() && !self.has_losses()
    }

    /// Returns false if the export has waited long enough.
    pub(super) fn count_wait(&mut self, is_loading: bool) -> bool {
        self.waits = self.waits.saturating_add(1);
        self.idle_waits = if is_loading { 0 } else { self.idle_waits.saturating_add(1) };
        self.waits <= MAX_WAITS && self.idle_waits <= MAX_IDLE_WAITS
    }

    pub(super) fn add_losses(&mut self, losses: impl IntoIterator<Item = String>) {
        for mut loss in losses {
            loss.truncate(loss.floor_char_boundary(MAX_LOSS_BYTES));
            if self.losses.len() < MAX_LOSSES && !self.losses.contains(&loss) {
                self.losses.push(loss);
            }
        }
    }

    pub(super) fn has_losses(&self) -> bool {
        !self.losses.is_empty()
    }

    pub(super) fn describe_losses(&self) -> String {
        self.losses.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_long_only_for_a_running_load() {
        let waits = |is_loading| {
            let mut cursor = Cursor::new(0);
            (0..10_000).take_while(|_| cursor.count_wait(is_loading)).count()
        };
        assert_eq!([false, true].map(waits), [20, 2_400]);
    }

    #[test]
    fn losses_are_bounded_and_keep_the_export_from_completing() {
        let mut cursor = Cursor::new(0);
        assert!(cursor.is_complete());
        cursor.add_losses((0..100).map(|n| format!("{}{}", n / 2, "损".repeat(1_000))));
        assert!(cursor.has_begun() && !cursor.is_complete());
        assert_eq!(cursor.losses.concat().len(), MAX_LOSSES * MAX_LOSS_BYTES);
        assert!(cursor.losses[3].starts_with('3'));
    }
}
