//! The stages of a graceful shutdown, broadcast to all tasks.

use tokio::sync::watch;

/// A shutdown stage. Stages only advance.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    /// Serving.
    Running,
    /// The name server port is closed; the broker ports still serve (`--lame-duck`).
    LameDuck,
    /// No new frames are read; accepted requests still get their response.
    Draining,
    /// The grace period has expired; remaining connections are closed.
    Cut,
}

/// Advances the shutdown stage. Owned by [`crate::app`].
#[derive(Debug)]
pub struct Stop(watch::Sender<Stage>);

/// Watches the shutdown stage. All clones see the same stage.
#[derive(Debug, Clone)]
pub struct Stopping(watch::Receiver<Stage>);

/// Creates a controller and a watcher, starting at [`Stage::Running`].
pub fn stop() -> (Stop, Stopping) {
    let (sender, receiver) = watch::channel(Stage::Running);
    (Stop(sender), Stopping(receiver))
}

impl Stop {
    /// Advances to `stage`, unless it was already reached.
    pub fn enter(&self, stage: Stage) {
        self.0.send_if_modified(|now| {
            let forward = stage > *now;
            if forward {
                *now = stage;
            }
            forward
        });
    }
}

impl Stopping {
    /// Waits for `stage` or a later one. Also returns if the [`Stop`] is dropped.
    pub async fn reached(&mut self, stage: Stage) {
        // An error means that the sender was dropped.
        drop(self.0.wait_for(|now| *now >= stage).await);
    }

    /// The current stage.
    pub fn stage(&self) -> Stage {
        *self.0.borrow()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn stages_move_forward_only() {
        let (stop, mut stopping) = stop();
        stop.enter(Stage::Draining);
        stop.enter(Stage::LameDuck);
        assert_eq!(stopping.stage(), Stage::Draining);
        stopping.reached(Stage::LameDuck).await;
        drop(stop);
        stopping.reached(Stage::Cut).await;
    }
}
