//! The requests of the order mix, in the order of their send times.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::bench::options::{Mix, MixVariant};

const SHORT_TIMEOUT: Duration = Duration::from_mins(4);
const USUAL_TIMEOUT: Duration = Duration::from_mins(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Order,
    Cancel,
    /// A hold without a name, the control for latency.
    Control,
    /// A send without a delay, the control for lateness.
    Direct,
}

/// Times count from the start of the run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Request {
    pub(super) at: Duration,
    pub(super) kind: Kind,
    pub(super) order: usize,
    pub(super) due: Duration,
}

pub(super) fn requests(
    mix: Mix,
    orders: usize,
    max_delay: Duration,
) -> impl Iterator<Item = Request> {
    let mut rng = StdRng::seed_from_u64(1);
    let interval = mix.duration.div_f64(orders as f64);
    // 2 to 40 s, or less in a run of under a minute.
    let shortest = mix.duration.min(Duration::from_mins(1)) / 30;
    let mut waiting = BinaryHeap::new();
    (0..orders).flat_map(move |order| {
        let period = interval.mul_f64(order as f64)..interval.mul_f64((order + 1) as f64);
        let mut add = |kind, at, due| waiting.push(Reverse(Request { at, kind, order, due }));
        let [at, control_at] = [(); 2].map(|()| rng.random_range(period.clone()));
        let end = at + rng.random_range(shortest..20 * shortest);
        // These keep segments in use, and are cancelled in sealed files.
        let is_slow = mix.duration > SHORT_TIMEOUT && order % 200 < 10;
        if order % 10 == 0 {
            add(Kind::Order, at, if is_slow { at + SHORT_TIMEOUT } else { end });
            let direct_at = Duration::from_millis(control_at.as_millis() as u64 + 1);
            add(Kind::Direct, direct_at, direct_at);
        } else {
            let timeout = match (rng.random_range(0..10), mix.variant.is_wide()) {
                (0..2, _) | (2..5, true) => SHORT_TIMEOUT,
                (2..9, false) => USUAL_TIMEOUT,
                _ => rng.random_range(USUAL_TIMEOUT..max_delay),
            };
            add(Kind::Order, at, at + timeout);
            add(Kind::Cancel, if is_slow { at + timeout * 7 / 8 } else { end }, at + timeout);
        }
        if order % 4 == 1 {
            add(Kind::Control, control_at, control_at + USUAL_TIMEOUT);
        }
        let next = || {
            waiting.peek().filter(|Reverse(it)| it.at < period.end)?;
            waiting.pop().map(|Reverse(it)| it)
        };
        Vec::from_iter(std::iter::from_fn(next))
    })
}

impl MixVariant {
    fn is_wide(self) -> bool {
        matches!(self, Self::Wide | Self::Pair)
    }
}
