//! The floor of a completed message also says how that message has completed. A cancel by name
//! that finds nothing pending reports this.

use super::{CHECK_BACK_WINDOWS_MS, CancelCause, CancelRecord};
use crate::clock::EpochMs;
use crate::domain::ending::{Fate, NameEnding};

/// How long after its completion a floor is certain to be that of the name's last message. The
/// floor of any later message is kept at least that long.
const CURRENT_FOR_MS: i64 = CHECK_BACK_WINDOWS_MS[0];

/// The position is the stored code. `None` is the floor of a request, which has no message. Release
/// 0.6.0 writes 0 for every floor.
const FATES: [Option<Fate>; 5] = [
    Some(Fate::Unknown),
    None,
    Some(Fate::Cancelled),
    Some(Fate::MayArrive),
    Some(Fate::Delivered),
];

impl CancelCause {
    /// `ended_s` is in epoch seconds, or 0 if it is unknown.
    pub(in crate::store) fn floor(time: u64, fate_code: u8, ended_s: u32) -> Self {
        let fate = FATES.get(usize::from(fate_code)).copied().unwrap_or(Some(Fate::Unknown));
        Self::Floor { time, fate, ended_s }
    }
}

impl CancelRecord {
    /// Turns a floor into that of a message that has completed at `at_ms`.
    pub(crate) fn with_fate(mut self, new: Fate, at_ms: EpochMs) -> Self {
        if let CancelCause::Floor { fate, ended_s, .. } = &mut self.cause {
            *fate = Some(new);
            *ended_s = u32::try_from(at_ms / 1_000).unwrap_or(0);
            self.latest_due_ms = self.latest_due_ms.max(at_ms.saturating_add(CURRENT_FOR_MS));
        }
        self
    }

    /// The arguments of [`CancelCause::floor`]. Both are 0 unless it is a floor.
    pub(crate) fn fate_code_and_time(&self) -> (u8, u32) {
        let CancelCause::Floor { fate, ended_s, .. } = self.cause else { return (0, 0) };
        (FATES.iter().position(|it| *it == fate).unwrap_or(0) as u8, ended_s)
    }

    /// Release 0.6.0 rejects an exported floor that has the time of a completion.
    pub(super) fn without_completion_time(mut self) -> Self {
        if let CancelCause::Floor { ended_s, .. } = &mut self.cause {
            *ended_s = 0;
        }
        self
    }

    /// The latest time at which its message can have completed. `None` unless it is a floor that
    /// records this.
    pub(in crate::store) fn ended_by_ms(&self) -> Option<EpochMs> {
        match self.cause {
            CancelCause::Floor { fate: Some(_), ended_s, .. } if ended_s > 0 => {
                Some(i64::from(ended_s) * 1_000 + 999)
            }
            _ => None,
        }
    }

    /// Whether it is a floor from an evacuation or from release 0.6.0, whose message may have
    /// completed at any time.
    pub(in crate::store) fn is_untimed_ending(&self) -> bool {
        matches!(self.cause, CancelCause::Floor { fate: Some(_), ended_s: 0, .. })
    }

    /// `None` unless it is the floor of a message.
    pub(in crate::store) fn ending(&self, now_ms: EpochMs) -> Option<NameEnding> {
        let CancelCause::Floor { time, fate: Some(fate), ended_s } = self.cause else {
            return None;
        };
        let earliest_ms = match ended_s {
            0 => (time / 1_000).cast_signed(),
            _ => i64::from(ended_s) * 1_000,
        };
        let is_current = now_ms < earliest_ms.saturating_add(CURRENT_FOR_MS);
        // An outdated warning is harmless, and a broker can be stalled for any length of time.
        let fate = if is_current || fate == Fate::MayArrive { fate } else { Fate::Unknown };
        Some(NameEnding { stamp_time: time, fate })
    }

    /// Whether this record, which has the same key and is kept as long, makes `other` needless.
    pub(in crate::store) fn supersedes(&self, other: &Self) -> bool {
        match (self.cause, other.cause) {
            (
                CancelCause::Floor { time, fate, .. },
                CancelCause::Floor { time: other_time, fate: other_fate @ Some(_), .. },
            ) => fate.is_some() && (other_time, other_fate) <= (time, fate),
            _ => other.floor_time() <= self.floor_time(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: EpochMs = 1_800_000_000_000;

    fn floor(time: u64) -> CancelRecord {
        CancelRecord::floor(b"Orders", "order-1", time, NOW, "broker-a")
    }

    #[test]
    fn a_fate_is_stored_and_lapses_unless_the_message_may_arrive() {
        for (fate, later) in [
            (Fate::Cancelled, Fate::Unknown),
            (Fate::Delivered, Fate::Unknown),
            (Fate::MayArrive, Fate::MayArrive),
        ] {
            let record = floor(7).with_fate(fate, NOW);
            let mut bytes = Vec::new();
            record.encode(&mut bytes);
            assert_eq!(CancelRecord::decode(&bytes), Some(record));
            let fate_at = |now_ms| record.ending(now_ms).unwrap().fate;
            assert_eq!([NOW, NOW + CURRENT_FOR_MS].map(fate_at), [fate, later]);
        }
        assert_eq!(floor(7).ending(NOW), None);
    }

    #[test]
    fn the_end_of_a_message_is_never_too_early() {
        let delivered = floor(7).with_fate(Fate::Delivered, NOW + 500);
        assert_eq!(delivered.ended_by_ms(), Some(NOW + 999));
        let evacuated = delivered.without_completion_time();
        assert_eq!([evacuated, floor(7)].map(|it| it.ended_by_ms()), [None; 2]);
        let is_untimed = [delivered, evacuated, floor(7)].map(|it| it.is_untimed_ending());
        assert_eq!(is_untimed, [false, true, false]);
    }

    #[test]
    fn an_exported_floor_has_no_place_for_an_earlier_release() {
        let bytes = floor(7).with_fate(Fate::Delivered, NOW).export();
        assert_eq!(bytes[16..32], floor(7).export()[16..32]);
    }

    #[test]
    fn the_floor_of_a_request_does_not_supersede_that_of_a_message() {
        let delivered = |time| floor(time).with_fate(Fate::Delivered, NOW);
        assert!(!floor(9).supersedes(&delivered(7)));
        assert!(!floor(7).with_fate(Fate::Unknown, NOW).supersedes(&delivered(7)));
        assert!(delivered(8).supersedes(&delivered(7)) && delivered(8).supersedes(&floor(7)));
    }
}
