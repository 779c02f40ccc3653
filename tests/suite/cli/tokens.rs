//! What a caller of the admin port gets without a token.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use super::host::{Host, TOKEN, expect};
use crate::e2e::harness::until;
use crate::support::http::Request;
use crate::support::peer::{Act, Reply};
use crate::support::process::{ProxyProcess, Settings};
use crate::support::settle::{AdminServer, Goal, await_proxies};

/// The status of a list, and for `None` without any token.
fn list_status(proxy: &ProxyProcess, token: Option<&str>) -> u16 {
    let request = Request::api("GET", "timers").token(token.unwrap_or_default());
    request.blocking_send(&proxy.admin).unwrap().status
}

/// For a proxy whose user has the host's directory as its home.
fn settings_at_home(host: &Host, name: &str) -> Settings {
    fs::create_dir(host.path(name)).unwrap();
    let mut settings = Settings::new(crate::BINARY, host.namesrv.address(), &host.path(name));
    settings.env.push(("HOME", host.path("").into()));
    settings
}

fn run_at_home(host: &Host, proxy: &ProxyProcess, line: &str, code: i32, expected: &str) {
    let mut command = super::proxy(&Vec::from_iter(line.split(' ')));
    command.args(["--settings=/dev/null", "--admin", &proxy.admin]).env("HOME", host.path(""));
    expect(&mut command, code, expected);
}

#[test]
fn a_token_is_generated_once_a_broker_has_acl_and_then_stays_required() {
    let host = Host::new();
    let mut proxy = ProxyProcess::start(settings_at_home(&host, "a"));
    let files = [host.path("a/data/admin-token"), host.path(".rocketmq-timer-proxy-token")];
    assert_eq!(list_status(&proxy, None), 200);
    assert!(!files.iter().any(|it| it.exists()));

    host.broker.script(|_| {
        let denial = "org.apache.rocketmq.acl.common.AclException: No accessKey is configured";
        Act::Reply(Reply::code(1).remark(denial))
    });
    proxy.restart_unsettled();
    host.runtime.block_on(until("a token is required", || list_status(&proxy, None) == 401));
    let token = fs::read_to_string(&files[0]).unwrap();
    for file in &files {
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
    assert_eq!(list_status(&proxy, Some(token.trim())), 200);
    assert_eq!(list_status(&proxy, Some(TOKEN)), 401);
    run_at_home(&host, &proxy, "list", 0, "none");
    let other_user = Host::new();
    run_at_home(&other_user, &proxy, "list", 1, "the file admin-token");
    run_at_home(&other_user, &proxy, "health", 0, "live: true");

    // As in the image: no home directory, and the settings name the data directory.
    proxy.settings.env = vec![("HOME", "/dev/null/home".into())];
    host.broker.script(|_| Act::Reply(Reply::code(2)));
    proxy.restart_unsettled();
    assert_eq!(list_status(&proxy, None), 401);
    assert_eq!(list_status(&proxy, Some(token.trim())), 200);
    other_user.set("DATA_DIR", proxy.settings.data_dir.to_str().unwrap());
    other_user.set("ADMIN", &proxy.admin);
    other_user.expect("list", 0, "none");

    let unreadable = [&b""[..], &token.as_bytes()[..9], &[0; 33], &[0xff; 2_000]];
    for damaged in unreadable {
        fs::write(&files[0], damaged).unwrap();
        proxy.restart_unsettled();
        assert_eq!(list_status(&proxy, None), 401);
        assert_eq!(list_status(&proxy, Some(token.trim())), 401);
        other_user.expect("list", 0, "none");
    }
}

#[test]
fn peers_of_one_user_share_the_generated_token() {
    let host = Host::new();
    let [mut a, mut b] = ["a", "b"].map(|name| settings_at_home(&host, name));
    a.reserve_ports();
    b.reserve_ports();
    a.flags = vec![format!("--peers={}", b.admin), "--acl=probe".into()];
    b.flags = vec![format!("--peers={}", a.admin)];
    let [a, b] = [a, b].map(ProxyProcess::start_unsettled);
    assert_eq!([list_status(&a, None), list_status(&b, None)], [401, 200]);
    let token = fs::read_to_string(host.path("a/data/admin-token")).unwrap();
    let servers = [&a, &b]
        .map(|it| AdminServer { address: it.admin.clone(), token: Some(token.trim().to_owned()) });
    await_proxies(&servers, Goal::Recovered);
    for (holder, caller) in [(&a, &b), (&b, &a)] {
        let send = format!("send --topic Orders --delay 1h --keys k --namesrv {}", holder.namesrv);
        host.expect(&send, 0, "held until");
        run_at_home(&host, caller, "cancel --topic Orders k", 0, "never");
    }
}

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
