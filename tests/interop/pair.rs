//! Two proxies with journals, each the standby of the other.

use serde_json::Value;
use test_support::settle::{Goal, await_proxies};

use crate::harness::Harness;
use crate::ports::ReservedPorts;
use crate::process::{ProxyProcess, Settings};
use crate::proxy::proxy_settings;

/// Returns the settled pair and its admin ports. The journals stay on the cluster.
pub(crate) fn start_pair(
    harness: &Harness,
    change: impl Fn(Settings) -> Settings,
) -> ([ProxyProcess; 2], [ReservedPorts; 2]) {
    let admins = [ReservedPorts::new(1), ReservedPorts::new(1)];
    let pair = [("a", 0, 1), ("b", 1, 0)].map(|(name, own, other)| {
        let peer = admins[other].address();
        let flags = ["--journal", "--name", name, "--standby-for", "a,b", "--peers", &peer];
        let settings = proxy_settings(&harness.cluster.namesrv);
        let mut settings = change(Settings { admin: admins[own].address(), ..settings });
        settings.flags.extend(flags.map(String::from));
        ProxyProcess::start(settings)
    });
    await_proxies(&pair.each_ref().map(|it| it.admin_server()), Goal::Recovered);
    (pair, admins)
}

pub(crate) fn pending(proxy: &ProxyProcess, topic: &str) -> Vec<Value> {
    get_list(proxy, &format!("/api/v1/timers?topic={}", topic.replace('%', "%25")), "messages")
}

fn get_list(proxy: &ProxyProcess, path: &str, field: &str) -> Vec<Value> {
    let response: Value = serde_json::from_str(&proxy.admin_get(path)).unwrap();
    response[field].as_array().expect(field).clone()
}
