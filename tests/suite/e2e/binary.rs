//! Helpers for tests that run the binary: those about signals, limits and crashes.

use std::net::SocketAddr;
use std::path::Path;

use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::broker_addresses;
use serde_json::Value;

use crate::support::bytes;
use crate::support::client::RawClient;
use crate::support::command::binary_under_test;
use crate::support::http::Request;
use crate::support::peer::ScriptedPeer;
use crate::support::process::{ProxyProcess, Settings};

/// For this build, or for the one in `ROCKETMQ_TIMER_PROXY_TEST_BINARY`.
pub(super) fn settings(namesrv: &ScriptedPeer, dir: &Path) -> Settings {
    Settings::new(binary_under_test(crate::BINARY), namesrv.address(), dir)
}

/// The proxy's port for its only broker, and the name server connection that asked for it.
pub(super) async fn discover_broker(proxy: &ProxyProcess) -> (SocketAddr, RawClient) {
    let mut client = RawClient::connect(&proxy.namesrv).await;
    let response = client.call(Command::request(106, &[], bytes("")), 1).await;
    let (_, address) = broker_addresses(&response.body).unwrap().into_iter().next().unwrap();
    (address.parse().unwrap(), client)
}

/// Makes an admin request. Returns its status, and its body as JSON or text.
pub(super) async fn call_api(
    proxy: &ProxyProcess,
    method: &str,
    path: &str,
    body: &str,
) -> (u16, Value) {
    let request = Request::api(method, path).body(body);
    let response = request.send(&proxy.admin).await.unwrap();
    let json = serde_json::from_str(&response.body);
    (response.status, json.unwrap_or_else(|_| response.body.into()))
}
