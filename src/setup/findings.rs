//! The results of the checks, and the conditions that follow from them.

use std::fmt::Display;
use std::net::SocketAddr;
use std::time::Duration;

use crate::api::status::{Condition, ConditionCode, ConditionParams};

/// How long a check waits for each response.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Verdict {
    Passed,
    /// A warning that only `check` prints. In a running proxy it is normal, or another condition
    /// reports it.
    Note,
    Warning,
    Failed,
}

#[derive(Debug)]
pub(crate) struct Finding {
    pub(crate) verdict: Verdict,
    pub(crate) subject: String,
    pub(crate) detail: String,
    peer: Option<SocketAddr>,
}

impl Finding {
    pub(super) fn new(verdict: Verdict, subject: &str, detail: impl Display) -> Self {
        Self { verdict, subject: subject.to_owned(), detail: detail.to_string(), peer: None }
    }

    pub(super) fn of_peer(verdict: Verdict, peer: SocketAddr, detail: &str) -> Self {
        Self { peer: Some(peer), ..Self::new(verdict, &format!("peer {peer}"), detail) }
    }

    pub(super) fn condition(&self) -> Option<Condition> {
        match (self.verdict, self.peer) {
            (Verdict::Passed | Verdict::Note, _) => None,
            (Verdict::Failed, Some(peer)) => {
                let params = ConditionParams::of_peer(&peer.to_string());
                Some(ConditionCode::PeerSettings.about(params).with_detail(&self.detail))
            }
            (Verdict::Warning | Verdict::Failed, _) => {
                let detail = format!("{}: {}", self.subject, self.detail);
                Some(ConditionCode::Settings.condition().with_detail(detail))
            }
        }
    }
}
