//! Time sources. Wall time decides what is due; monotonic time measures waits and latencies.
//!
//! No other module reads a clock. Tests use [`ManualClock`] to skip hours instantly and to simulate
//! wall clock steps.

pub(crate) mod steady;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::{Condvar, Mutex};
use rustix::event::{EventfdFlags, PollFd, PollFlags, eventfd, poll};
use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::time::{
    ClockId, Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, clock_gettime,
    timerfd_create, timerfd_settime,
};

/// Milliseconds since the Unix epoch, by the wall clock. Negative before 1970.
pub type EpochMs = i64;

/// A source of time.
pub trait Clock: Send + Sync + 'static {
    /// Wall time, rounded down to the millisecond: a due time `d` is reached when `d <= wall_ms()`.
    fn wall_ms(&self) -> EpochMs;
    /// Time since an arbitrary fixed point. Never decreases.
    fn monotonic(&self) -> Duration;
    /// Creates an alarm that one thread can wait on.
    fn alarm(&self) -> std::io::Result<Arc<dyn Alarm>>;
}

/// Lets one thread sleep until a wall time. [`Alarm::ring`] or a clock step wakes it early.
pub trait Alarm: Send + Sync {
    /// Blocks until the wall clock reaches `until` (`None`: no deadline), the clock is stepped, or
    /// [`Alarm::ring`] has been called since the last wait. Spurious wakeups are allowed, so
    /// callers must check the clock again.
    fn wait(&self, until: Option<EpochMs>);
    /// Wakes the waiting thread, or makes its next wait return immediately.
    fn ring(&self);
}

/// Time since the machine started. Unlike [`Clock::monotonic`], it keeps running while the machine
/// is suspended, which a lease needs.
pub(crate) fn since_boot() -> Duration {
    #[cfg(test)]
    if let Some(boot) = SIMULATED_BOOT.get() {
        return boot.elapsed();
    }
    Duration::try_from(clock_gettime(ClockId::Boottime)).unwrap_or_default()
}

/// Whole milliseconds, saturating at `i64::MAX`.
pub(crate) fn millis(duration: Duration) -> i64 {
    duration.as_millis().try_into().unwrap_or(i64::MAX)
}

#[cfg(test)]
thread_local! {
    static SIMULATED_BOOT: std::cell::Cell<Option<tokio::time::Instant>> =
        const { std::cell::Cell::new(None) };
}

/// Makes [`since_boot`] follow the runtime's clock on this thread. `None` restores the real clock.
#[cfg(test)]
pub(crate) fn simulate_boot(boot: Option<tokio::time::Instant>) {
    SIMULATED_BOOT.set(boot);
}

/// Whether this thread runs a simulation.
#[cfg(test)]
pub(crate) fn is_simulated() -> bool {
    SIMULATED_BOOT.get().is_some()
}

// === SystemClock ===

/// The operating system's clocks.
#[derive(Debug, Clone)]
pub struct SystemClock {
    start: Instant,
}

impl SystemClock {
    /// Creates a clock whose monotonic time starts now.
    #[expect(clippy::disallowed_methods, reason = "only this module reads the system clocks")]
    pub fn new() -> Self {
        Self { start: Instant::now() }
    }

    /// Wall time in nanoseconds, for measurements. Due times have millisecond precision.
    #[expect(clippy::disallowed_methods, reason = "only this module reads the system clocks")]
    pub fn wall_ns(&self) -> i64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        i64::try_from(since.as_nanos()).unwrap_or(i64::MAX)
    }
}

impl Default for SystemClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for SystemClock {
    #[expect(clippy::disallowed_methods, reason = "only this module reads the system clocks")]
    fn wall_ms(&self) -> EpochMs {
        match SystemTime::now().duration_since(UNIX_EPOCH) {
            Ok(since) => millis(since),
            // Round away from zero, so that times before 1970 are rounded down too.
            Err(before) => {
                let ms = before.duration().as_nanos().div_ceil(1_000_000);
                i64::try_from(ms).map_or(i64::MIN, |ms| -ms)
            }
        }
    }

    fn monotonic(&self) -> Duration {
        self.start.elapsed()
    }

    fn alarm(&self) -> std::io::Result<Arc<dyn Alarm>> {
        Ok(Arc::new(SystemAlarm::new()?))
    }
}

/// A `timerfd` on the real-time clock, plus an `eventfd` for explicit wakeups.
///
/// The kernel fires the timer within tens of microseconds of its absolute time and cancels it when
/// the wall clock is set, so neither precision nor a clock step needs polling.
struct SystemAlarm {
    timer: OwnedFd,
    wakeup: OwnedFd,
}

impl SystemAlarm {
    fn new() -> std::io::Result<Self> {
        let timer = timerfd_create(
            TimerfdClockId::Realtime,
            TimerfdFlags::CLOEXEC | TimerfdFlags::NONBLOCK,
        )?;
        let wakeup = eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?;
        Ok(Self { timer, wakeup })
    }

    /// Sets the deadline. Fails with `CANCELED` if the clock was stepped since the last call.
    fn arm(&self, until: Option<EpochMs>) -> Result<Itimerspec, Errno> {
        // Zero would disarm the timer, which also disables clock step notifications.
        let at = until.unwrap_or(i64::MAX / 2_000_000).max(1);
        let value =
            Timespec { tv_sec: at.div_euclid(1000), tv_nsec: at.rem_euclid(1000) * 1_000_000 };
        let interval = Timespec { tv_sec: 0, tv_nsec: 0 };
        timerfd_settime(
            &self.timer,
            TimerfdTimerFlags::ABSTIME | TimerfdTimerFlags::CANCEL_ON_SET,
            &Itimerspec { it_interval: interval, it_value: value },
        )
    }
}

