use super::*;
use crate::bench::Scenario;

/// Parses `serve` with the required flags and these arguments.
fn serve(args: &[&str]) -> Result<Settings, clap::Error> {
    let mut all = vec!["rocketmq-timer-proxy", "serve", "--namesrv", "10.0.0.1:9876"];
    if !args.iter().any(|it| it.starts_with("--data-dir")) {
        all.push("--data-dir=data");
    }
    match parse_command(all.iter().chain(args).map(OsString::from))? {
        (Command::Serve(args), invocation) => invocation.settings(*args),
        other => panic!("{other:?}"),
    }
}

fn usage_error(args: &[&str]) -> String {
    let error = serve(args).unwrap_err();
    assert_eq!(exit_code(&error), EXIT_USAGE, "{args:?}");
    error.to_string()
}

#[test]
fn clap_definition_is_valid() {
    command().debug_assert();
}

#[test]
fn flag_defaults_match_settings_defaults() {
    let defaults = Settings::new("10.0.0.1:9876").unwrap();
    assert_eq!(serve(&[]).unwrap(), Settings { data_dir: "data".into(), ..defaults });
}

#[test]
fn the_journal_is_the_default_except_for_a_single_observing_proxy() {
    for (args, is_enabled) in [
        (&[][..], true),
        (&["--journal=false"], false),
        (&["--mode=observe"], false),
        (&["--mode=observe", "--journal"], true),
        (&["--mode=observe", "--standby-for=b"], true),
    ] {
        assert_eq!(serve(args).unwrap().journal.is_enabled, is_enabled, "{args:?}");
    }
}

#[test]
fn bench_runs_each_named_scenario_once_and_in_order() {
    let args = "x bench hold disk hold --runs 7".split(' ').map(OsString::from);
    let (Command::Bench(args), _) = parse_command(args).unwrap() else { panic!("expected Bench") };
    let options = args.into_options();
    assert_eq!((options.scenarios, options.runs), (vec![Scenario::Hold, Scenario::Disk], 7));
}

#[test]
fn every_flag_has_its_variable_and_its_effective_value() {
    let command = Cli::command();
    let serve_command = command.find_subcommand("serve").unwrap();
    let mut shown: Vec<_> = serve(&[]).unwrap().flags().into_iter().map(|(flag, _)| flag).collect();
    let mut flags = Vec::new();
    for arg in serve_command.get_arguments() {
        let Some(flag) = arg.get_long() else { continue };
        let variable = flag.to_uppercase().replace('-', "_");
        let env = arg.get_env().and_then(|env| env.to_str());
        assert_eq!(env, Some(format!("{ENV_PREFIX}{variable}").as_str()), "--{flag}");
        flags.push(flag);
    }
    shown.sort_unstable();
    flags.sort_unstable();
    assert_eq!(shown, flags);
}

#[test]
fn every_flag_changes_the_configuration() {
    // Some of them exclude the journal.
    let serve = |args: &[&str]| serve(&[args, &["--journal=false"]].concat());
    let default = serve(&[]).unwrap().flags();
    for (flag, value) in [
        ("listen", "127.0.0.1:0"),
        ("advertise", "proxy.example"),
        ("broker-ports", "0"),
        ("broker-map", "a:0=20011,b:1=30001"),
        ("data-dir", "/elsewhere"),
        ("delay-levels", "off"),
        ("max-delay", "2h"),
        ("flush", "async"),
        ("bad-delay", "relay"),
        ("ordered-topics", "pay-*,INST_1%orders"),
        ("failover-after", "pay-*=off,1m30s"),
        ("park-after", "1m"),
        ("storm-batches", "off"),
        ("lame-duck", "5s"),
        ("grace", "1s"),
        ("near-memory", "64KiB"),
        ("admin", "127.0.0.1:0"),
    ] {
        let long = format!("--{flag}");
        let joined = format!("{long}={value}");
        let changed = serve(&[&long, value]).unwrap();
        assert_eq!(changed, serve(&[&joined]).unwrap(), "--flag value must equal --flag=value");
        let changed = changed.flags();
        assert!(changed.contains(&(flag, value.to_owned())), "{changed:?}");
        let others: Vec<_> = changed.iter().filter(|now| !default.contains(now)).collect();
        let expected = if flag == "listen" { 1 } else { others.len().min(1) };
        assert_eq!(others.len(), expected, "--{flag} changed {others:?}");
    }
}

