//! How many requests a broker has at one time: as many as it keeps up with.
//!
//! A broker that has to wait for a slave that hangs answers one request at a time, after 5 s each. All
//! that it is sent meanwhile stands in a line, and so do the sends of its other clients behind it.
//!
//! Pure: times are arguments. Owned by [`super::broker_state`].

use std::time::Duration;

/// Requests that begin together at a broker of which nothing is known for now.
const FIRST: usize = 16;
/// Requests at most.
const MOST: usize = 1_024;
/// Stock brokers take less for one request: whatever took longer stood in a line.
const IN_LINE: Duration = Duration::from_secs(10);

/// See the module.
#[derive(Debug)]
pub(super) struct Flow {
    most: usize,
    under_way: usize,
    /// There was no room for another one.
    is_short: bool,
    /// The last answer stood in a line.
    is_behind: bool,
}

impl Default for Flow {
    fn default() -> Self {
        Self { most: FIRST, under_way: 0, is_short: false, is_behind: false }
    }
}

impl Flow {
    /// Whether another request may start.
    pub(super) fn has_room(&mut self) -> bool {
        self.is_short = self.under_way >= self.most;
        !self.is_short
    }

    /// Whether lanes wait for room.
    pub(super) fn is_short(&self) -> bool {
        self.is_short
    }

    /// Whether the broker answers later than it should: then no lane has several requests under way.
    pub(super) fn is_behind(&self) -> bool {
        self.is_behind
    }

    /// For how many more there is room.
    pub(super) fn room(&self) -> usize {
        self.most.saturating_sub(self.under_way)
    }

    /// A request is under way.
    pub(super) fn started(&mut self) {
        self.under_way += 1;
    }

    /// It came back, after so long if it was sent. While answers come in time there may be twice as many
    /// each time around, if so many wait.
    pub(super) fn ended(&mut self, took: Option<Duration>) {
        self.under_way = self.under_way.saturating_sub(1);
        let Some(took) = took else { return };
        self.is_behind = took >= IN_LINE;
        if self.is_behind {
            self.most = (self.most / 2).max(1);
        } else if self.is_short {
            self.most = (self.most + 1).min(MOST);
        }
    }

    /// Nothing waits. What the broker could take says nothing of what it will when there is more.
    pub(super) fn rests(&mut self) {
        self.is_short = false;
        if self.under_way == 0 {
            self.most = self.most.min(FIRST);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const S: Duration = Duration::from_secs(1);

    /// Starts what there is room for, of more lanes than there ever is.
    fn start(flow: &mut Flow) -> usize {
        let before = flow.under_way;
        while flow.has_room() {
            flow.started();
        }
        flow.under_way - before
    }

    #[test]
    fn a_broker_that_keeps_up_soon_has_all() {
        for took in [S / 1_000, 5 * S] {
            let mut flow = Flow::default();
            let mut rounds = Vec::new();
            while rounds.last() != Some(&MOST) {
                rounds.push(start(&mut flow));
                (0..flow.under_way).for_each(|_| flow.ended(Some(took)));
            }
            assert_eq!(rounds, [16, 32, 64, 128, 256, 512, 1_024]);
            flow.rests();
            assert_eq!(start(&mut flow), FIRST);
        }
    }

    #[test]
    fn one_that_answers_one_after_the_other_has_no_long_line() {
        let mut flow = Flow::default();
        let (mut now, mut line) = (Duration::ZERO, VecDeque::new());
        let mut lengths = Vec::new();
        for _ in 0..100 {
            line.extend(std::iter::repeat_n(now, start(&mut flow)));
            lengths.push(line.len());
            now += 5 * S;
            let sent = line.pop_front().unwrap();
            flow.ended(Some(now - sent));
        }
        assert!(lengths[..20].iter().all(|length| *length <= FIRST + 2), "{lengths:?}");
        assert!(lengths[20..].iter().all(|length| *length <= 3), "{lengths:?}");
        // It is well again.
        for _ in 0..10 {
            start(&mut flow);
            (0..flow.under_way).for_each(|_| flow.ended(Some(S)));
        }
        assert!(start(&mut flow) > 500 && !flow.is_behind());
    }
}
