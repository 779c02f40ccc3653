//! The queues, tables and settings that the store's threads share.

use std::sync::Arc;

use super::counts::PendingCounts;
use super::directory::data_dir::DataDir;
use super::directory::free_space::FreeSpace;
use super::log::segments::Segments;
use super::near::lane_ids::LaneIds;
use super::near::relocated::Relocations;
use super::options::Options;
use super::queues::to_far::FarInbox;
use super::queues::to_loader::LoaderInbox;
use super::queues::to_wheel::WheelHandle;
use super::queues::to_writer::CommitQueue;
use crate::clock::Clock;
use crate::metrics::Metrics;

/// A [`super::Store`] must not keep it, or the requests in `loader` would outlive the threads.
pub(crate) struct StoreContext {
    pub(super) options: Options,
    pub(super) dir: Arc<DataDir>,
    pub(super) clock: Arc<dyn Clock>,
    pub(super) metrics: Metrics,
    pub(super) queue: Arc<CommitQueue>,
    pub(super) inbox: FarInbox,
    pub(super) loader: Arc<LoaderInbox>,
    pub(super) timer: Arc<WheelHandle>,
    pub(super) lanes: Arc<LaneIds>,
    pub(super) counts: Arc<PendingCounts>,
    pub(super) space: Arc<FreeSpace>,
    pub(super) segments: Arc<Segments>,
    pub(super) relocations: Arc<Relocations>,
}
