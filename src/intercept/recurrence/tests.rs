use super::*;
use crate::remoting::command::Command;

/// `more` has further properties, as in `A=1;B=2`.
fn parse(rule: &str, more: &str) -> anyhow::Result<Recurrence> {
    let properties = format!("SCHEDULE_NAME=n;SCHEDULE_MODE=repeat;SCHEDULE_REPEAT=RULE;{more}");
    let properties = properties.replace('=', "\u{1}").replace(';', "\u{2}").replace("RULE", rule);
    let ext = [("b", "Orders"), ("i", &*properties)];
    Recurrence::of_registration(&Command::request(310, &ext, Default::default()).header)
}

fn times(rule: &Recurrence, after_ms: EpochMs, count: usize) -> Vec<EpochMs> {
    std::iter::successors(rule.next_after(after_ms), |it| rule.next_after(*it))
        .take(count)
        .collect()
}

/// A rule, its zone, a time in 2027, and the occurrences that follow. 1 January is a Friday.
const EXPECTED_TIMES: &str = "
0 9 * * MON-FRI     | Asia/Shanghai | 01-01T08:59:59.999+08 01-01T09:00+08 01-04T09:00+08
0 0 9 ? * mon-fri   | asia/shanghai | 01-01T09:00+08 01-04T09:00+08 01-05T09:00+08
0 0/20 * * * ?      | UTC | 01-01T00:30Z 01-01T00:40Z 01-01T01:00Z
0 15 10 * * ? *     | UTC | 01-01T00:00Z 01-01T10:15Z 01-02T10:15Z
* * * * * *         | UTC | 01-01T00:00:00.001Z 01-01T00:00:01Z 01-01T00:00:02Z
0 0 * * SAT-SUN     | UTC | 01-01T00:00Z 01-02T00:00Z 01-03T00:00Z 01-09T00:00Z
0 0 * * SUN-MON     | UTC | 01-01T00:00Z 01-03T00:00Z 01-04T00:00Z 01-10T00:00Z
0 0 * * FRI-MON     | UTC | 01-02T00:00Z 01-03T00:00Z 01-04T00:00Z 01-08T00:00Z
0 0 0 ? * FRI#3     | UTC | 01-01T00:00Z 01-15T00:00Z 02-19T00:00Z
0 0 0 ? * FRIL      | UTC | 01-01T00:00Z 01-29T00:00Z 02-26T00:00Z
0 0 0 L * ?         | UTC | 01-01T00:00Z 01-31T00:00Z 02-28T00:00Z
0 0 0 LW * ?        | UTC | 01-01T00:00Z 01-29T00:00Z 02-26T00:00Z
0 0 0 15W * ?       | UTC | 04-20T00:00Z 05-14T00:00Z 06-15T00:00Z
0 0 31 * *          | UTC | 01-01T00:00Z 01-31T00:00Z 03-31T00:00Z
0 0 */10 JAN,MAR *  | UTC | 01-15T00:00Z 01-21T00:00Z 01-31T00:00Z 03-01T00:00Z
0 9 * * *           | GMT+8 | 01-01T00:00Z 01-01T09:00+08
0 9 * * *           | -05:00 | 01-01T00:00Z 01-01T09:00-05
@weekly             | UTC | 01-01T00:00Z 01-03T00:00Z 01-10T00:00Z
30 2 * * *          | Europe/Berlin | 03-27T03:00+01 03-28T03:00+02 03-29T02:30+02
30 2 * * *          | Europe/Berlin | 03-28T01:59:59+01 03-28T03:00+02
15,45 2 * * *       | Europe/Berlin | 03-27T03:00+01 03-28T03:00+02 03-29T02:15+02
30 2 * * *          | Europe/Berlin | 10-30T03:00+02 10-31T02:30+02 11-01T02:30+01
30 2 * * *          | Europe/Berlin | 10-31T02:10+01 11-01T02:30+01
30 * * * *          | Europe/Berlin | 03-28T01:00+01 03-28T01:30+01 03-28T03:30+02
30 * * * *          | Europe/Berlin | 10-31T02:00+02 10-31T02:30+02 10-31T02:30+01 10-31T03:30+01
30 1,13 * * *       | America/New_York | 11-07T00:00-04 11-07T01:30-04 11-07T13:30-05
15 2 * * *          | Australia/Lord_Howe | 10-03T00:00+10:30 10-03T02:30+11 10-04T02:15+11";

