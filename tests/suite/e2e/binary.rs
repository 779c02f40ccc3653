//! Helpers for tests that run the binary: those about signals, limits and crashes.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::broker_addresses;

use crate::support::client::RawClient;
use crate::support::peer::ScriptedPeer;
use crate::support::process::{ProxyProcess, Settings};
use crate::support::{bytes, variable};

/// For this build, or for the one in `ROCKETMQ_TIMER_PROXY_TEST_BINARY`.
pub(super) fn settings(namesrv: &ScriptedPeer, dir: &Path) -> Settings {
    let binary: PathBuf = variable("BINARY").unwrap_or_else(|| crate::BINARY.into());
    Settings::new(binary, namesrv.address(), dir)
}

/// The proxy's port for its only broker, and the name server connection that asked for it.
pub(super) async fn discover_broker(proxy: &ProxyProcess) -> (SocketAddr, RawClient) {
    let mut client = RawClient::connect(&proxy.namesrv).await;
    let response = client.call(Command::request(106, &[], bytes("")), 1).await;
    let (_, address) = broker_addresses(&response.body).unwrap().into_iter().next().unwrap();
    (address.parse().unwrap(), client)
}

/// The value of a series, named without the common prefix. 0 if there is none.
pub(super) fn metric(proxy: &ProxyProcess, series: &str) -> u64 {
    let prefix = format!("rocketmq_timer_proxy_{series} ");
    let page = proxy.admin_get("/metrics");
    page.lines().find_map(|line| line.strip_prefix(&prefix)).map_or(0, |it| it.parse().unwrap())
}