#[test]
fn parses_max_delay_across_32_bit_limits() {
    for (text, ms) in [
        ("1s", 1_000),
        ("3d", 259_200_000),
        ("24d20h31m22s", 2_147_482_000),
        ("24d20h31m23s", 2_147_483_000),
        ("24d20h31m24s", 2_147_484_000),
        ("30d", 2_592_000_000),
        ("49d17h2m46s", 4_294_966_000),
        ("49d17h2m48s", 4_294_968_000),
        ("40d", 3_456_000_000),
        ("366d", 31_622_400_000),
        ("3660d", 316_224_000_000),
    ] {
        let settings = serve(&["--max-delay", text]).unwrap();
        assert_eq!(settings.policy.max_delay_ms, ms, "{text}");
        assert!(settings.policy.has_own_max_delay, "{text}");
    }
    for text in ["0", "0s", "999ms", "-1", "-1s", "36500d", "3660d1ms", "later", "5", ""] {
        let message = usage_error(&[&format!("--max-delay={text}")]);
        let named = format!("invalid value '{text}' for '--max-delay <DURATION>'");
        let named = if text.is_empty() { "'--max-delay <DURATION>'".to_owned() } else { named };
        assert!(message.contains(&named), "{message}");
    }
}

#[test]
fn invalid_value_error_shows_valid_range() {
    let ranges = [
        ("--max-delay <DURATION>", "1s to 3660d"),
        ("--park-after <DURATION>", "1s to 30d"),
        ("--lame-duck <DURATION>", "0s to 1h"),
        ("--grace <DURATION>", "0s to 1h"),
        ("--near-memory <SIZE>", "64KiB to 1TiB"),
    ];
    for (shown, range) in ranges {
        let (flag, _) = shown.split_once(' ').unwrap();
        for value in ["-1s", "-1", "-1MiB", "1", "99999999999999999999d"] {
            let message = usage_error(&[flag, value]);
            assert!(
                message.contains(&format!("invalid value '{value}' for '{shown}': ")),
                "{message}"
            );
            assert!(message.contains(&format!("; the valid range is {range}\n")), "{message}");
        }
        for without_value in [&[flag, "--flush", "sync"][..], &[flag]] {
            let message = usage_error(without_value);
            assert!(message.contains(&format!("'{shown}' but none was supplied")), "{message}");
        }
    }
}

#[test]
fn conflicting_flags_show_serve_usage() {
    for args in
        [&["--listen", "0.0.0.0:9877"][..], &["--listen", "127.0.0.1:1", "--admin", "127.0.0.1:1"]]
    {
        let message = usage_error(args);
        assert!(
            message.contains("\nUsage: rocketmq-timer-proxy serve [OPTIONS] --namesrv"),
            "{message}"
        );
    }
}

#[test]
fn misspelled_flag_gets_a_suggestion() {
    for (flag, _) in serve(&[]).unwrap().flags() {
        let mut typo = format!("--{flag}");
        typo.insert(4, 'x');
        let message = usage_error(&[&typo, "1"]);
        assert!(message.contains(&format!("--{flag}")), "{message}");
    }
    assert!(usage_error(&["--flush", "sink"]).contains("[possible values: sync, async]"));
}

