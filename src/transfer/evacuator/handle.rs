//! The commands that other tasks send to the evacuator.

use std::time::Duration;

use tokio::sync::{mpsc, oneshot};

use super::SendReport;
use crate::api::transfer::{Evacuated, HandoffResolved, MigrationReserved, Owner};
use crate::clock::EpochMs;
use crate::store::{HoldError, Place, TimerId};
use crate::transfer::TransferError;
use crate::transfer::target::EvacuationTarget;

type Reply<T, E = TransferError> = oneshot::Sender<Result<T, E>>;

pub(super) enum EvacuatorCommand {
    Page {
        to: EvacuationTarget,
        page: (Option<Place>, usize),
        is_stopping: bool,
        reply: Reply<Evacuated>,
    },
    Reserve(String, Vec<(TimerId, EpochMs)>, Reply<MigrationReserved>),
    Complete(SendReport, Reply<()>),
    Resolve(Owner, Reply<HandoffResolved>),
    Finish(Duration, Reply<(), anyhow::Error>),
}

/// The handle of the [`super::Evacuator`]. A started command completes even if the caller gives up.
#[derive(Clone)]
pub(crate) struct EvacuatorHandle(pub(super) mpsc::Sender<EvacuatorCommand>);

impl EvacuatorHandle {
    /// Hands off one page. If the proxy `is_stopping`, [`Self::finish`] uses the same target.
    pub(crate) async fn page(
        &self,
        to: EvacuationTarget,
        page: (Option<Place>, usize),
        is_stopping: bool,
    ) -> Result<Evacuated, TransferError> {
        self.call(|reply| EvacuatorCommand::Page { to, page, is_stopping, reply }).await
    }

    /// Begins a migration of the messages that are still pending with these due times.
    pub(crate) async fn reserve(
        &self,
        namesrv: String,
        wanted: Vec<(TimerId, EpochMs)>,
    ) -> Result<MigrationReserved, TransferError> {
        self.call(|reply| EvacuatorCommand::Reserve(namesrv, wanted, reply)).await
    }

    /// Ends a migration. Repeating it is safe.
    pub(crate) async fn complete(&self, report: SendReport) -> Result<(), TransferError> {
        self.call(|reply| EvacuatorCommand::Complete(report, reply)).await
    }

    /// Applies the operator's decision on a handoff in doubt.
    pub(crate) async fn resolve(&self, owner: Owner) -> Result<HandoffResolved, TransferError> {
        self.call(|reply| EvacuatorCommand::Resolve(owner, reply)).await
    }

    /// At shutdown, hands off what was accepted since an evacuation. Starts no page after `limit`.
    pub(crate) async fn finish(&self, limit: Duration) {
        if let Err(err) = self.call(|reply| EvacuatorCommand::Finish(limit, reply)).await {
            tracing::warn!(%err, "evacuation is incomplete; restart this proxy on the same data directory and \
                 evacuate it again");
        }
    }

    async fn call<T, E: From<HoldError>>(
        &self,
        command: impl FnOnce(Reply<T, E>) -> EvacuatorCommand,
    ) -> Result<T, E> {
        let (reply, result) = oneshot::channel();
        self.0.send(command(reply)).await.map_err(|_| HoldError::Closed)?;
        result.await.map_err(|_| HoldError::Closed)?
    }
}
