//! Lines of `broker.conf`. A broker has its stock settings, apart from the groups here and from
//! those that a test is about. `cases/stock_settings.rs` runs one without any of them.

/// A broker rejects a send that has waited for 200 ms, which happens on a busy machine.
pub(super) const LONG_TIMEOUTS: &str = "waitTimeMillsInSendQueue=30000\n\
    waitTimeMillsInTransactionQueue=30000\nosPageCacheBusyTimeOutMills=30000\n";

/// A broker checks back on an open transaction every 30 or 60 s, and 15 times at most.
pub(super) const QUICK_CHECK_BACKS: &str = "transactionCheckInterval=2000\n\
    transactionTimeOut=1000\ntransactionOpBatchInterval=100\ntransactionCheckMax=1000\n";
