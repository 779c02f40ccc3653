//! Checks sends that may have been in the network or in a socket during a cancel or reschedule.
//!
//! They are checked before they are stored, so that no crash, takeover or transfer can skip the
//! check. One whose retry was cancelled is rejected.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::try_join_all;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout_at};

use super::TimerService;
use super::copies::{IfUnknown, LateSend, Retry};
use crate::api::cancelled_keys::MAX_KEY_HASHES;
use crate::peers::Peers;
use crate::util::slowdown::RequestTimeout;

/// Less than the 3 s for which producers wait by default.
const TIMEOUT: RequestTimeout = RequestTimeout::from_secs(2);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Further sends wait for room.
const MAX_QUEUED_SENDS: usize = 4 * MAX_KEY_HASHES;

const CANCELLED: &str = "a message with this unique key or key was cancelled or rescheduled, and \
    this send may have been made before that";
/// Ends the remark of each rejection. Other responses with code 2 may follow a stored message.
pub(crate) const NOTHING_STORED: &str = "; nothing was stored";

type Request = (LateSend, oneshot::Sender<Result<Retry, String>>);

pub(crate) struct LateSendChecker(mpsc::Sender<Request>);

impl LateSendChecker {
    /// Also returns its task.
    pub(crate) fn new(
        timers: Arc<TimerService>,
        peers: Arc<Peers>,
    ) -> (Self, impl Future<Output = ()>) {
        let (sender, requests) = mpsc::channel(MAX_QUEUED_SENDS);
        (Self(sender), run(timers, peers, requests))
    }

    /// Fails with the reason if the sends must be rejected.
    pub(crate) async fn check(&self, sends: &[LateSend]) -> Result<(), String> {
        let deadline = Instant::now() + TIMEOUT.get();
        let checks = sends.iter().map(|send| self.check_one(send, deadline));
        try_join_all(checks).await.map(drop)
    }

    async fn check_one(&self, send: &LateSend, deadline: Instant) -> Result<(), String> {
        let if_unknown = send.if_unknown();
        let mut cause = "the peers have not responded in time".to_owned();
        while let Ok(result) = timeout_at(deadline, self.ask_peers(send.clone())).await {
            match result {
                Ok(Retry::NotCancelled) => return Ok(()),
                Ok(Retry::Cancelled) => return Err(format!("{CANCELLED}{NOTHING_STORED}")),
                Ok(Retry::MaybeCancelled) => {
                    "the cancel records of that time are incomplete".clone_into(&mut cause);
                    break;
                }
                Err(_) if if_unknown == IfUnknown::Accept => break,
                Err(failure) => cause = failure,
            }
            sleep(RETRY_INTERVAL).await;
        }
        match if_unknown {
            IfUnknown::Accept => Ok(()),
            IfUnknown::Reject => Err(format!(
                "the send may have been delayed on its way, and its retry may have been \
                 cancelled: {cause}{NOTHING_STORED}"
            )),
        }
    }

    async fn ask_peers(&self, send: LateSend) -> Result<Retry, String> {
        let (reply, result) = oneshot::channel();
        // If the task has ended, the reply is dropped with the request.
        drop(self.0.send((send, reply)).await);
        result.await.unwrap_or_else(|_| Err("the proxy is stopping".to_owned()))
    }
}

/// Each check reads all cancel files, so the sends that arrive meanwhile share the next one.
async fn run(timers: Arc<TimerService>, peers: Arc<Peers>, mut requests: mpsc::Receiver<Request>) {
    let mut batch = Vec::new();
    while requests.recv_many(&mut batch, MAX_KEY_HASHES).await > 0 {
        batch.retain(|(_, reply)| !reply.is_closed());
        let (sends, replies): (Vec<_>, Vec<_>) = batch.drain(..).unzip();
        let results = timers.check_late_sends(&peers.fan_out_for_retries(), &sends).await;
        let results = results.unwrap_or_else(|cause| vec![Err(cause); sends.len()]);
        for (reply, result) in replies.into_iter().zip(results) {
            drop(reply.send(result));
        }
    }
}
