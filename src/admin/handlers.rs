//! The HTTP handlers. Each parses its request, calls a service here and at the peers, and combines
//! the responses.

pub(super) mod access;
mod actor;
pub(super) mod bulk_cancel;
mod cancel_list;
pub(super) mod cancel_steps;
pub(super) mod changes;
mod confirm_step;
pub(super) mod consumption;
mod errors;
pub(super) mod expired;
pub(super) mod extract;
pub(super) mod group_export;
pub(super) mod journal;
pub(super) mod messages;
pub(super) mod names;
pub(super) mod overrides;
pub(super) mod pauses;
pub(super) mod peers;
pub(super) mod range_cancel;
mod retry_fallback;
pub(super) mod rows;
pub(super) mod search;
pub(super) mod selection;
pub(super) mod selection_confirm;
mod selection_cursor;
mod selection_parser;
pub(super) mod series;
pub(super) mod status;
pub(super) mod transactions;
pub(super) mod transfer;
pub(super) mod undo;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::Json;
use axum::extract::State;
use tokio::sync::Semaphore;

use super::auth::AuthState;
use super::status::StatusService;
use crate::api::Merged;
use crate::api::problem::Problem;
use crate::coordinator::CancelRounds;
use crate::names::NameService;
use crate::peers::{Extent, Peers};
use crate::rows::RowImporter;
use crate::timers::TimerService;
use crate::transfer::{EvacuatorHandle, ExpiredMessages, Importer, Restorer, SavedFiles};

pub(super) type Api = State<Arc<AdminServices>>;
type Reply<T> = Result<Json<Merged<T>>, Problem>;

/// Each lookup of consumers opens its own connections to the brokers.
pub(crate) const MAX_CONSUMER_LOOKUPS: usize = 4;

pub(crate) struct AdminServices {
    pub(crate) timers: Arc<TimerService>,
    pub(crate) cancels: Arc<CancelRounds>,
    pub(crate) names: Arc<NameService>,
    pub(crate) importer: Arc<Importer>,
    pub(crate) rows: RowImporter,
    pub(crate) restorer: Restorer,
    pub(crate) evacuation: EvacuatorHandle,
    pub(crate) saved_files: Arc<SavedFiles>,
    pub(crate) expired: Arc<ExpiredMessages>,
    pub(crate) status: Arc<StatusService>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) consumer_lookups: Semaphore,
    pub(crate) auth: Arc<AuthState>,
}

impl AdminServices {
    /// See [`crate::journal::Journal::handover_mark`].
    fn handover_mark(&self, extent: Extent) -> u32 {
        self.status.journal.as_ref().map_or(0, |journal| journal.handover_mark(extent))
    }

    /// Changes before messages leave this process for another proxy.
    fn ownership_mark(&self) -> String {
        let handoffs = self.timers.settled_handoffs.load(Ordering::Acquire);
        format!("{}.{handoffs}", self.handover_mark(Extent::AllMessages))
    }
}