impl Alarm for SystemAlarm {
    fn wait(&self, until: Option<EpochMs>) {
        match self.arm(until) {
            Ok(_) => {}
            Err(Errno::CANCELED) => return,
            Err(err) => {
                tracing::error!(%err, "timerfd_settime failed; waiting 1 ms instead");
                std::thread::sleep(Duration::from_millis(1));
                return;
            }
        }
        let mut fds =
            [PollFd::new(&self.timer, PollFlags::IN), PollFd::new(&self.wakeup, PollFlags::IN)];
        // An interrupted poll is a spurious wakeup, which callers expect.
        if poll(&mut fds, None).is_ok() && !fds[1].revents().is_empty() {
            let mut count = [0; 8];
            // Resets the counter; its value does not matter.
            let _drained = rustix::io::read(&self.wakeup, &mut count);
        }
    }

    fn ring(&self) {
        // Fails only if the counter is full, in which case a wakeup is already pending.
        let _rung = rustix::io::write(&self.wakeup, &1u64.to_ne_bytes());
    }
}

// === ManualClock ===

/// A manually controlled clock for tests. Clones share the same time.
#[derive(Clone)]
pub struct ManualClock {
    shared: Arc<ManualTime>,
}

struct ManualTime {
    wall_ms: AtomicI64,
    monotonic_us: AtomicU64,
    alarms: Mutex<Vec<Arc<ManualAlarm>>>,
}

impl ManualClock {
    /// Creates a clock that is stopped at `wall_ms`.
    pub fn new(wall_ms: EpochMs) -> Self {
        let shared = ManualTime {
            wall_ms: AtomicI64::new(wall_ms),
            monotonic_us: AtomicU64::new(0),
            alarms: Mutex::default(),
        };
        Self { shared: Arc::new(shared) }
    }

    /// Advances both wall time and monotonic time.
    pub fn advance(&self, by: Duration) {
        let us = u64::try_from(by.as_micros()).unwrap_or(u64::MAX);
        self.shared.monotonic_us.fetch_add(us, Ordering::SeqCst);
        self.set_wall(self.wall_ms().saturating_add(millis(by)));
    }

    /// Steps the wall clock forward or backward. Monotonic time is not affected.
    pub fn set_wall(&self, wall_ms: EpochMs) {
        self.shared.wall_ms.store(wall_ms, Ordering::SeqCst);
        for alarm in self.shared.alarms.lock().iter() {
            alarm.ring();
        }
    }

    /// Whether the thread with this name waits for an alarm that has not rung.
    #[cfg(test)]
    pub(crate) fn is_asleep(&self, thread: &str) -> bool {
        self.shared.alarms.lock().iter().any(|alarm| {
            let rung = alarm.rung.lock();
            !*rung && alarm.sleeper.lock().as_ref().is_some_and(|it| it.name() == Some(thread))
        })
    }
}

impl Clock for ManualClock {
    fn wall_ms(&self) -> EpochMs {
        self.shared.wall_ms.load(Ordering::SeqCst)
    }

    fn monotonic(&self) -> Duration {
        Duration::from_micros(self.shared.monotonic_us.load(Ordering::SeqCst))
    }

    fn alarm(&self) -> std::io::Result<Arc<dyn Alarm>> {
        let alarm = Arc::new(ManualAlarm {
            time: Arc::downgrade(&self.shared),
            rung: Mutex::new(false),
            wakeup: Condvar::new(),
            sleeper: Mutex::default(),
        });
        self.shared.alarms.lock().push(Arc::clone(&alarm));
        Ok(alarm)
    }
}

struct ManualAlarm {
    time: std::sync::Weak<ManualTime>,
    rung: Mutex<bool>,
    wakeup: Condvar,
    sleeper: Mutex<Option<std::thread::Thread>>,
}

impl Alarm for ManualAlarm {
    fn wait(&self, until: Option<EpochMs>) {
        let reached = || {
            let now = self.time.upgrade().map(|time| time.wall_ms.load(Ordering::SeqCst));
            matches!((now, until), (Some(now), Some(until)) if until <= now)
        };
        let mut rung = self.rung.lock();
        *self.sleeper.lock() = Some(std::thread::current());
        while !*rung && !reached() {
            self.wakeup.wait(&mut rung);
        }
        *self.sleeper.lock() = None;
        *rung = false;
    }

    fn ring(&self) {
        *self.rung.lock() = true;
        self.wakeup.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn system_alarm_returns_at_its_time_and_when_rung() {
        let clock = SystemClock::new();
        let alarm = clock.alarm().unwrap();
        let until = clock.wall_ms() + 20;
        while clock.wall_ms() < until {
            alarm.wait(Some(until));
        }
        alarm.ring();
        alarm.wait(None);
        alarm.wait(Some(0));
        alarm.wait(Some(-5));
    }

    #[test]
    fn manual_alarm_wakes_when_the_clock_reaches_its_time() {
        let clock = ManualClock::new(1_000);
        let alarm = clock.alarm().unwrap();
        let waiter = {
            let (clock, alarm) = (clock.clone(), Arc::clone(&alarm));
            std::thread::spawn(move || {
                while clock.wall_ms() < 5_000 {
                    alarm.wait(Some(5_000));
                }
                clock.wall_ms()
            })
        };
        clock.advance(Duration::from_secs(3));
        clock.set_wall(7_000);
        assert_eq!(waiter.join().unwrap(), 7_000);
        assert_eq!(clock.monotonic(), Duration::from_secs(3));
    }
}