#[test]
fn cron_expressions_have_the_expected_times() {
    for row in EXPECTED_TIMES.lines().skip(1) {
        let [rule, zone, all] = row.split('|').collect::<Vec<_>>()[..] else { panic!("{row}") };
        let at = |time| format!("2027-{time}").parse::<Timestamp>().unwrap().as_millisecond();
        let all: Vec<_> = all.split_whitespace().map(at).collect();
        let rule = parse(rule, &format!("SCHEDULE_ZONE={zone}")).unwrap();
        assert_eq!(times(&rule, all[0], all.len() - 1), all[1..], "{row}");
        assert!(all[1..].iter().all(|it| rule.has_occurrence_at(*it)), "{row}");
    }
}

const NOW_MS: EpochMs = 1_800_000_000_000;

#[test]
fn an_interval_runs_from_its_start_to_its_end() {
    let more = "__STARTDELIVERTIME=1800000500007;SCHEDULE_UNTIL=1800000680007";
    let expected = [500_007, 590_007, 680_007].map(|ms| NOW_MS + ms);
    let rule = parse("1m30s", more).unwrap();
    assert_eq!(times(&rule, NOW_MS, 9), expected);
    assert_eq!(times(&rule, expected[1] + 1, 9), expected[2..]);
    let aligned = parse("1h", "__STARTDELIVERTIME=0").unwrap();
    assert_eq!(aligned.next_after(NOW_MS + 5), Some(NOW_MS + 3_600_000));
}

/// A stored series must keep its phase after an upgrade.
#[test]
fn the_name_determines_the_phase_of_an_interval() {
    let first = |more| parse("1h", more).unwrap().next_after(NOW_MS).unwrap() - NOW_MS;
    assert_eq!(first(""), 552_883);
    assert_ne!(first("SCHEDULE_NAME=other"), first(""));
}

#[test]
fn extreme_times_and_impossible_dates_have_no_occurrence() {
    for rule in ["1s", "* * * * *"] {
        let rule = parse(rule, "SCHEDULE_ZONE=UTC;__STARTDELIVERTIME=0").unwrap();
        assert_eq!(rule.next_after(EpochMs::MAX - 1), None);
        assert_eq!(rule.next_after(EpochMs::MIN), Some(0));
    }
    assert_eq!(parse("0 0 30 2 *", "SCHEDULE_ZONE=UTC").unwrap().next_after(NOW_MS), None);
}