/// Clap does not enforce `requires` if the required argument conflicts with one that is present.
#[test]
fn cancel_by_time_rejects_key_flags() {
    let error_for = |args: &str| {
        let args = format!("x cancel --topic T {args}");
        Cli::try_parse_from(args.trim().split(' ')).err().map(|error| error.to_string())
    };
    assert_eq!(error_for("--from 1h --to 2h"), None);
    assert_eq!(error_for("key --tag t --expect 3"), None);
    for args in [
        "--from 1h --expect 3",
        "key --from 1h",
        "key --confirm x",
        "key --contains a",
        "key --all",
        "--name n --client ::1",
    ] {
        assert!(error_for(args).is_some_and(|why| why.contains("cannot be used with")), "{args}");
    }
    assert_eq!(error_for("--all --to 2h --tag t --contains a --series only"), None);
    for args in ["--to 2h --tag t", "--to 2h --contains a", "--to 2h --series exclude"] {
        assert!(error_for(args).is_some_and(|why| why.contains("--all")), "{args}");
    }
    assert!(error_for("").is_some_and(|why| why.contains("--from <TIME>")));
}

#[test]
fn rejects_repeated_flag() {
    let message = usage_error(&["--max-delay", "1d", "--max-delay", "2d"]);
    assert!(
        message.contains("'--max-delay <DURATION>' cannot be used multiple times"),
        "{message}"
    );
}

#[test]
fn a_wildcard_needs_an_address_to_advertise() {
    for wildcard in ["0.0.0.0:9877", "[::]:9877"] {
        let message = usage_error(&["--listen", wildcard]);
        assert!(message.contains("--advertise is required"), "{message}");
    }
    let settings = serve(&["--listen", "0.0.0.0:9877", "--advertise", "10.0.0.7"]).unwrap();
    assert_eq!(settings.advertise, "10.0.0.7");
    assert!(usage_error(&["--advertise", "0.0.0.0"]).contains("wildcard"));
}

#[test]
fn help_and_version_are_not_usage_errors() {
    for args in [&["x", "--help"][..], &["x", "--version"], &["x", "serve", "--help"]] {
        let error = parse_command(args.iter().map(OsString::from)).unwrap_err();
        assert_eq!(exit_code(&error), 0, "{args:?}");
    }
    for args in [&["x"][..], &["x", "server"], &["x", "serve"], &["x", "serve", "extra"]] {
        let error = parse_command(args.iter().map(OsString::from)).unwrap_err();
        assert_eq!(exit_code(&error), EXIT_USAGE, "{args:?}");
    }
}

#[test]
fn detects_unknown_environment_variables() {
    let names = [
        "PATH",
        "ROCKETMQ_TIMER_PROXY_MAX_DELAY",
        "ROCKETMQ_TIMER_PROXY_MAXDELAY",
        "ROCKETMQ_TIMER_PROXY_SERVICE_HOST",
        "ROCKETMQ_TIMER_PROXY_PORT_9877_TCP_ADDR",
        "ROCKETMQ_TIMER_PROXY_PORT",
        "ROCKETMQ_TIMER_PROXY_CACHE",
        "ROCKETMQ_TIMER_PROXY_TEST_JARS_4_9_7",
    ];
    assert_eq!(
        stray_variables(names.into_iter().map(str::to_owned)),
        ["ROCKETMQ_TIMER_PROXY_MAXDELAY"]
    );
}

#[test]
fn every_command_in_a_remedy_is_whole() {
    use crate::api::status::{ConditionCode, ConditionParams};
    let some = || Some("a:1".to_owned());
    let name = || Some("a".to_owned());
    let params = ConditionParams { broker: name(), topic: name(), journal: name(), peer: some() };
    for code in ConditionCode::ALL {
        let remedy = code.about(params.clone()).remedy;
        let remedy = remedy.replace("MESSAGES", "5").replace("PER_SECOND", "5");
        let remedy = remedy.replace("HOST:PORT", "a:1").replace("OWNER", "source");
        // `check` takes its required flags from the settings file.
        for text in remedy.split('`').skip(1).step_by(2).filter(|it| *it != "check") {
            let words = format!("proxy {text}");
            let parsed = parse_command(words.split(' ').map(OsString::from));
            assert!(parsed.is_ok(), "{text}: {parsed:?}");
        }
    }
}
