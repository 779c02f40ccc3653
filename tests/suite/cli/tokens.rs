//! What a caller of the admin port gets without a token.

use super::host::{Host, TOKEN};
use crate::e2e::harness::until;
use crate::support::http::Request;

#[test]
fn a_route_without_a_token_reveals_no_setting() {
    const APP_TOKEN: &str = "c41e7a09d3b85f26";
    let host = Host::with_tokens();
    host.write("tokens", format!("operators full {TOKEN}\nshop app {APP_TOKEN} Orders"));
    host.write("secret", "secret-of-the-proxy");
    host.set("ACCESS_KEY", "key-of-the-proxy");
    host.set_path("SECRET_KEY_FILE", "secret");
    // Nothing listens there, so a warning quotes it.
    host.set("ADVERTISE", "127.0.0.2");
    let proxy = host.start();
    let get = |path: &str, token: Option<&str>| {
        let request = token.into_iter().fold(Request::get(path), Request::token);
        let response = request.blocking_send(&proxy.admin).unwrap();
        assert_eq!(response.status, 200, "{response:?}");
        format!("{response:?}")
    };
    host.runtime.block_on(until("a warning", || get("/ready", Some(TOKEN)).contains("127.0.0.2")));
    let dir = host.path("");
    let settings =
        ["key-of-the-proxy", dir.to_str().unwrap(), "127.0.0.2", &host.namesrv.address()];
    let stats = get("/api/v1/stats", Some(TOKEN));
    assert!(settings.iter().all(|it| stats.contains(it)), "{stats}");
    for token in [None, Some("0000000000000000"), Some(APP_TOKEN)] {
        for path in ["/", "/live", "/ready", "/late", "/metrics", "/api/v1/stats"] {
            let response = get(path, token);
            assert!(!settings.iter().any(|it| response.contains(it)), "{path}: {response}");
        }
        assert!(get("/ready", token).contains("warnings"));
        assert!(!get("/api/v1/stats", token).contains("config"));
    }
    host.expect("check --grace=3s", 0, r#"--grace "3s" (now "10s")"#);
    host.write("other", "operators full 0000000000000000");
    host.expect("check --admin-token-file=other", 0, "it rejects the token of these settings");
}
