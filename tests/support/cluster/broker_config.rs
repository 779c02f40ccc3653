//! The `broker.conf` of every harness. A broker has its stock settings, apart from the groups here
//! and from those that a test is about. `cases/stock_settings.rs` runs one without any of them.

use std::path::Path;

use crate::ports::ReservedPorts;

/// A broker rejects a send that has waited for 200 ms, which happens on a busy machine.
pub const LONG_TIMEOUTS: &str = "waitTimeMillsInSendQueue=30000\n\
    waitTimeMillsInTransactionQueue=30000\nosPageCacheBusyTimeOutMills=30000\n";

/// A broker checks back on an open transaction every 30 or 60 s, and 15 times at most.
pub const QUICK_CHECK_BACKS: &str = "transactionCheckInterval=2000\n\
    transactionTimeOut=1000\ntransactionOpBatchInterval=100\ntransactionCheckMax=1000\n";

/// A broker also listens two ports below its own (VIP channel) and one above (replication).
pub struct BrokerPorts(ReservedPorts);

impl BrokerPorts {
    pub fn new() -> Self {
        Self(ReservedPorts::new(4))
    }

    fn listen(&self) -> u16 {
        self.0.first + 2
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.listen())
    }
}

impl From<BrokerPorts> for ReservedPorts {
    fn from(ports: BrokerPorts) -> Self {
        ports.0
    }
}

/// The lines that give a broker its name, addresses and directory. A later line overrides them.
pub fn identity(name: &str, ports: &BrokerPorts, namesrv: &str, store: &Path) -> String {
    format!(
        "brokerClusterName=stock\nbrokerName={name}\nbrokerIP1=127.0.0.1\nbrokerIP2=127.0.0.1\n\
         listenPort={listen}\nhaListenPort={replication}\nnamesrvAddr={namesrv}\n{paths}",
        listen = ports.listen(),
        replication = ports.listen() + 1,
        paths = store_paths(store),
    )
}

pub fn store_paths(store: &Path) -> String {
    let store = store.display();
    format!("storePathRootDir={store}\nstorePathCommitLog={store}/commitlog\n")
}
