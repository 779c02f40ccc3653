//! Tests the binary's exit codes, messages and output streams.

mod check;
mod files;
mod host;
mod messages;
mod remedies;
mod retries_and_quotas;
mod settings;
mod setup_mistakes;
mod tokens;

use std::process::{Command, Output, Stdio};

const ENV_PREFIX: &str = "ROCKETMQ_TIMER_PROXY_";

/// A command for the binary, without inherited environment variables that would affect it.
fn proxy(args: &[&str]) -> Command {
    let mut command = Command::new(crate::BINARY);
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with(ENV_PREFIX) {
            command.env_remove(name);
        }
    }
    command.env_remove("RUST_LOG").env_remove("COLUMNS");
    command.args(args).stdin(Stdio::null());
    command
}

fn run(args: &[&str]) -> Output {
    proxy(args).output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).unwrap()
}

/// Runs the binary, asserts a usage error and returns stderr.
fn usage_error(args: &[&str]) -> String {
    usage_error_of(proxy(args))
}

fn usage_error_of(mut command: Command) -> String {
    let output = command.output().unwrap();
    let stderr = text(&output.stderr);
    assert_eq!(output.status.code(), Some(64), "{stderr}");
    assert!(output.stdout.is_empty(), "errors must not go to stdout");
    assert!(stderr.starts_with("error: "), "{stderr}");
    stderr
}

/// Runs `serve` with an admin port that is in use, asserts that it fails and returns stderr.
fn failed_start(args: &[&str], variables: &[(&str, &str)]) -> String {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let admin = taken.local_addr().unwrap().to_string();
    let dir = tempfile::tempdir().unwrap();
    let mut command = proxy(&["serve", "--listen", "127.0.0.1:0", "--broker-ports", "0"]);
    command.args(["--admin", &admin]).args(args);
    command.args(["--namesrv", "127.0.0.1:1", "--data-dir"]);
    command.arg(dir.path()).envs(variables.iter().copied());
    let output = command.output().unwrap();
    let stderr = text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(output.stdout.is_empty(), "the ready line must not be printed");
    stderr
}

#[test]
fn closed_stderr_does_not_cause_a_panic() {
    // `serve` also writes logs before it fails.
    let serve = "serve --namesrv 127.0.0.1:1 --listen 127.0.0.1:0 --admin 127.0.0.1:0 --broker-ports 0 --data-dir /dev/null/x";
    for command in ["inspect /nowhere", serve] {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let args: Vec<_> = command.split(' ').collect();
        let status = proxy(&args).stderr(writer).status().unwrap();
        assert_eq!(status.code(), Some(1), "{command}: expected a normal failure, not a panic");
    }
}

#[test]
fn help_goes_to_stdout_and_exits_with_0() {
    for args in [&["--help"][..], &["serve", "--help"], &["bench", "--help"]] {
        let help = run(args);
        assert_eq!((help.status.code(), text(&help.stderr)), (Some(0), String::new()));
        assert!(text(&help.stdout).contains("\nUsage: rocketmq-timer-proxy"), "{args:?}");
    }
}

#[test]
fn version_matches_the_package() {
    let version = run(&["--version"]);
    assert_eq!(version.status.code(), Some(0));
    let expected = concat!(
        "rocketmq-timer-proxy ",
        env!("CARGO_PKG_VERSION"),
        " (",
        env!("BUILD_COMMIT"),
        ")\n"
    );
    assert_eq!(text(&version.stdout), expected);
}

#[test]
fn the_allocator_reads_its_options_from_the_binary() {
    let mut command = proxy(&["--version"]);
    let report = command.env("_RJEM_MALLOC_CONF", "stats_print:true").output().unwrap().stderr;
    let report = text(&report);
    for option in ["dirty_decay_ms: 1000 ", "muzzy_decay_ms: 0 ", "background_thread: true "] {
        assert!(report.contains(&format!("opt.{option}")), "no {option} in {report}");
    }
}

