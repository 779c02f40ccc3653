//! Generated rules mean what they mean to the jars of Quartz and Spring.

use std::process::Command;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use super::series;
use crate::child_guard::now_ms;
use crate::cluster::{dir_variable, from_env};
use crate::journal::A;
use crate::journal::names::Test;
use crate::journal::names::sender::DUE;
use crate::scenario::HOUR;
use crate::wire::response::{ILLEGAL, OK};

const ZONE: &str = "GMT+8";

fn generate(rng: &mut StdRng) -> String {
    let mut pick = |all: &'static str| *Vec::from_iter(all.split('|')).choose(rng).unwrap();
    let time =
        [pick("0|0|0|7|0/30"), pick("0|0|0|15,45|50-10/20|*/40"), pick("9|9|0|23-0|1/12|8-18/7")];
    let month = pick("*|*|*|1/3|*/2|JAN,jul|NOV-FEB|3-9/2");
    let (day, weekday) = match pick("day|weekday") {
        "day" => (pick("*|1|1/1|*/10|5-7|L|LW|15W|28-2"), pick("?|*")),
        _ => (pick("?|*"), pick("MON-FRI|sat-sun|0|1|7|1-5|2,4|1-7|2-6/2|6L|FRIL|2#1|MON#3")),
    };
    format!("{} {day} {month} {weekday}{}", time.join(" "), pick("|| *"))
}

#[test]
fn a_rule_has_the_times_on_which_quartz_and_spring_agree() {
    let mut rng = StdRng::seed_from_u64(test_support::seed::seed());
    let rules = Vec::from_iter((0..400).map(|_| generate(&mut rng)));
    let after_ms = (now_ms() / HOUR + 24) * HOUR;
    let output = Command::new("java")
        .arg("-cp")
        .arg(from_env(&dir_variable("JARS", "cron")).join("*"))
        .arg(concat!(env!("CARGO_MANIFEST_DIR"), "/tests/clients/cron/NextTimes.java"))
        .args([ZONE, &after_ms.to_string()])
        .args(&rules)
        .output()
        .unwrap();
    let lines = String::from_utf8_lossy(&output.stdout);
    assert_eq!(lines.lines().count(), rules.len(), "{output:?}");
    let mut test = Test::single(&[]);
    for (number, (rule, line)) in rules.iter().zip(lines.lines()).enumerate() {
        let [quartz, spring]: [Option<Vec<i64>>; 2] = serde_json::from_str(line).unwrap();
        let Some(expected) = quartz.as_ref().or(spring.as_ref()) else { continue };
        let mut message = series(&number.to_string(), rule);
        message.set("SCHEDULE_ZONE", ZONE);
        message.set(DUE, after_ms + 1);
        let response = test.send(A, &message);
        // Two meanings can begin with the same times.
        let may_be_disputed = rule.split(' ').nth(3) == Some("?") && rule.split(' ').count() == 6;
        if response.code == ILLEGAL && response.remark.contains("differently") && may_be_disputed {
            continue;
        }
        assert_eq!(response.code, OK, "{rule}: {response:?}");
        let row = test.lookup(A, &number.to_string()).remove(0);
        let times = [&row["due"]].into_iter().chain(row["series"]["next"].as_array().unwrap());
        let times = times.map(|it| it.as_str().unwrap().parse::<jiff::Timestamp>().unwrap());
        assert_eq!(&Vec::from_iter(times.map(|it| it.as_millisecond())), expected, "{rule}");
        assert!(spring.as_ref().is_none_or(|it| it == expected), "{rule} is disputed: {line}");
    }
}
