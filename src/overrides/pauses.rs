//! What a new pause or skip makes of the one that is in force.

use super::{Override, Overrides, Pause};
use crate::clock::EpochMs;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PauseKind {
    Topic,
    Series,
}

/// A request for a pause or a skip.
#[derive(Debug, Clone)]
pub(crate) struct NewPause {
    pub(crate) kind: PauseKind,
    /// The topic, or the [`super::series_key`].
    pub(crate) key: String,
    pub(crate) pause: Pause,
    pub(crate) may_shorten: bool,
}

impl NewPause {
    /// The pause of the same topic or series, which may have ended.
    pub(crate) fn stored_in<'a>(&self, all: &'a Overrides) -> Option<&'a Pause> {
        match self.kind {
            PauseKind::Topic => all.paused.get(&self.key),
            PauseKind::Series => all.series_pauses.get(&self.key),
        }
    }

    /// The pause that [`Self::apply`] would leave.
    pub(crate) fn result(&self, all: &Overrides, now_ms: EpochMs) -> Pause {
        match self.stored_in(all) {
            Some(earlier) if !self.may_shorten => combine(earlier, self.pause.clone(), now_ms),
            _ => self.pause.clone(),
        }
    }

    pub(crate) fn apply(&self, all: &mut Overrides, now_ms: EpochMs) {
        let pause = Some(self.result(all, now_ms));
        let value = match self.kind {
            PauseKind::Topic => Override::Pause(pause),
            PauseKind::Series => Override::SeriesPause(pause),
        };
        all.set(&self.key, value, now_ms);
    }
}

/// Has the end, author and reason of the one that ends later, in either order of arrival. Only a skip
/// replaces a skip.
fn combine(earlier: &Pause, new: Pause, now_ms: EpochMs) -> Pause {
    let has_new_reason = !new.reason.is_empty() && new.reason != earlier.reason;
    let is_repeat = earlier.until_ms == new.until_ms && !has_new_reason;
    let keeps_end = earlier.until_ms > new.until_ms || is_repeat;
    match (earlier.is_skip(), new.is_skip()) {
        (true, true) if is_repeat => earlier.clone(),
        (true, false) if keeps_end => Pause { since_ms: new.since_ms, ..earlier.clone() },
        (false, _) if keeps_end => earlier.clone(),
        (false, true) if earlier.until_ms >= now_ms => Pause { since_ms: earlier.since_ms, ..new },
        _ => new,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: EpochMs = 10;

    fn pause(since_ms: EpochMs, until_ms: EpochMs, by: &str) -> Pause {
        Pause { since_ms, until_ms, reason: String::new(), by: by.to_owned() }
    }

    fn after(requests: [&Pause; 2], may_shorten: bool) -> Pause {
        let mut all = Overrides::default();
        for pause in requests.map(Pause::clone) {
            let new = NewPause { kind: PauseKind::Series, key: "t job".into(), pause, may_shorten };
            new.apply(&mut all, NOW_MS);
        }
        all.series_pauses.remove("t job").unwrap()
    }

    #[test]
    fn two_requests_give_the_same_pause_in_either_order() {
        let (short, long, skip) = (pause(1, 20, "ann"), pause(2, 90, "bob"), pause(50, 50, "eve"));
        for (one, other, expected) in
            [(&short, &long, &long), (&skip, &long, &long), (&short, &skip, &pause(1, 50, "eve"))]
        {
            assert_eq!(after([one, other], false), *expected);
            assert_eq!(after([other, one], false), *expected);
            assert_eq!(after([other, one], true), *one);
        }
    }

    #[test]
    fn a_repeat_keeps_the_author_and_an_ended_pause_does_not_widen_a_skip() {
        let first = Pause { reason: "outage".into(), ..pause(1, 90, "ann") };
        assert_eq!(after([&first, &pause(2, 90, "bob")], false), first);
        let reworded = Pause { reason: "repair".into(), ..pause(2, 90, "bob") };
        assert_eq!(after([&first, &reworded], false), reworded);
        let skip = pause(50, 50, "eve");
        // A peer gets a short pause with the end of the skip.
        assert_eq!(after([&skip, &pause(1, 50, "ann")], false), pause(1, 50, "eve"));
        assert_eq!(after([&pause(1, 5, "ann"), &skip], false), skip);
        assert_eq!(after([&pause(70, 70, "ann"), &skip], false), skip);
    }
}