#[test]
fn a_bad_rule_is_explained() {
    let utc = "SCHEDULE_ZONE=UTC";
    for (rule, more, expected) in [
        ("", "", "needs SCHEDULE_REPEAT"),
        ("1s", "SCHEDULE_MODE=keep", "SCHEDULE_MODE=repeat"),
        ("999ms", "", "from 1s to 3660d"),
        ("3661d", "", "from 1s to 3660d"),
        ("30", "", "an interval with a unit"),
        ("0 9 * *", utc, "five fields"),
        ("0 9 * * *", "", "needs a SCHEDULE_ZONE"),
        ("0 9 * * *", "SCHEDULE_ZONE=GMT+5:30", "whole hours"),
        ("0 9 * * *", "SCHEDULE_ZONE=Etc/Unknown", "IANA"),
        ("0 0 9 ? * 1-5", utc, "count differently"),
        ("0 0 9 * * */2", utc, "count differently"),
        ("0 0 9 * * 1-5 *", utc, "count differently; write names"),
        ("0 0 9 * * 6#3 *", utc, "count differently; write names"),
        ("0 9 * * 8", utc, "invalid weekday"),
        ("0 0 9 L-3 * ?", utc, "counts back"),
        ("P1M", "", "cron for months"),
        ("CRON_TZ=Asia/Tokyo 0 9 * * *", utc, "another time zone"),
        ("0 0 9 ? * 6#3", utc, "write names"),
        ("0 9 1 * MON", utc, "restricts both"),
        ("0 0 9 * * ? 2030", utc, "SCHEDULE_UNTIL"),
        ("0 9 * * ? *", utc, "not valid cron"),
        ("0 24 * * *", utc, "not valid cron"),
        ("*/0 * * * *", utc, "not valid cron"),
        ("0 9 * * 周一", utc, "not valid cron"),
        ("@reboot", utc, "not valid cron"),
        (&"1,".repeat(300), utc, "longer than 512 bytes"),
        ("1s", "SCHEDULE_UNTIL=1800000000", "milliseconds since 1970, nor a date"),
        ("1s", "__STARTDELIVERTIME=-1", "milliseconds since 1970"),
    ] {
        let remark = parse(rule, more).unwrap_err().to_string();
        assert!(remark.contains(expected), "{rule}: {remark}");
    }
}

#[test]
fn a_registration_searches_only_as_far_as_the_longest_delay() {
    let rule = |text| parse(text, "SCHEDULE_ZONE=America/New_York").unwrap();
    let first = |text| rule(text).within_longest_delay(NOW_MS).next_after(NOW_MS);
    // Daylight saving skips every match.
    assert_eq!(first("* * 2 ? 3 SUN#2"), None);
    // These are in 2036 and in 2044.
    assert!(first("0 0 * 2 FRI#5").is_some());
    assert_eq!(first("0 0 * 2 MON#5"), None);
    assert!(rule("0 0 * 2 MON#5").next_after(NOW_MS).is_some());
}

#[test]
fn other_dialects_are_translated_into_the_stored_syntax() {
    for (given, stored) in [
        ("0 11 * * 1-5", "0 11 * * MON,TUE,WED,THU,FRI"),
        ("0 11 * * 6-7", "0 11 * * SUN,SAT"),
        ("0 11 */1 * */3", "0 11 * * SUN,WED,SAT"),
        ("0 0 11 * * 5L", "0 0 11 * * FRIL"),
        ("0 0 11 ? * 0", "0 0 11 ? * SUN"),
        ("0 0 11 ? * 6#3 *", "0 0 11 ? * FRI#3 *"),
        ("0 0 22-2/2 * nov-jan ?", "0 0 22,0,2 * 11,12,1 ?"),
        ("0 9 * * mon-fri", "0 9 * * mon-fri"),
        ("@every 1m30s", "1m30s"),
        ("PT30S", "30s"),
        ("P1DT12H", "1d12h"),
    ] {
        assert_eq!([given, stored].map(|it| dialects::rule(it).unwrap()), [stored; 2]);
        assert!(parse(given, "SCHEDULE_ZONE=UTC").is_ok(), "{given}");
    }
    let first = |rule, more| parse(rule, more).unwrap().next_after(NOW_MS);
    assert_eq!(first("CRON_TZ=Asia/Tokyo 0 9 * * *", ""), first("@daily", "SCHEDULE_ZONE=Z"));
}

/// Release 0.5.0 stored `0 0 9 * * 1-5 *` in this form. An import or an evacuation checks a stored
/// rule like a registration.
#[test]
fn the_stored_form_of_a_disputed_rule_stays_valid() {
    let stored = "0 0 9 * * SUN,MON,TUE,WED,THU *";
    assert_eq!(dialects::rule(stored).unwrap(), stored);
    let next_ms = "2027-01-17T09:00Z".parse::<Timestamp>().unwrap().as_millisecond();
    assert_eq!(parse(stored, "SCHEDULE_ZONE=UTC").unwrap().next_after(NOW_MS), Some(next_ms));
}
