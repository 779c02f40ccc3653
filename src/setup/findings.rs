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

#[derive(Debug, Default)]
pub(crate) struct Findings(Vec<Finding>);

impl Findings {
    pub(super) fn add(&mut self, verdict: Verdict, subject: &str, detail: impl Display) {
        let subject = subject.to_owned();
        self.0.push(Finding { verdict, subject, detail: detail.to_string(), peer: None });
    }

    pub(super) fn add_for_peer(&mut self, verdict: Verdict, peer: SocketAddr, detail: &str) {
        let subject = format!("peer {peer}");
        self.0.push(Finding { verdict, subject, detail: detail.to_string(), peer: Some(peer) });
    }

    pub(super) fn extend(&mut self, other: Self) {
        self.0.extend(other.0);
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Finding> {
        self.0.iter()
    }

    pub(super) fn conditions(&self) -> Vec<Condition> {
        self.iter().filter_map(Finding::condition).collect()
    }
}

impl Finding {
    fn condition(&self) -> Option<Condition> {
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
