use super::*;

const NOW: EpochMs = 1_800_000_000_000;

fn parse_delay(properties: &[u8]) -> RequestedDelay<'_> {
    RequestedDelay::of(Properties::new(properties), NOW, &Policy::default())
}

/// Parses one property. Returns its due time, `None` if there is no delay, or the error.
fn due(kind: Kind, value: &str) -> Result<Option<EpochMs>, Fault> {
    let text = format!("A\x01b\x02{}\x01{value}\x02", kind.property());
    match RequestedDelay::of(Properties::new(text.as_bytes()), NOW, &Policy::default()) {
        RequestedDelay::Later { kind: read, due_ms, .. } => {
            assert_eq!(read, kind);
            Ok(Some(due_ms))
        }
        RequestedDelay::Bad { fault, .. } => Err(fault),
        RequestedDelay::Past(_) | RequestedDelay::Nothing => Ok(None),
        other => panic!("{other:?}"),
    }
}

#[test]
fn parses_each_kind_in_its_unit() {
    assert_eq!(due(Kind::Level, "3"), Ok(Some(NOW + 10_000)));
    assert_eq!(due(Kind::DelaySec, "5"), Ok(Some(NOW + 5_000)));
    assert_eq!(due(Kind::DelayMs, "5"), Ok(Some(NOW + 5)));
    for kind in [Kind::StartDeliverTime, Kind::DeliverMs] {
        assert_eq!(due(kind, "1800000000001"), Ok(Some(NOW + 1)));
    }
}

#[test]
fn handles_past_zero_and_negative_values() {
    for kind in [Kind::StartDeliverTime, Kind::DeliverMs] {
        for value in ["1800000000000", "1799999999999", "0", "-1", "-9223372036854775808"] {
            assert_eq!(due(kind, value), Ok(None), "{value}");
        }
        assert_eq!(due(kind, "1800000000003"), Ok(Some(NOW + 3)));
    }
    for kind in [Kind::DelaySec, Kind::DelayMs] {
        assert_eq!(due(kind, "0"), Ok(None));
        assert_eq!(due(kind, "-1"), Err(Fault::Negative));
        assert_eq!(due(kind, "-9223372036854775808"), Err(Fault::Negative));
        assert_eq!(due(kind, "-9223372036854775809"), Err(Fault::TooSmall));
    }
    for value in ["0", "-1", "-2147483648"] {
        assert_eq!(due(Kind::Level, value), Ok(None));
    }
}

