//! Lets a caller wait until a broker has stored a particular message.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::store::message::Lsn;

type Waiters = HashMap<Lsn, oneshot::Sender<()>>;

/// The messages whose delivery a caller is waiting for.
#[derive(Default)]
pub(in crate::store) struct DeliveryWaiters {
    waiters: Mutex<Waiters>,
    /// The size of `waiters`, so that deliveries take no lock while it is empty.
    count: AtomicUsize,
}

/// A subscription to one message's delivery. Dropping it unsubscribes.
pub(crate) struct DeliverySubscription {
    registry: Arc<DeliveryWaiters>,
    lsn: Lsn,
    delivered: oneshot::Receiver<()>,
}

impl DeliveryWaiters {
    pub(in crate::store) fn subscribe(self: &Arc<Self>, lsn: Lsn) -> DeliverySubscription {
        let (sender, delivered) = oneshot::channel();
        self.update(|waiters| drop(waiters.insert(lsn, sender)));
        DeliverySubscription { registry: Arc::clone(self), lsn, delivered }
    }

    /// Ends the subscription to this message, which wakes the subscriber.
    pub(in crate::store) fn notify(&self, lsn: Lsn) {
        if self.count.load(Ordering::Acquire) > 0 {
            self.update(|waiters| drop(waiters.remove(&lsn)));
        }
    }

    fn update(&self, change: impl FnOnce(&mut Waiters)) {
        let mut waiters = self.waiters.lock();
        change(&mut waiters);
        self.count.store(waiters.len(), Ordering::Release);
    }
}

impl DeliverySubscription {
    /// Never returns for a message that is cancelled or rescheduled instead.
    pub(crate) async fn wait(mut self) {
        let _sender_dropped = (&mut self.delivered).await;
    }
}

impl Drop for DeliverySubscription {
    fn drop(&mut self) {
        self.registry.notify(self.lsn);
    }
}
