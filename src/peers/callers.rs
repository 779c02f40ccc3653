//! Finds the proxies that send requests here, but that this proxy's own requests do not reach.
//!
//! A load balancer that keeps each client at one proxy shows in no other way. Neither does a proxy
//! that is missing from `--peers`.

use std::collections::HashMap;
use std::time::Duration;

use tokio::time::Instant;

/// Several rounds of the synchronization, in which each proxy calls all its peers.
const PERIOD: Duration = Duration::from_secs(10);
const MAX_CALLERS: usize = 1_000;

/// By process id.
#[derive(Default)]
pub(super) struct Callers(HashMap<String, Caller>);

struct Caller {
    /// When it last responded, or else when it first called.
    unreached_since: Instant,
    last_call: Instant,
}

impl Callers {
    pub(super) fn record_call(&mut self, process: &str) {
        let now = Instant::now();
        self.0.retain(|_, caller| now < caller.last_call + PERIOD);
        if self.0.len() < MAX_CALLERS {
            let first = Caller { unreached_since: now, last_call: now };
            self.0.entry(process.to_owned()).or_insert(first).last_call = now;
        }
    }

    pub(super) fn record_response(&mut self, process: &str) {
        if let Some(caller) = self.0.get_mut(process) {
            caller.unreached_since = Instant::now();
        }
    }

    /// Whether a proxy keeps calling, but has not responded for a while.
    pub(super) fn has_unreached(&self) -> bool {
        let is_unreached = |it: &Caller| it.last_call > it.unreached_since + PERIOD;
        self.0.values().any(|caller| is_unreached(caller) && caller.last_call.elapsed() < PERIOD)
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_proxy_that_keeps_calling_without_responding_is_unreached() {
        let mut callers = Callers::default();
        callers.record_call("stopped");
        for round in 0..20 {
            callers.record_call("peer");
            callers.record_response("peer");
            if round < 10 {
                callers.record_call("unlisted");
            }
            assert_eq!(callers.has_unreached(), (6..14).contains(&round), "round {round}");
            advance(Duration::from_secs(2)).await;
        }
    }
}
