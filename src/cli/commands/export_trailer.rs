//! Detects truncated exports by their last line. A file may contain several exports, and
//! bulk-cancel backups, which have no such line.

use serde::{Deserialize, Serialize};

use crate::util::text::plural;

/// The last line of an export. A file without it is incomplete.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct ExportTrailer {
    pub(super) messages: usize,
    pub(super) complete: bool,
}

/// Counts the messages since the last trailer.
#[derive(Debug, Default)]
pub(super) struct TrailerChecker {
    messages: usize,
    /// Those of them that precede the first export line.
    backups: usize,
}

impl TrailerChecker {
    /// Counts a message. `is_backup` is not called once an export has begun.
    pub(super) fn add_message(&mut self, is_backup: impl FnOnce() -> bool) {
        self.backups += usize::from(!self.needs_trailer() && is_backup());
        self.messages += 1;
    }

    /// Checks the trailer on line `number`, and starts counting the next export.
    pub(super) fn add_trailer(
        &mut self,
        number: usize,
        trailer: ExportTrailer,
    ) -> Result<(), String> {
        let Self { messages, backups } = std::mem::take(self);
        if !trailer.complete {
            return Err(format!("line {number} marks the export as incomplete"));
        }
        // An export line that was given a queue or properties looks like a backup line.
        if (messages - backups..=messages).contains(&trailer.messages) {
            return Ok(());
        }
        let (stated, read) = (plural(trailer.messages, "message"), messages - backups);
        Err(format!("line {number} counts {stated}, but the export has {read}"))
    }

    /// Whether the file is incomplete if it ends here.
    pub(super) fn needs_trailer(&self) -> bool {
        self.messages > self.backups
    }

    /// The number of messages that a trailer at this point may state.
    pub(super) fn messages(&self) -> usize {
        self.messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `b` is a backup line, `e` an export line, and a digit a trailer.
    fn is_complete(lines: &str) -> bool {
        let mut checker = TrailerChecker::default();
        let mut add = |line: char| match line.to_digit(10) {
            Some(count) => {
                let trailer = ExportTrailer { messages: count as usize, complete: true };
                checker.add_trailer(1, trailer).is_ok()
            }
            None => {
                checker.add_message(|| line == 'b');
                true
            }
        };
        lines.chars().all(&mut add) && !checker.needs_trailer()
    }

    #[test]
    fn backups_do_not_hide_a_truncated_export() {
        for lines in ["0", "bb", "ee2", "ee2e1", "bbee2", "ee2bb", "bee3", "ebe3"] {
            assert!(is_complete(lines), "{lines}");
        }
        for lines in ["e", "ee3", "eee2", "ee2e", "be", "eb", "beee2", "bee4"] {
            assert!(!is_complete(lines), "{lines}");
        }
    }
}
