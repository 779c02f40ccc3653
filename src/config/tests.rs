use super::broker_map::BrokerMap;
use super::*;

fn config() -> Settings {
    Settings::new("10.0.0.1:9876").unwrap()
}

fn check_error(change: impl FnOnce(&mut Settings)) -> String {
    let mut settings = config();
    change(&mut settings);
    settings.check().unwrap_err().to_string()
}

#[test]
fn the_stock_table_is_the_default() {
    let table = parse_delay_levels(DEFAULT_DELAY_LEVELS).unwrap();
    assert_eq!(table, Policy::default().delay_levels_ms);
    assert_eq!(table.len(), 18);
    assert_eq!(table[17], 7_200_000);
}

#[test]
fn level_tables_are_read_as_the_broker_reads_them() {
    assert!(parse_delay_levels("off").unwrap().is_empty());
    assert_eq!(
        parse_delay_levels("1d 1s 90m 0s ").unwrap(),
        [86_400_000, 1_000, 5_400_000, 0],
        "levels need not be sorted"
    );
    for (text, position) in [
        ("1s 1x 5s", "level 2 is \"1x\""),
        ("1s,5s", "level 1 is \"1s,5s\""),
        ("1s, 5s", "level 1 is \"1s,\""),
        ("1s 5", "level 2 is \"5\""),
        ("0", "level 1 is \"0\""),
        ("5ms", "level 1 is \"5ms\""),
        ("1h30m", "level 1 is \"1h30m\""),
        ("-1s", "level 1 is \"-1s\""),
        ("1s\t5s", "level 1 is \"1s\\t5s\""),
        ("99999999999999d", "level 1 is"),
        ("", "the table is empty"),
        ("  ", "the table is empty"),
    ] {
        let error = parse_delay_levels(text).unwrap_err().to_string();
        assert!(error.starts_with(position), "{text:?}: {error}");
    }
    let long = parse_delay_levels(&"1s ".repeat(300)).unwrap_err();
    assert_eq!(long.to_string(), "300 levels exceed the maximum of 256");
}

#[test]
fn broker_port_range_must_fit_one_pair() {
    assert_eq!("0".parse(), Ok(BrokerPorts::Any));
    assert_eq!("20000-20002".parse(), Ok(BrokerPorts::Range(20_000, 20_002)));
    for text in [
        "",
        "20000",
        "20000-20001",
        "20002-20000",
        "0-5",
        "20000-65536",
        "a-b",
        "1-2-9",
        "-1-5",
        "+1-+9",
        "65534-65535",
    ] {
        assert!(text.parse::<BrokerPorts>().is_err(), "{text:?}");
    }
}

#[test]
fn name_servers_are_addresses_with_ports() {
    assert_eq!(
        parse_name_servers("10.0.0.1:9876;ns-2.example:9876;[::1]:9876;").unwrap(),
        ["10.0.0.1:9876", "ns-2.example:9876", "[::1]:9876"]
    );
    let twice = "NS-1:9876;10.0.0.1:9876;ns-1:9876;10.0.0.1:9876;ns-1:9877";
    assert_eq!(parse_name_servers(twice).unwrap(), ["NS-1:9876", "10.0.0.1:9876", "ns-1:9877"]);
    for text in [
        "",
        ";",
        "10.0.0.1",
        "10.0.0.1:0",
        "10.0.0.1:65536",
        ":9876",
        "a:9876,b:9876",
        "http://a:9876",
        "a:9876;;b:9876",
        "a :9876",
        "::1:9876",
        "127.0.1:9876",
        "127.0.0.256:9876",
        "127.0.0.1.:9876",
        "9876:9876",
    ] {
        assert!(parse_name_servers(text).is_err(), "{text:?}");
    }
}

#[test]
fn advertised_host_must_be_connectable() {
    for text in ["10.0.0.7", "::1", "proxy-0.mq.svc"] {
        assert_eq!(parse_advertise(text).unwrap(), text);
    }
    assert_eq!(parse_advertise("[fe80::7]").unwrap(), "fe80::7");
    for text in [
        "",
        "0.0.0.0",
        "::",
        "10.0.0.7:9877",
        "http://a",
        "a b",
        "10.0.7",
        "10.0.0.300",
        "[10.0.0.7]",
    ] {
        assert!(parse_advertise(text).is_err(), "{text:?}");
    }
}

#[test]
fn conflict_errors_name_both_settings() {
    let error = check_error(|c| {
        c.policy.delay_levels_ms = vec![1_000, 90 * 60_000];
        c.policy.max_delay_ms = 3_600_000;
    });
    assert!(error.contains("--delay-levels is 1h30m, which exceeds --max-delay 1h"), "{error}");
    let error = check_error(|c| c.listen.set_port(20_999));
    assert!(
        error.contains("--listen 127.0.0.1:20999 is within --broker-ports 20000-20999"),
        "{error}"
    );
    let error = check_error(|c| c.admin.set_port(20_000));
    assert!(error.contains("--admin 127.0.0.1:20000 is within"), "{error}");
    let error = check_error(|c| c.admin.set_port(9877));
    assert!(error.contains("the same port"), "{error}");
    let error = check_error(|c| c.namesrv.push("127.0.0.1:9877".to_owned()));
    assert!(error.contains("this proxy's own address"), "{error}");

    let mut stock = config();
    stock.policy.max_delay_ms = 1_000;
    assert_eq!(stock.check(), Ok(()), "the default levels may exceed --max-delay");
    stock.admin = "127.0.0.2:9877".parse().unwrap();
    assert_eq!(stock.check(), Ok(()), "different IPs may use the same port");
}

