//! Follows the remedies in the errors of commands.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use super::host::{Host, expect};
use super::text;
use crate::support::process::{ProxyProcess, Settings};

fn export(host: &Host) -> String {
    text(&host.command("export").output().unwrap().stdout)
}

fn count(host: &Host, key: &str) -> usize {
    export(host).lines().filter(|it| it.contains(key)).count()
}

#[test]
fn a_refused_file_is_sent_only_after_its_remedy() {
    let (source, host) = (Host::new(), Host::new());
    let _proxies = [source.start(), host.start()];
    source.expect("send --topic Orders --delay 1h --keys order-7", 0, "held");
    let export = export(&source);
    let line = export.lines().next().unwrap();
    host.write("saved.sent", format!("{line}\n{{\"messages\":1,\"complete\":false}}"));
    host.write("saved.rest", "earlier");

    host.expect("send --from saved.sent", 1, "rename it");
    expect(Command::new("mv").args([host.path("saved.sent"), host.path("saved")]), 0, "");
    host.expect("send --from saved", 1, "move it away first");
    expect(Command::new("mv").args([host.path("saved.rest"), host.path("away")]), 0, "");
    let refusal = host.expect("send --from saved", 1, "line 2");
    let (_, trailer) = refusal.split_once("change that line to ").unwrap();
    host.write("saved", format!("{line}\n{trailer}"));
    assert_eq!(count(&host, "order-7"), 0);
    host.expect("send --from saved", 0, "1 sent");
    assert_eq!(count(&host, "order-7"), 1);
}

#[test]
fn a_refused_setting_is_accepted_after_its_remedy() {
    let host = Host::new();
    for (wrong, remedy, right) in [
        (
            "--delay-levels=2d --max-delay=1d",
            "raise --max-delay",
            "--delay-levels=2d --max-delay=2d",
        ),
        ("--hold-topics=", "use * for all topics", "--hold-topics=*"),
    ] {
        host.expect(&format!("check {wrong}"), 64, remedy);
        host.expect(&format!("check {right}"), 0, "0 failures");
    }
}

#[test]
fn a_restart_in_hold_mode_delays_only_later_messages() {
    let host = Host::new();
    host.set("MODE", "observe");
    let mut proxy = host.start();
    host.command("send --topic Orders --delay 1h --keys earlier").output().unwrap();
    host.expect("status", 0, "Restart with --mode hold");
    proxy.settings.flags.push("--mode=hold".into());
    proxy.restart();
    host.expect("send --topic Orders --delay 1h --keys later", 0, "held");
    assert_eq!([count(&host, "earlier"), count(&host, "later")], [0, 1]);
    assert!(!host.expect("status", 0, "").contains("observe-mode"));
}

#[test]
fn a_repeated_import_restores_what_a_lost_target_had_and_no_cancelled_message() {
    let host = Host::new();
    let other = Host::new().beside(&host);
    let [_proxy, target] = [host.start(), other.start()];
    for key in ["order-7", "order-8"] {
        host.expect(&format!("send --topic Orders --delay 1h --keys {key}"), 0, "held");
    }
    other.expect("send --topic Orders --delay 1h", 0, "held");
    host.write("backup", export(&host));
    host.expect("cancel --topic Orders order-8", 0, "never");
    host.expect(&format!("evacuate --to {}", target.admin), 0, "transferred 1");
    drop(target);
    host.expect("import backup", 1, "if it was lost there, repeat with --again");
    host.expect("import backup --again", 0, "1 imported");
    assert_eq!([count(&host, "order-7"), count(&host, "order-8")], [1, 0]);
}

/// Needs root. As in the packages, the proxy runs as another user, and root owns its secret.
#[test]
fn the_service_user_can_start_after_the_remedies_for_permissions() {
    const USER: u32 = 65534;
    let host = Host::new();
    host.write("secret", "0123456789abcdef");
    // That user may not reach the build directory, and the temporary one may not allow executables.
    let scripts = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let script = scripts.path().join("proxy");
    let line = format!(
        "#!/bin/sh\nexec setpriv --reuid={USER} --regid={USER} --clear-groups \
         /proc/self/fd/9 \"$@\" 9<'{}'\n",
        crate::BINARY
    );
    // A child writes it, because a file that a concurrent fork keeps open cannot be executed.
    host.write("script", line);
    expect(Command::new("install").arg(host.path("script")).arg(&script), 0, "");
    let secret = host.path("secret");
    fs::set_permissions(host.path(""), Permissions::from_mode(0o755)).unwrap();
    fs::set_permissions(&secret, Permissions::from_mode(0o644)).unwrap();
    let mut settings = Settings::new(script, host.namesrv.address(), &host.path(""))
        .flags(&["--access-key=timer-proxy"]);
    // As a flag, the tests' support would make the file private.
    settings.env.push(("ROCKETMQ_TIMER_PROXY_SECRET_KEY_FILE", secret.into()));
    let start = || {
        fs::write(&settings.log, "").unwrap();
        ProxyProcess::try_start(settings.clone()).map(|proxy| proxy.log())
    };
    let follow = |log: String, command: &str| {
        let line = log.split('`').find(|it| it.starts_with(command)).expect(&log);
        expect(Command::new("sh").args(["-c", line]), 0, "");
    };
    let refusal = start().unwrap_err();
    follow(refusal.clone(), "chgrp");
    follow(refusal, "chmod 640");
    follow(start().unwrap_err(), "install -d");
    start().unwrap();
    expect(Command::new("chown").args(["-R", "0"]).arg(&settings.data_dir), 0, "");
    follow(start().unwrap_err(), "chown -R");
    assert!(!start().unwrap().contains("world-readable"));
}
