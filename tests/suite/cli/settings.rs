//! The settings file, `--group`, and what admin commands derive from them.

use super::ENV_PREFIX;
use super::host::{Host, TOKEN, expect, utf16};
use crate::support::tls::TestCa;

/// Logs its configuration, and fails before it binds or contacts any address.
const SERVE: &str = "serve --admin-token-file=missing --data-dir=/dev/null/x";

#[test]
fn flags_override_the_environment_which_overrides_the_file() {
    let host = Host::new();
    for name in ["GRACE", "LAME_DUCK", "HISTORY"] {
        host.set(name, "1s");
    }
    let mut command = host.command(&format!("{SERVE} --grace=3s"));
    command.envs(["GRACE", "LAME_DUCK"].map(|name| (format!("{ENV_PREFIX}{name}"), "2s")));
    let log = expect(&mut command, 1, r#"--lame-duck="2s" --grace="3s""#);
    assert!(log.contains(r#"--history="1s""#), "{log}");
    assert!(log.contains("line 8 has no effect: --grace overrides it"), "{log}");
}

#[test]
fn the_file_is_read_as_editors_and_shell_users_write_it() {
    let host = Host::new();
    let name = format!("{ENV_PREFIX}NAMESRV");
    let plain = format!("{name}=a:1;b:2");
    for bytes in [
        plain.clone().into_bytes(),
        format!("\u{feff}{name}='a:1;b:2'\r\n").into_bytes(),
        format!("; it's ours\r\texport {name} = \"a:1;b:2\"  # it's new\r").into_bytes(),
        format!("{name}=c:3\n{name}=a:1;\\\nb:2\u{a0}\n").into_bytes(),
        [b"# \xc5\xe4\xd6\xc3\n", plain.as_bytes()].concat(),
        utf16(&plain),
    ] {
        host.write("settings", bytes);
        host.expect(SERVE, 1, r#"--namesrv="a:1;b:2""#);
    }
    for (text, cause) in [
        (format!("\n{name}='a:1"), "line 2: the closing quote is missing"),
        (format!("{name}=“a:1”"), "line 1: the value has typographic quotes"),
        (format!("\n\n{name}=a"), "NAMESRV in settings, line 3"),
        (format!("{name}S=a:1"), "did you mean ROCKETMQ_TIMER_PROXY_NAMESRV?"),
        (format!("operators full {TOKEN}"), "line 1: expected VARIABLE=value"),
        ("#".repeat(300_000), "larger than 256 KiB"),
    ] {
        host.write("settings", text);
        assert!(!host.expect(SERVE, 64, cause).contains(TOKEN));
    }
    host.expect("status --settings absent", 64, "settings file absent: No such file");
}

#[test]
fn a_group_sets_only_the_flags_that_are_not_given() {
    let host = Host::new();
    host.write("settings", "");
    host.set("NAMESRV", "127.0.0.1:1");
    host.set("GROUP", "a=127.0.0.7, b=localhost:7000,c=[::1]");
    for (args, expected) in [
        ("--name=a", "listen=127.0.0.7:9877 admin=127.0.0.7:9878 peers=localhost:7000,[::1]:9878"),
        ("--name=b", "advertise=localhost admin=0.0.0.0:7000 journal=true standby-for=a,b,c"),
        ("--name=c --admin=[::]:81", "peers=127.0.0.7:81,localhost:7000 lame-duck=40s"),
        ("--name=a --group=a=127.0.0.7", "peers=127.0.0.7:9878 standby-for=a"),
        ("--name=a --journal=false --lame-duck=1s", "journal=false standby-for= lame-duck=1s"),
    ] {
        let log = host.expect(&format!("{SERVE} {args}"), 1, "effective").replace('"', "");
        expected
            .split(' ')
            .for_each(|flag| assert!(log.contains(&format!("--{flag} ")), "{flag}: {log}"));
    }
    host.expect("serve --name=a --data-dir=/dev/null/x", 64, "--group requires --admin-token-file");
    for (args, cause) in [
        ("--name=d", "one of a,b,c"),
        ("--grace=x --name=a", "'x' for '--grace"),
        ("--name=a --group=a=x,b=X", "repeats a name or an address"),
        ("--name=a --group=a=x,y", "expected NAME=HOST"),
    ] {
        host.expect(&format!("{SERVE} {args}"), 64, cause);
    }
}

#[test]
fn the_hosts_token_goes_only_to_its_own_proxy() {
    let host = Host::with_tokens();
    let mut proxy = host.start();
    host.expect("send --topic Orders --keys k --delay 1h", 0, "held until");
    host.expect("cancel --topic Orders k", 0, "never");
    host.expect(&format!("list --admin {}", proxy.admin), 0, "none");

    // It has the same tokens, so a request with one would succeed.
    let other_host = Host::with_tokens();
    let other = other_host.start();
    let remote = format!("list --admin {}", other.admin);
    host.expect(&remote, 1, "a token is required");
    expect(
        host.command("list").env(format!("{ENV_PREFIX}ADMIN"), &other.admin),
        1,
        "a token is required",
    );
    let container =
        [("SETTINGS", "/dev/null"), ("ADMIN", &proxy.admin), ("ADMIN_TOKEN_FILE", "tokens")];
    let container = container.map(|(name, value)| (format!("{ENV_PREFIX}{name}"), value));
    expect(host.command("list").envs(container.clone()), 0, "none");
    expect(host.command(&remote).envs(container), 1, "a token is required");
    host.write("token", utf16(&format!("{TOKEN}\r\n")));
    for file in ["token", "tokens"] {
        host.expect(&format!("{remote} --token-file {file}"), 0, "none");
    }

    host.set_path("ADMIN_TOKEN_FILE", "missing");
    host.expect("health", 0, "live: true");
    host.expect("list", 1, "cannot take the token from");
    proxy.kill();
    host.expect("inspect", 0, "segment");
}

#[test]
fn health_does_not_depend_on_the_certificate_if_tls_is_optional() {
    let host = Host::new();
    let own = TestCa::new(&host.path(""), "own").issue("proxy.example");
    host.set("ADMIN_TLS", "permissive");
    host.set("TLS_CERT", own.cert.to_str().unwrap());
    host.set("TLS_KEY", own.key.to_str().unwrap());
    let _proxy = host.start();
    std::fs::write(own.cert, "being renewed").unwrap();
    host.expect("health", 0, "live: true");
}

#[test]
fn commands_accept_only_the_certificate_of_the_settings() {
    let host = Host::with_tokens();
    let own = TestCa::new(&host.path(""), "own").issue("proxy.example");
    host.set("TLS", "required");
    host.set("ADMIN_TLS", "required");
    host.set("TLS_CERT", own.cert.to_str().unwrap());
    host.set("TLS_KEY", own.key.to_str().unwrap());
    let proxy = host.start_unsettled();
    host.expect("send --topic Orders --delay 1h", 0, "held until");
    host.expect(&format!("send --topic Orders --namesrv {}", proxy.namesrv), 1, "TLS");
    host.expect("list", 0, "Orders");
    // As in a pod, whose settings are variables.
    let mut send = super::proxy(&["send", "--topic", "Orders", "--settings", "/dev/null"]);
    send.env("ROCKETMQ_TIMER_PROXY_LISTEN", &proxy.namesrv);
    expect(send.env("ROCKETMQ_TIMER_PROXY_TLS", "required"), 0, "sent at once");

    let dir = tempfile::tempdir().unwrap();
    let other = TestCa::new(dir.path(), "own").issue("proxy.example");
    host.set("TLS_CERT", other.cert.to_str().unwrap());
    host.expect("list", 1, "not the one in --tls-cert");
}

#[test]
fn an_example_token_gets_a_warning_and_is_refused_under_acl() {
    let host = Host::with_tokens();
    assert!(!host.start().log().contains("example token"));
    host.write("tokens", "operators full change-me-to-something-long");
    assert!(host.start_unsettled().log().contains("line 1: anybody can know this example token"));
    host.expect("check", 0, "example token");
    host.expect("serve --acl=probe --data-dir=/dev/null/x", 1, "anybody could bypass ACL");
}

#[test]
fn remote_clients_use_the_proxys_certificate_only_if_they_are_checked() {
    let host = Host::new();
    let serve =
        format!("{SERVE} --upstream-tls=unverified --upstream-tls-cert=c --upstream-tls-key=k");
    host.expect(&serve, 1, "effective");
    let external = "--broker-ports=100-103 --external-local-ports=104-107 \
                    --external-listen=127.0.0.1:0 --external-advertise=127.0.0.1";
    for remote in [
        "--listen=0.0.0.0:0 --advertise=127.0.0.1",
        "--advertise=proxy.invalid",
        "--proxy-protocol-from=127.0.0.1",
        external,
    ] {
        host.expect(&format!("{serve} {remote}"), 64, "set --tls required and --tls-client-ca");
        for remedy in
            ["--tls=required --tls-cert=c --tls-key=k --tls-client-ca=ca", "--acl=file --acl-dir=."]
        {
            host.expect(&format!("{serve} {remote} {remedy}"), 1, "effective");
        }
    }
}