#[test]
fn parses_and_displays_broker_map() {
    let map: BrokerMap = "broker-b:1=3,broker-a:0=65535,a:b:0=20011,".parse().unwrap();
    assert_eq!(map.port("broker-a", 0), Some(65_535));
    assert_eq!(map.port("broker-b", 1), Some(3));
    assert_eq!(map.port("a:b", 0), Some(20_011), "a broker name may contain a colon");
    assert_eq!(map.port("broker-a", 1), None);
    assert_eq!(map.to_string(), "a:b:0=20011,broker-a:0=65535,broker-b:1=3");
    assert_eq!(map.to_string().parse(), Ok(map.clone()));
    assert_eq!("".parse(), Ok(BrokerMap::default()));
    for (port, touched) in [(20_008, false), (20_009, true), (20_010, false), (20_011, true)] {
        assert_eq!(map.touches(port), touched, "{port}");
    }
    assert!(map.touches(20_013), "its VIP port is pinned");
}

#[test]
fn rejects_invalid_or_overlapping_broker_map_entries() {
    for bad in [
        "a",
        "a:0",
        "a=5",
        ":0=5",
        " a:0=5",
        "a:x=5",
        "a:-1=5",
        "a:+1=5",
        "a:=5",
        "a:0=",
        "a:0=x",
        "a:0=0",
        "a:0=2",
        "a:0=65536",
        "a:0=+5",
        "a:0=5,,b:0=9",
        ",",
        "a:0=5;b:0=9",
        "a:9223372036854775808=5",
    ] {
        let error = bad.parse::<BrokerMap>().unwrap_err().to_string();
        assert!(error.contains("NAME:ID=PORT with ID 0 for the master and a PORT from 3 to 65535"));
    }
    let error = |text: &str| text.parse::<BrokerMap>().unwrap_err().to_string();
    assert!(error("a:0=x").starts_with(r#"entry 1 ("a:0=x") is invalid: "#));
    let twice = error("a:0=20011,b:0=20015,a:0=20020");
    assert!(twice.starts_with(r#"entry 3 ("a:0=20020") repeats a broker"#));
    for (port, clash) in [(20_011, true), (20_013, true), (20_009, true), (20_012, false)] {
        let text = format!("a:0=20011,b:0={port}");
        let result = text.parse::<BrokerMap>().map_err(|err| err.to_string());
        let expected =
            format!(r#"entry 2 ("b:0={port}") overlaps a:0=20011: a broker uses PORT and"#);
        assert_eq!(result.is_err(), clash, "{port}");
        assert!(result.err().is_none_or(|error| error.starts_with(&expected)));
    }
}

#[test]
fn pinned_ports_must_not_conflict_with_listeners() {
    let pin = |text: &str| text.parse::<BrokerMap>().unwrap();
    for (flag, port) in [("--listen 127.0.0.1:9877", 9_877), ("--admin 127.0.0.1:9878", 9_878)] {
        for at in [port, port + 2] {
            let error = check_error(|c| c.broker_map = pin(&format!("a:0={at}")));
            let expected = format!("--broker-map a:0={at} conflicts with {flag} (a broker uses");
            assert!(error.starts_with(&expected), "{error}");
        }
    }
    let mut valid = config();
    valid.broker_map = pin("a:0=9881,b:0=20001,c:0=65535");
    assert_eq!(valid.check(), Ok(()), "pinned ports may be inside or outside --broker-ports");
    valid.broker_map = pin("a:0=9878");
    valid.admin = "127.0.0.2:9878".parse().unwrap();
    assert_eq!(valid.check(), Ok(()), "different IPs may use the same port");
    valid.listen = "0.0.0.0:9877".parse().unwrap();
    assert!(valid.check().is_err(), "a wildcard address conflicts with every IP");
}

#[test]
fn flags_use_command_line_syntax() {
    let mut settings = config();
    settings.policy.delay_levels_ms = vec![90_000, 86_400_000, 0, 7_200_000];
    let flags = settings.flags();
    let value = |flag: &str| flags.iter().find(|(name, _)| *name == flag).unwrap().1.clone();
    assert_eq!(value("delay-levels"), "90s 1d 0s 2h");
    assert_eq!(value("max-delay"), "3660d");
    assert_eq!(value("near-memory"), "128MiB");
    assert_eq!(value("park-after"), "15m");
    assert_eq!(value("lame-duck"), "0s");
    assert_eq!(value("broker-ports"), "20000-20999");
}