#[test]
fn usage_errors_name_the_cause_and_exit_with_64() {
    const SERVE: [&str; 3] = ["serve", "--namesrv=127.0.0.1:1", "--data-dir=/dev/null/x"];
    for (args, expected) in [
        (&["serve"][..], "--namesrv"),
        (&SERVE[..2], "--data-dir"),
        (&["check", "--namesrv=127.0.0.1:1"], "--data-dir"),
        (&["server"], "'serve'"),
        (&["serve", "--namesrv", "10.0.0.1"], "is not HOST:PORT"),
    ] {
        assert!(usage_error(args).contains(expected), "{args:?}: {}", usage_error(args));
    }
    for (args, expected) in [
        (&["--max-delai", "1d"][..], "--max-delay"),
        (&["--max-delay", "1d", "--max-delay", "2d"], "--max-delay <DURATION>"),
        (&["--max-delay", "forever"], "'forever' for '--max-delay <DURATION>'"),
        (&["--max-delay", "3661d"], "3661d is outside the range 1s to 3660d"),
        (&["--near-memory", "1KiB"], "1KiB is outside the range 64KiB to 1TiB"),
        (&["--near-memory", "128"], "a size is a number with a unit"),
        (&["--near-memory", "1"], "; the valid range is 64KiB to 1TiB"),
        (&["--max-delay", "-1s"], "'-1s' for '--max-delay <DURATION>'"),
        (&["--listen", "localhost"], "'localhost' for '--listen <IP:PORT>'"),
        (&["--listen", "0.0.0.0:9877"], "--advertise is required"),
        (&["--broker-ports", "9800-9900"], "--listen 127.0.0.1:9877 is within --broker-ports"),
        (
            &["--broker-map", "a:0=5,b:0=7"],
            "'a:0=5,b:0=7' for '--broker-map <NAME:ID=PORT[,NAME:ID=PORT]>': entry 2",
        ),
        (&["--broker-map", "a:0=2"], "a PORT from 3 to 65535"),
        (&["--broker-map", "a:0=9879"], "a:0=9879 conflicts with --listen 127.0.0.1:9877"),
        (
            &["--external-listen=127.0.0.1:0", "--external-advertise=127.0.0.1"],
            "--external-listen requires --external-local-ports",
        ),
        (&["--delay-levels", "1s 1x"], "level 2 is \"1x\""),
        (&["--delay-levels", ""], "--delay-levels <LIST>"),
        (&["--delay-levels", "1s 3h", "--max-delay", "2h"], "level 2 of --delay-levels is 3h"),
        (&["--flush", "never"], "[possible values: sync, async]"),
        (&["--bad-delay", "drop"], "[possible values: refuse, relay]"),
    ] {
        let args = [&SERVE, args].concat();
        assert!(usage_error(&args).contains(expected), "{args:?}: {}", usage_error(&args));
    }
    let mut bad_log = proxy(&SERVE);
    bad_log.env("RUST_LOG", "no=such=level");
    assert!(usage_error_of(bad_log).contains("RUST_LOG"));
}

#[test]
fn failed_start_ends_with_one_error_line() {
    let stderr = failed_start(&[], &[]);
    let errors: Vec<_> = stderr.lines().filter(|line| line.starts_with("error: ")).collect();
    assert_eq!(errors.len(), 1, "{stderr}");
    assert!(stderr.ends_with(&format!("{}\n", errors[0])), "{stderr}");
}

#[test]
fn flags_override_environment_variables() {
    let variables = [
        ("ROCKETMQ_TIMER_PROXY_MAX_DELAY", "3d"),
        ("ROCKETMQ_TIMER_PROXY_GRACE", "2s"),
        ("ROCKETMQ_TIMER_PROXY_MAXDELAY", "9d"),
    ];
    let stderr = failed_start(&["--grace", "5s"], &variables);
    let effective: Vec<_> =
        stderr.lines().filter(|line| line.contains("effective configuration")).collect();
    assert_eq!(effective.len(), 1, "the configuration must be logged once: {stderr}");
    for flag in ["--max-delay=\"3d\"", "--grace=\"5s\"", "--flush=\"sync\""] {
        assert!(effective[0].contains(flag), "{flag}: {stderr}");
    }
    let stray = "ROCKETMQ_TIMER_PROXY_MAXDELAY";
    assert!(stderr.lines().any(|line| line.contains("WARN") && line.contains(stray)), "{stderr}");

    let mut command = proxy(&["serve", "--namesrv", "10.0.0.1:9876"]);
    command.env("ROCKETMQ_TIMER_PROXY_BROKER_MAP", "a:0=1");
    assert!(usage_error_of(command).contains("'a:0=1' for '--broker-map <NAME"));

    let mut command = proxy(&["serve", "--namesrv", "10.0.0.1:9876"]);
    command.env("ROCKETMQ_TIMER_PROXY_FLUSH", "never");
    assert!(usage_error_of(command).contains("'never' for '--flush <MODE>'"));
}

#[test]
fn help_groups_the_commands() {
    let help = text(&run(&["--help"]).stdout);
    assert!(help.contains("\nDelivery control:\n  pause "), "{help}");
    assert!(help.lines().all(|line| line.len() <= 100), "{help}");
}

#[test]
fn completions_and_man_page_cover_subcommand_flags() {
    for args in [&["completions", "bash"][..], &["completions", "zsh"], &["man"]] {
        let output = run(args);
        assert_eq!((output.status.code(), text(&output.stderr)), (Some(0), String::new()));
        let output = text(&output.stdout).replace("\\-", "-");
        assert!(output.contains("--tls-cert") && output.contains("--confirm"), "{args:?}");
    }
}
