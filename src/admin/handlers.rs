//! The HTTP handlers. Each parses its request, calls a service here and at the peers, and combines
//! the responses.

pub(super) mod changes;
mod errors;
pub(super) mod extract;
pub(super) mod messages;
pub(super) mod overrides;
pub(super) mod peers;
pub(super) mod status;
pub(super) mod transfer;

use std::sync::Arc;

use axum::Json;
use axum::extract::State;

use super::audit_log::Audit;
use super::status::StatusService;
use crate::api::Merged;
use crate::api::problem::Problem;
use crate::peers::Peers;
use crate::timers::TimerService;
use crate::transfer::{Evacuation, Importer};

type Api = State<Arc<Services>>;
type Reply<T> = Result<Json<Merged<T>>, Problem>;

pub(crate) struct Services {
    pub(crate) timers: Arc<TimerService>,
    pub(crate) importer: Arc<Importer>,
    pub(crate) evacuation: Evacuation,
    pub(crate) status: Arc<StatusService>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) audit: Audit,
}

impl std::fmt::Debug for Services {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Services").finish_non_exhaustive()
    }
}
