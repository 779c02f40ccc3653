//! Sends many messages without waiting for each response. A broker has one connection, and its
//! requests are written in order.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{PreparedSend, Producer, REQUEST_TIMEOUT};
use crate::acl::Grant;
use crate::remoting::code::response;
use crate::upstream::UpstreamError;
use crate::upstream::client::{InFlight, Request, Silence, UpstreamResponse};
use crate::upstream::failed_send::is_maybe_stored;

/// Allows 7,000 messages a second at a round-trip time of 70 ms.
const MAX_IN_FLIGHT: usize = 500;
/// For a response, while the broker responds to earlier requests.
const MAX_WAIT: Duration = Duration::from_secs(30);
const BUSY_PAUSE: Duration = Duration::from_millis(200);

/// Each text is the cause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum SendResult {
    Stored,
    Rejected(String),
    /// Rejected for the moment.
    Busy(String),
    NotSent(String),
    /// The broker may deliver it, and may lose it.
    Unknown(String),
}

impl Producer {
    /// Returns one result for each message. Repeats what a busy broker rejects. Starts no send
    /// after `deadline` or after an unknown result.
    pub(crate) async fn send_all(
        &mut self,
        sends: &[PreparedSend],
        deadline: Instant,
    ) -> Vec<SendResult> {
        let not_sent = SendResult::NotSent("an earlier send has failed or was too slow".to_owned());
        let mut results = vec![not_sent; sends.len()];
        let mut open = Vec::from_iter(0..sends.len());
        loop {
            self.send_once(sends, &open, deadline, &mut results).await;
            open.retain(|at| matches!(results[*at], SendResult::Busy(_)));
            let has_unknown = results.iter().any(|it| matches!(it, SendResult::Unknown(_)));
            if open.is_empty() || has_unknown || Instant::now() >= deadline {
                return results;
            }
            sleep(BUSY_PAUSE).await;
        }
    }

    async fn send_once(
        &mut self,
        sends: &[PreparedSend],
        positions: &[usize],
        deadline: Instant,
        results: &mut [SendResult],
    ) {
        let mut in_flight: VecDeque<(usize, InFlight)> = VecDeque::new();
        for &at in positions {
            if in_flight.len() == MAX_IN_FLIGHT
                && let Some((oldest, request)) = in_flight.pop_front()
            {
                results[oldest] = await_result(request).await;
                if matches!(results[oldest], SendResult::Unknown(_)) {
                    break;
                }
            }
            if Instant::now() >= deadline {
                break;
            }
            match self.start(&sends[at]).await {
                Ok(request) => in_flight.push_back((at, request)),
                Err(err) => {
                    results[at] = SendResult::NotSent(err.to_string());
                    break;
                }
            }
        }
        for (at, request) in in_flight {
            results[at] = await_result(request).await;
        }
    }

    /// After an error, nothing was written.
    async fn start(&mut self, send: &PreparedSend) -> Result<InFlight, UpstreamError> {
        let client = self.connection(&send.to.address).await?;
        let request = client.sign(send.request.clone(), Some(Grant::for_operator()));
        client.start(Request::Command(request), REQUEST_TIMEOUT, Silence::Ends).await
    }
}

async fn await_result(request: InFlight) -> SendResult {
    let outcome = request.answer_in_turn(MAX_WAIT).await.map(UpstreamResponse::into_command);
    let reply = match &outcome {
        Ok(reply) => reply,
        Err(err) => return SendResult::Unknown(err.to_string()),
    };
    let code = reply.header.code;
    if code == response::SUCCESS {
        return SendResult::Stored;
    }
    let cause = format!("code {code}: {}", reply.remark());
    if response::is_stored(code) || is_maybe_stored(&outcome) {
        SendResult::Unknown(format!("unconfirmed with {cause}"))
    } else if code == response::SYSTEM_BUSY {
        SendResult::Busy(format!("rejected with {cause}"))
    } else {
        SendResult::Rejected(format!("rejected with {cause}"))
    }
}