#[test]
fn level_above_the_table_uses_the_last_level() {
    let policy = Policy { delay_levels_ms: vec![1_000, 0, 7_000], ..Policy::default() };
    let delay_of = |value: &'static str| {
        let text = format!("DELAY\x01{value}");
        match RequestedDelay::of(Properties::new(text.as_bytes()), NOW, &policy) {
            RequestedDelay::Later { due_ms, .. } => Some(due_ms - NOW),
            RequestedDelay::Past(Kind::Level) => None,
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(delay_of("1"), Some(1_000));
    assert_eq!(delay_of("2"), None, "a level of 0s");
    for above in ["3", "4", "18", "19", "20", "2147483647"] {
        assert_eq!(delay_of(above), Some(7_000), "{above}");
    }
    assert_eq!(due(Kind::Level, "18"), Ok(Some(NOW + 7_200_000)));
    assert_eq!(due(Kind::Level, "19"), Ok(Some(NOW + 7_200_000)));
}

#[test]
fn past_start_deliver_time_yields_to_other_delays() {
    let past = "__STARTDELIVERTIME\x011799999999999";
    let later = |kind, value, due_ms| RequestedDelay::Later { kind, value, due_ms };
    for (text, expected) in [
        ("TIMER_DELAY_MS\x0150", later(Kind::DelayMs, &b"50"[..], NOW + 50)),
        ("TIMER_DELIVER_MS\x011800000000007", later(Kind::DeliverMs, b"1800000000007", NOW + 7)),
        ("TIMER_DELIVER_MS\x011799999999998", RequestedDelay::Past(Kind::StartDeliverTime)),
        (
            "TIMER_DELAY_MS\x01x",
            RequestedDelay::Bad { kind: Kind::DelayMs, value: b"x", fault: Fault::NotANumber },
        ),
    ] {
        assert_eq!(parse_delay(format!("{past}\x02{text}").as_bytes()), expected, "{text}");
    }
}

#[test]
fn levels_are_left_to_the_broker_without_a_table() {
    let policy = Policy { delay_levels_ms: Vec::new(), ..Policy::default() };
    let parse =
        |text: &'static str| RequestedDelay::of(Properties::new(text.as_bytes()), NOW, &policy);
    assert_eq!(parse("DELAY\x013\x02TIMER_DELAY_MS\x0150"), RequestedDelay::BrokerLevel);
    assert_eq!(parse("DELAY\x010"), RequestedDelay::Nothing);
    assert_eq!(
        parse("DELAY\x010\x02TIMER_DELAY_MS\x0150"),
        RequestedDelay::Later { kind: Kind::DelayMs, value: b"50", due_ms: NOW + 50 }
    );
}

#[test]
fn invalid_level_is_left_for_the_broker_to_reject() {
    for value in ["x", "2147483648", "-2147483649", "1.0", " 1", "99999999999999999999"] {
        let text = format!("DELAY\x01{value}\x02__STARTDELIVERTIME\x011800000000001");
        let parsed = RequestedDelay::of(Properties::new(text.as_bytes()), NOW, &Policy::default());
        assert_eq!(parsed, RequestedDelay::BadLevel(value.as_bytes()));
    }
}

#[test]
fn max_delay_is_exact_around_32_bit_boundaries() {
    for max in [
        1_000,
        i64::from(i32::MAX) - 1_000,
        i64::from(i32::MAX) + 1_000,
        i64::from(u32::MAX) + 1_000,
        31_622_400_000,
        316_224_000_000,
    ] {
        let policy = Policy { max_delay_ms: max, ..Policy::default() };
        for delay in [max - 1, max, max + 1] {
            for (kind, value) in [
                (Kind::DelayMs, delay),
                (Kind::DeliverMs, NOW + delay),
                (Kind::StartDeliverTime, NOW + delay),
            ] {
                let text = format!("{}\x01{value}", kind.property());
                let parsed = RequestedDelay::of(Properties::new(text.as_bytes()), NOW, &policy);
                let (value, due_ms) = (value.to_string(), NOW + delay);
                let value = value.as_bytes();
                let expected = if delay <= max {
                    RequestedDelay::Later { kind, value, due_ms }
                } else {
                    RequestedDelay::Bad {
                        kind,
                        value,
                        fault: Fault::TooLong(Some(i128::from(delay))),
                    }
                };
                assert_eq!(parsed, expected, "{max} {delay}");
            }
        }
    }
}

#[test]
fn huge_delays_do_not_wrap() {
    // Seconds whose product with 1000 wraps around 64 bits to 384 ms.
    let wraps = "18446744073709552";
    for (value, overflows) in [
        ("2147483648", false),
        ("4294967296", false),
        ("9007199254740992", false),
        (wraps, false),
        ("9223372036854775807", false),
        ("9223372036854775808", true),
        ("18446744073709551616", true),
        ("1000000000000000000000000000000", true),
    ] {
        let number: Option<i128> = (!overflows).then(|| value.parse().unwrap());
        let seconds = due(Kind::DelaySec, value);
        assert_eq!(seconds, Err(Fault::TooLong(number.map(|n| n * 1_000))));
        if number.is_none_or(|n| n > 316_224_000_000) {
            assert_eq!(due(Kind::DelayMs, value), Err(Fault::TooLong(number)));
            for kind in [Kind::DeliverMs, Kind::StartDeliverTime] {
                let delay = number.map(|n| n - i128::from(NOW));
                assert_eq!(due(kind, value), Err(Fault::TooLong(delay)), "{value}");
            }
        }
    }
    assert_eq!(due(Kind::DelayMs, "2147483648"), Ok(Some(NOW + (1 << 31))));
    assert_eq!(due(Kind::DelayMs, "4294967296"), Ok(Some(NOW + (1 << 32))));
}

#[test]
fn detects_epoch_seconds_and_durations_given_as_times() {
    for kind in [Kind::StartDeliverTime, Kind::DeliverMs] {
        for seconds in ["1799999000", "1800000060", "1900000000"] {
            assert_eq!(due(kind, seconds), Err(Fault::Seconds), "{seconds}");
        }
        // Including 15, 21 and 30 days.
        for duration in ["1", "1800000", "1296000000", "1814400000", "2592000000", "999999999999"] {
            assert_eq!(due(kind, duration), Err(Fault::Duration), "{duration}");
        }
        assert_eq!(due(kind, "1000000000000"), Ok(None));
    }
}

#[test]
fn rejects_values_that_java_cannot_parse() {
    let digits = "9".repeat(65_536);
    for value in [
        " ",
        "5e3",
        "5000L",
        "0x10",
        "1,000",
        "2026-01-01 00:00:00",
        "TIMER_DELAY_MS",
        "50\0",
        "\0",
    ] {
        for kind in Kind::ALL.into_iter().skip(1) {
            assert_eq!(due(kind, value), Err(Fault::NotANumber), "{value:?}");
        }
    }
    for kind in Kind::ALL.into_iter().skip(1) {
        assert_eq!(due(kind, &digits), Err(Fault::TooLong(None)));
        assert_eq!(due(kind, ""), Ok(None), "an empty value is treated as absent");
        let text = [kind.property().as_bytes(), b"\x0150\xff"].concat();
        let fault = Fault::NotANumber;
        let expected = RequestedDelay::Bad { kind, value: b"50\xff", fault };
        assert_eq!(parse_delay(&text), expected);
    }
    for value in ["+5000", "\u{ff15}\u{ff10}\u{ff10}\u{ff10}", "00005000"] {
        assert_eq!(due(Kind::DelayMs, value), Ok(Some(NOW + 5_000)), "{value}");
    }
}

#[test]
fn level_zero_yields_to_other_delay_properties() {
    let zero_level = parse_delay(b"DELAY\x010\x02TIMER_DELIVER_MS\x011800000000009");
    assert!(matches!(zero_level, RequestedDelay::Later { kind: Kind::DeliverMs, .. }));
}

#[test]
fn last_duplicate_property_wins() {
    let RequestedDelay::Later { due_ms, .. } =
        parse_delay(b"TIMER_DELAY_MS\x017\x02A\x01b\x02TIMER_DELAY_MS\x019")
    else {
        panic!();
    };
    assert_eq!(due_ms, NOW + 9);
}

#[test]
fn property_names_must_match_exactly() {
    for text in [
        &b""[..],
        b"A\x01DELAY",
        b"XDELAY\x013",
        b"DELAYX\x013",
        b"delay\x013",
        b"DELAY",
        b"DELAY\x01",
        b"\x02\x02A\x01TIMER_DELAY_MS\x015",
    ] {
        assert_eq!(parse_delay(text), RequestedDelay::Nothing, "{text:?}");
    }
}

#[test]
fn excerpts_are_short_and_on_one_line() {
    let excerpt = |bytes: &[u8]| Excerpt(bytes).to_string();
    assert_eq!(excerpt(b"5e3"), r#""5e3""#);
    assert_eq!(excerpt(b""), r#""""#);
    assert_eq!(excerpt("a\n\"\0\u{4e2d}".as_bytes()), "\"a\\n\\\"\\0\u{4e2d}\"");
    assert_eq!(excerpt(b"5\xff\xfe!"), r#""5\xff\xfe!""#);
    let long = excerpt(&[b'7'; 65_536]);
    assert_eq!(long, format!("\"{}...\"", "7".repeat(61)));
    let escaped = excerpt(&[0xff; 1_000]);
    assert_eq!(escaped, format!("\"{}...\"", "\\xff".repeat(15)));
}

#[test]
fn a_future_time_wins_over_an_inherited_level() {
    const NOW_MS: i64 = 1_800_000_000_000;
    for (others, expected_ms) in [
        ("__STARTDELIVERTIME=1800001800000", 1_800_000),
        ("__STARTDELIVERTIME=1800000003000", 10_000),
        ("RETRY_TOPIC=T;__STARTDELIVERTIME=1800001800000", 1_800_000),
        ("REAL_TOPIC=T;TIMER_DELIVER_MS=1800000003000", 3_000),
        ("MAX_OFFSET=7;TIMER_DELAY_MS=60000", 60_000),
        ("RETRY_TOPIC=T;__STARTDELIVERTIME=1700000000000", 10_000),
        ("RETRY_TOPIC=T;__STARTDELIVERTIME=1700000000000;TIMER_DELAY_SEC=60", 60_000),
        ("REAL_TOPIC=T;TIMER_OUT_MS=1;TIMER_DELAY_SEC=60", 10_000),
        ("MAX_OFFSET=7;TIMER_DELAY_SEC=2", 10_000),
        ("RETRY_TOPIC=T;TIMER_OUT_MS=1;TIMER_DELAY_SEC=60", 60_000),
    ] {
        let text = format!("DELAY=3;{others}").replace('=', "\u{1}").replace(';', "\u{2}");
        let delay =
            RequestedDelay::of(Properties::new(text.as_bytes()), NOW_MS, &Policy::default());
        let RequestedDelay::Later { due_ms, .. } = delay else { panic!("{others}: {delay:?}") };
        assert_eq!(due_ms - NOW_MS, expected_ms, "{others}");
    }
}
