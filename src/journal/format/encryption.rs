//! Lets a running group change to encrypted entries, one proxy at a time.
//!
//! A proxy without an account can only use brokers without ACL. Until each proxy has one, anyone can
//! read and write the journal's messages anyway.

use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::api::peers::{Encryption, PeerStates};

/// How long unencrypted entries stay readable. Their owner replaces them by a compaction.
const GRACE_PERIOD: Duration = Duration::from_secs(3_600);
const DEFERRED_WARNING: &str = "the journal is not encrypted until every peer has the account";

/// The state of a proxy with an account, and when it last changed.
#[derive(Default)]
pub(crate) struct EncryptionTransition(Mutex<(Encryption, Option<Instant>)>);

impl EncryptionTransition {
    pub(crate) fn state(&self) -> Encryption {
        self.0.lock().0
    }

    /// Continues a change that a restart has interrupted, even if no peer is left to report it.
    pub(crate) fn resume(&self) {
        tracing::warn!("{DEFERRED_WARNING}");
        *self.0.lock() = (Encryption::Deferred, Some(Instant::now()));
    }

    pub(crate) fn update(&self, peers: &PeerStates) {
        let with = |state| peers.responses.iter().filter(move |it| it.encryption == Some(state));
        let serves_with = |state| with(state).any(|it| it.serving);
        let all_have_accounts = peers.is_complete && with(Encryption::Off).next().is_none();
        let (state, changed_at) = &mut *self.0.lock();
        let next = match *state {
            _ if serves_with(Encryption::Off) => Encryption::Deferred,
            Encryption::Deferred if all_have_accounts => Encryption::Started,
            Encryption::Started if changed_at.is_some_and(|at| at.elapsed() >= GRACE_PERIOD) => {
                Encryption::Required
            }
            // Only a new process follows its peers, or they would prolong each other's grace period.
            _ if changed_at.is_some() => return,
            _ if serves_with(Encryption::Deferred) => Encryption::Deferred,
            _ if serves_with(Encryption::Started) => Encryption::Started,
            _ => return,
        };
        if next == Encryption::Deferred && *state != next {
            tracing::warn!("{DEFERRED_WARNING}");
        }
        (*state, *changed_at) = (next, Some(Instant::now()));
    }
}

#[cfg(test)]
mod tests {
    use super::Encryption::{Deferred, Off, Required, Started};
    use super::*;
    use crate::api::peers::PeerState;

    fn after(this: &EncryptionTransition, peers: &[(Encryption, bool)]) -> Encryption {
        let state = |(encryption, serving): &(Encryption, bool)| PeerState {
            encryption: Some(*encryption),
            serving: *serving,
            ..PeerState::default()
        };
        let responses = peers.iter().map(state).collect();
        this.update(&PeerStates {
            responses,
            is_complete: !peers.is_empty(),
            is_known: true,
            ..PeerStates::default()
        });
        this.state()
    }

    #[tokio::test(start_paused = true)]
    async fn encryption_starts_once_every_peer_has_responded_with_an_account() {
        let this = EncryptionTransition::default();
        assert_eq!(after(&this, &[(Off, false)]), Required, "that peer cannot read its queue");
        assert_eq!(after(&this, &[(Off, true)]), Deferred);
        assert_eq!(after(&this, &[]), Deferred);
        assert_eq!(after(&this, &[(Off, false)]), Deferred);
        assert_eq!(after(&this, &[(Required, false)]), Started);
        tokio::time::advance(GRACE_PERIOD).await;
        assert_eq!(after(&this, &[(Started, true)]), Required);
        assert_eq!(after(&this, &[(Started, true)]), Required);
    }

    #[tokio::test]
    async fn a_new_process_takes_the_state_of_a_serving_peer() {
        for state in [Deferred, Started, Required] {
            assert_eq!(after(&EncryptionTransition::default(), &[(state, true)]), state);
        }
    }
}
