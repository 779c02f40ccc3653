//! A wall clock that does not follow a step of the machine's clock until the step is accepted.
//!
//! Meanwhile it continues from the time before the step. So a clock that is wrong for a while
//! affects nothing: no delivery, no new due time, no series and no retention.

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use super::{Alarm, Clock, EpochMs, millis, since_boot};

/// Clocks that differ by no more than this agree. A broker reports its time in whole seconds, and
/// its response takes a while.
pub(crate) const MAX_SKEW_MS: i64 = 5_000;

/// Clones share the same time.
#[derive(Clone)]
pub(crate) struct SteadyClock(Arc<Shared>);

struct Shared {
    machine: Arc<dyn Clock>,
    /// The accepted wall time minus the time since boot. Only a step changes that difference.
    offset_ms: AtomicI64,
    alarms: Mutex<Vec<Weak<dyn Alarm>>>,
}

impl SteadyClock {
    pub(crate) fn new(machine: Arc<dyn Clock>) -> Self {
        let offset_ms = AtomicI64::new(machine.wall_ms().saturating_sub(millis(since_boot())));
        Self(Arc::new(Shared { machine, offset_ms, alarms: Mutex::default() }))
    }

    /// How far the machine's clock has stepped forward from this one.
    pub(crate) fn pending_step_ms(&self) -> Option<i64> {
        self.step_to(self.0.machine.wall_ms())
    }

    pub(crate) fn accept_step(&self, step_ms: i64) {
        self.0.offset_ms.fetch_add(step_ms, Ordering::SeqCst);
        self.0.alarms.lock().iter().filter_map(Weak::upgrade).for_each(|alarm| alarm.ring());
    }

    fn step_to(&self, machine_ms: EpochMs) -> Option<i64> {
        let offset_ms = machine_ms.saturating_sub(millis(since_boot()));
        let step_ms = offset_ms.saturating_sub(self.0.offset_ms.load(Ordering::SeqCst));
        (step_ms.saturating_abs() > MAX_SKEW_MS).then_some(step_ms)
    }
}

impl Clock for SteadyClock {
    fn wall_ms(&self) -> EpochMs {
        let machine_ms = self.0.machine.wall_ms();
        machine_ms.saturating_sub(self.step_to(machine_ms).unwrap_or(0))
    }

    fn monotonic(&self) -> Duration {
        self.0.machine.monotonic()
    }

    fn alarm(&self) -> std::io::Result<Arc<dyn Alarm>> {
        let inner = self.0.machine.alarm()?;
        self.0.alarms.lock().push(Arc::downgrade(&inner));
        Ok(Arc::new(SteadyAlarm { clock: self.clone(), inner }))
    }
}

struct SteadyAlarm {
    clock: SteadyClock,
    inner: Arc<dyn Alarm>,
}

impl Alarm for SteadyAlarm {
    fn wait(&self, until: Option<EpochMs>) {
        let step_ms = self.clock.pending_step_ms().unwrap_or(0);
        self.inner.wait(until.map(|until| until.saturating_add(step_ms)));
    }

    fn ring(&self) {
        self.inner.ring();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::{ManualClock, simulate_boot};

    const START: EpochMs = 1_800_000_000_000;
    const DAY_MS: i64 = 86_400_000;

    #[tokio::test(start_paused = true)]
    async fn follows_only_small_or_accepted_steps() {
        simulate_boot(Some(tokio::time::Instant::now()));
        let machine = ManualClock::new(START);
        let clock = SteadyClock::new(Arc::new(machine.clone()));
        machine.set_wall(START - MAX_SKEW_MS);
        assert_eq!((clock.wall_ms(), clock.pending_step_ms()), (START - MAX_SKEW_MS, None));

        tokio::time::advance(Duration::from_secs(10)).await;
        let now_ms = START + 10_000;
        for step_ms in [-DAY_MS, DAY_MS] {
            machine.set_wall(now_ms + step_ms);
            assert_eq!((clock.wall_ms(), clock.pending_step_ms()), (now_ms, Some(step_ms)));
        }
        clock.accept_step(DAY_MS);
        assert_eq!((clock.wall_ms(), clock.pending_step_ms()), (now_ms + DAY_MS, None));
        simulate_boot(None);
    }
}
