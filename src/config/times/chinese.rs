//! Rewrites times as they are typed in Chinese, such as `2027年1月10日 下午3点半` or `30分钟后`.

use std::borrow::Cow;
use std::ops::RangeInclusive;

use super::split_digits;

/// The hours of each part of the day. 上午12点 is left out, because it means noon to people and
/// midnight to programs.
const PERIODS: [(&str, RangeInclusive<u8>); 6] = [
    ("凌晨", 0..=6),
    ("早上", 0..=11),
    ("上午", 0..=11),
    ("中午", 11..=13),
    ("下午", 12..=23),
    ("晚上", 17..=23),
];

/// A word comes before the words that it contains.
const WORDS: [(&str, &str); 10] = [
    ("现在", "now"),
    ("毫秒", "ms"),
    ("秒钟", "s"),
    ("秒", "s"),
    ("分钟", "m"),
    ("分", "m"),
    ("个小时", "h"),
    ("小时", "h"),
    ("天", "d"),
    ("周", "w"),
];

/// The same time in ASCII. What is not understood stays, for the parser to reject.
pub(crate) fn to_ascii(text: &str) -> Cow<'_, str> {
    if text.is_ascii() {
        return text.into();
    }
    let text: String = text.chars().map(half_width).collect();
    let text = text.trim();
    date(text).or_else(|| duration(text)).unwrap_or_else(|| text.to_owned()).into()
}

fn half_width(character: char) -> char {
    match character {
        '\u{3000}' => ' ',
        '！'..='～' => char::from_u32(u32::from(character) - 0xfee0).unwrap_or(character),
        _ => character,
    }
}

fn duration(text: &str) -> Option<String> {
    let ago = text.strip_suffix('前').map(|it| format!("-{it}"));
    let signed = ago.unwrap_or_else(|| text.strip_suffix('后').unwrap_or(text).to_owned());
    let ascii = WORDS.iter().fold(signed, |text, (word, unit)| text.replace(word, unit));
    ascii.is_ascii().then_some(ascii)
}

fn date(text: &str) -> Option<String> {
    let (year, rest) = split_digits(text);
    let (month, rest) = split_digits(skip(rest, &['-', '/', '.', '年'])?);
    let (day, rest) = split_digits(skip(rest, &['-', '/', '.', '月'])?);
    let rest = skip(rest, &['日', '号']).unwrap_or(rest).trim_start();
    if rest.is_empty() {
        return Some(format!("{year}-{month}-{day}"));
    }
    Some(format!("{year}-{month}-{day} {}", clock(rest.trim_start_matches(['T', 't']))?))
}

/// Keeps the zone that follows the time of day.
fn clock(text: &str) -> Option<String> {
    let period = PERIODS.into_iter().find(|(word, _)| text.starts_with(word));
    let (word, hours) = period.unwrap_or(("", 0..=u8::MAX));
    let (hour, rest) = split_digits(text.strip_prefix(word)?.trim_start());
    let hour: u8 = hour.parse().ok()?;
    let hour = [hour, hour.saturating_add(12)].into_iter().find(|it| hours.contains(it))?;
    let Some(rest) = skip(rest, &['点', '时']) else { return Some(format!("{hour}{rest}")) };
    let (minute, rest) = match (rest.strip_prefix('半'), rest.strip_prefix('整')) {
        (Some(rest), _) => ("30", rest),
        (_, Some(rest)) => ("", rest),
        _ => split_digits(rest),
    };
    let (second, rest) = skip(rest, &['分']).map_or(("", rest), split_digits);
    let zone = skip(rest, &['秒']).unwrap_or(rest);
    Some(format!("{hour}:{minute:0>2}:{second:0>2}{zone}"))
}

/// What follows one of the separators, which may have spaces around it.
fn skip<'a>(text: &'a str, separators: &[char]) -> Option<&'a str> {
    text.trim_start().strip_prefix(separators).map(str::trim_start)
}
