//! Graceful shutdowns of a proxy, and starts after one.

use crate::TEST_TIMEOUT;
use crate::process::ProxyProcess;

impl ProxyProcess {
    /// Shuts the proxy down with SIGTERM, and requires exit code 0.
    #[track_caller]
    pub fn stop(&mut self) {
        self.terminate();
        let status = self.exit_within(TEST_TIMEOUT);
        assert!(status.success(), "{status}");
    }

    #[track_caller]
    pub fn restart_gracefully(&mut self) {
        self.stop();
        self.start_again();
    }

    /// Starts a new process with the same ports and data, and waits until it is ready. The previous
    /// one must have exited.
    pub fn start_again(&mut self) {
        self.spawn();
        self.await_ready();
    }
}
