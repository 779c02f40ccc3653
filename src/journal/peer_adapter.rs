//! Implements [`PeerCancels`] with the timer service and the real peers.

use std::sync::Arc;

use futures_util::future::BoxFuture;

use super::host::PeerCancels;
use crate::peers::Peers;
use crate::store::TimerId;
use crate::timers::TimerService;

#[derive(Clone)]
pub(super) struct PeerAdapter {
    pub(super) timers: Arc<TimerService>,
    pub(super) peers: Arc<Peers>,
}

impl PeerCancels for PeerAdapter {
    fn pass_on_cancels(&self, ids: Vec<TimerId>) -> BoxFuture<'static, ()> {
        let Self { timers, peers } = self.clone();
        Box::pin(async move { timers.pass_on_cancels(&peers, ids).await })
    }
}
