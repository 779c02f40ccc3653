//! Whether a master refuses all writes with code 14, as it does while its disk is full. A delayed
//! send then gets that response too, so that its client moves on to another master.
//!
//! Deliveries and journal entries show it at no cost. Without a recent one, [`super::write_check`]
//! asks the broker.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::remoting::code::response::{SERVICE_NOT_AVAILABLE, is_stored};
use crate::remoting::command::Command;
use crate::util::single_flight::SingleFlight;

/// From this age of the last result on, a send starts a check in the background.
const REFRESH_AGE: Duration = Duration::from_secs(2);
/// From this age on, it waits for the check.
const STALE_AGE: Duration = Duration::from_secs(5);
/// How long a refusal applies if no probe confirms or ends it. Brokers check their disks as often.
const REFUSAL_TTL: Duration = Duration::from_secs(10);

/// The status of each master, by name.
#[derive(Debug, Default)]
pub(crate) struct WriteStatuses(Mutex<BTreeMap<String, Arc<WriteStatus>>>);

impl WriteStatuses {
    pub(crate) fn of(&self, broker: &str) -> Arc<WriteStatus> {
        Arc::clone(self.0.lock().entry(broker.to_owned()).or_default())
    }
}

#[derive(Debug, Default)]
pub(crate) struct WriteStatus {
    state: Mutex<State>,
    pub(in crate::upstream) check: SingleFlight<(), ()>,
}

#[derive(Debug, Default)]
struct State {
    /// The broker's remark, and when it arrived.
    refusal: Option<(String, Instant)>,
    /// When the broker last stored a message, or was checked.
    checked_at: Option<Instant>,
}

/// What a send needs before it is admitted.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::upstream) enum Check {
    NotNeeded,
    InBackground,
    Awaited,
}

impl WriteStatus {
    /// Call it with the response to a send.
    pub(crate) fn record(&self, response: &Command) {
        match response.header.code {
            code if is_stored(code) => self.record_stored(),
            SERVICE_NOT_AVAILABLE => self.record_refusal(response.remark()),
            _ => {}
        }
    }

    fn record_stored(&self) {
        *self.state.lock() = State { refusal: None, checked_at: Some(Instant::now()) };
    }

    fn record_refusal(&self, remark: String) {
        self.state.lock().refusal = Some((remark, Instant::now()));
    }

    pub(in crate::upstream) fn record_check(&self) {
        self.state.lock().checked_at = Some(Instant::now());
    }

    pub(in crate::upstream) fn refusal(&self) -> Option<String> {
        let mut state = self.state.lock();
        state.refusal.take_if(|(_, at)| at.elapsed() >= REFUSAL_TTL);
        state.refusal.as_ref().map(|(remark, _)| remark.clone())
    }

    /// A refusal is checked again for each send, so it ends as soon as the broker has room.
    pub(in crate::upstream) fn next_check(&self) -> Check {
        let mut state = self.state.lock();
        let age = state.checked_at.map_or(Duration::MAX, |at| at.elapsed());
        if state.refusal.is_some() || age >= STALE_AGE {
            Check::Awaited
        } else if age >= REFRESH_AGE {
            state.checked_at = Some(Instant::now());
            Check::InBackground
        } else {
            Check::NotNeeded
        }
    }
}

/// The used fraction of a broker's disk, from the response to GET_BROKER_RUNTIME_INFO.
pub(crate) fn disk_usage(runtime_info: &[u8]) -> Option<f64> {
    let info: serde_json::Value = serde_json::from_slice(runtime_info).ok()?;
    let ratio = |name| info["table"][name].as_str()?.parse::<f64>().ok().filter(|it| *it >= 0.0);
    // DLedger brokers report -1 for the commit log if its directory has another name.
    ["commitLogDiskRatio", "consumeQueueDiskRatio"].into_iter().filter_map(ratio).reduce(f64::max)
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn steady_sends_never_wait_for_a_healthy_broker() {
        let status = WriteStatus::default();
        assert_eq!(status.next_check(), Check::Awaited);
        status.record_stored();
        assert_eq!(status.next_check(), Check::NotNeeded);
        for _ in 0..5 {
            advance(REFRESH_AGE).await;
            assert_eq!(status.next_check(), Check::InBackground);
            assert_eq!(status.next_check(), Check::NotNeeded);
        }
        advance(STALE_AGE).await;
        assert_eq!(status.next_check(), Check::Awaited);
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_ends_with_a_stored_message_or_by_its_age() {
        let status = WriteStatus::default();
        status.record_stored();
        status.record_refusal("full".to_owned());
        assert_eq!(status.next_check(), Check::Awaited);
        assert_eq!(status.refusal().as_deref(), Some("full"));
        status.record_stored();
        assert_eq!(status.refusal(), None);
        status.record_refusal("full".to_owned());
        advance(REFUSAL_TTL).await;
        assert_eq!(status.refusal(), None);
    }
}
