//! Translates the rules of other schedulers into the stored syntax.
//!
//! A cron rule is translated if all the dialects that accept it give it the same meaning.
//! Text that is already in the stored syntax, or is not recognized, stays as it is.

use std::collections::BTreeSet;

const WEEKDAYS: [&str; 7] = ["SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"];
const MONTHS: [&str; 12] =
    ["JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC"];
/// The first and last second, minute, hour, day and month.
const BOUNDS: [(usize, usize); 5] = [(0, 59), (0, 59), (0, 23), (1, 31), (1, 12)];

/// The cause has no subject, as in "has a year".
type Translated = Result<String, &'static str>;

/// How weekdays are numbered.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Dialect {
    /// Sunday is 0 or 7, and starts the week. So it is in Spring before 5.3.
    Unix,
    /// Sunday is 0 or 7, and ends the week.
    Spring,
    /// Sunday is 1.
    Quartz,
}

/// Splits off a prefix such as `CRON_TZ=Asia/Tokyo`.
pub(super) fn split_zone(rule: &str) -> (Option<&str>, &str) {
    let prefixed = rule.strip_prefix("CRON_TZ=").or_else(|| rule.strip_prefix("TZ="));
    let parts = prefixed.and_then(|it| it.split_once(char::is_whitespace));
    parts.map_or((None, rule), |(zone, rule)| (Some(zone), rule.trim()))
}

/// As in Java, `GMT+8` is east of Greenwich. Its IANA name has the opposite sign.
pub(super) fn zone(text: &str) -> Translated {
    let upper = text.to_ascii_uppercase();
    let offset = ["GMT", "UTC"].iter().find_map(|it| upper.strip_prefix(it)).unwrap_or(&upper);
    let (sign, digits) = match offset.split_at_checked(1) {
        Some(("Z", "")) => return Ok("UTC".to_owned()),
        Some(("+", digits)) if digits != "0" => ('-', digits),
        Some(("-", digits)) if digits != "0" => ('+', digits),
        _ => return Ok(text.to_owned()),
    };
    let hours = [":00", "00"].iter().find_map(|it| digits.strip_suffix(it));
    match hours.filter(|it| !it.is_empty()).unwrap_or(digits).parse::<u8>() {
        Ok(hours @ ..=14) => Ok(format!("Etc/GMT{sign}{hours}")),
        _ => Err("has no offset in whole hours; name an IANA time zone, such as Asia/Kolkata"),
    }
}

pub(super) fn rule(text: &str) -> Translated {
    let upper = text.to_ascii_uppercase();
    if let Some(interval) = upper.strip_prefix("@EVERY ") {
        return Ok(interval.trim().to_ascii_lowercase());
    }
    if let Some(iso) = upper.strip_prefix('P').filter(|it| it.contains(char::is_numeric)) {
        let (date, time) = iso.split_once('T').unwrap_or((iso, ""));
        return match date.contains(['Y', 'M', 'W']) {
            true => Err("has a unit longer than a day; give days, or use cron for months"),
            false => Ok(format!("{date}{time}").to_ascii_lowercase()),
        };
    }
    let given = Vec::from_iter(upper.split_whitespace());
    let (bounds, dialects): (_, &[_]) = match given[..] {
        [_, _, _, _, _] => (&BOUNDS[1..], &[Dialect::Unix]),
        // Quartz allows a weekday only with this day of the month.
        [_, _, _, "?", _, _] => (&BOUNDS[..], &[Dialect::Unix, Dialect::Spring, Dialect::Quartz]),
        [_, _, _, _, _, _] => (&BOUNDS[..], &[Dialect::Unix, Dialect::Spring]),
        [_, _, _, "?", _, _, _] => (&BOUNDS[..], &[Dialect::Quartz]),
        // Quartz rejects a weekday here, and Hutool counts like Unix. The year suggests either.
        [_, _, _, _, _, _, _] => (&BOUNDS[..], &[Dialect::Quartz, Dialect::Unix]),
        _ => return Ok(text.to_owned()),
    };
    let mut fields = Vec::from_iter(given.iter().map(ToString::to_string));
    for (field, bounds) in fields.iter_mut().zip(bounds) {
        let items = field.split(',').map(|it| unwrap_range(it, *bounds).unwrap_or(it.to_owned()));
        *field = Vec::from_iter(items).join(",");
    }
    let (day, weekday) = (bounds.len() - 2, bounds.len());
    if given[day].contains("L-") {
        return Err("counts back from the last day of the month, which is not supported");
    }
    if given[day] == "*/1" && !matches!(given[weekday], "*" | "?") {
        fields[day] = "*".to_owned();
    }
    fields[weekday] = weekdays(given[weekday], dialects)?;
    Ok(if fields == given { text.to_owned() } else { fields.join(" ") })
}

/// Lists a range that passes the end of its field, such as the hours `22-2` in Quartz.
fn unwrap_range(item: &str, (first, last): (usize, usize)) -> Option<String> {
    let is_month_field = last == MONTHS.len();
    let month = |name| if is_month_field { MONTHS.iter().position(|it| *it == name) } else { None };
    let value = |text| month(text).map(|at| at + 1).or_else(|| str::parse(text).ok());
    let (range, step) = split_step(item)?;
    let (from, to) = range.split_once('-')?;
    // Quartz ignores a step after names.
    let is_disputed = step > 1 && month(from).is_some();
    let (from, to): (usize, usize) = (value(from)?, value(to)?);
    let values = (from..=last).chain(first..=to).step_by(step).map(|it| it.to_string());
    let passes_end = first <= to && to < from && from <= last;
    if !passes_end || is_disputed {
        return None;
    }
    Some(Vec::from_iter(values).join(","))
}

fn split_step(item: &str) -> Option<(&str, usize)> {
    let (range, step) = item.split_once('/').unwrap_or((item, "1"));
    Some((range, step.parse().ok().filter(|it| *it > 0)?))
}

/// Replaces numbers and steps with names.
fn weekdays(field: &str, dialects: &[Dialect]) -> Translated {
    let mut days = field.split(',').filter_map(|it| it.split('#').next());
    match field {
        "*/1" => return Ok("*".to_owned()),
        "L" if dialects.contains(&Dialect::Quartz) => return Ok("SAT".to_owned()),
        _ if !days.any(|it| it.contains(char::is_numeric)) => return Ok(field.to_owned()),
        _ => {}
    }
    let meaning = |dialect: &Dialect| {
        let items: Option<Vec<_>> = field.split(',').map(|it| dialect.weekdays(it)).collect();
        Some(BTreeSet::from_iter(items?.concat()))
    };
    let mut meanings = dialects.iter().filter_map(meaning);
    let days = meanings.next().ok_or("has an invalid weekday; write names such as MON-FRI")?;
    if meanings.any(|other| other != days) {
        return Err("has weekdays that schedulers such as Quartz and Spring count differently; \
                    write names such as MON-FRI");
    }
    let names = days.into_iter().map(|(day, suffix)| format!("{}{suffix}", WEEKDAYS[day]));
    Ok(Vec::from_iter(names).join(","))
}

impl Dialect {
    /// The days of a list item, counted from Sunday, each with its `#3` or `L`.
    fn weekdays(self, item: &str) -> Option<Vec<(usize, &str)>> {
        let (item, suffix) = item.split_at(item.find(['#', 'L']).unwrap_or(item.len()));
        let (range, step) = split_step(item)?;
        let ignores_step = self == Self::Quartz && range.starts_with(char::is_alphabetic);
        let first = usize::from(self == Self::Spring);
        let (from, to) = match range.split_once('-') {
            Some((from, to)) => (self.weekday(from)? % 7, self.weekday(to)?),
            None if range == "*" => (first, first + 6),
            None if item == range || ignores_step => (self.weekday(range)?, self.weekday(range)?),
            None => (self.weekday(range)?, self.weekday(range)?.max(first + 6)),
        };
        let days = from..=if to < from { to + 7 } else { to };
        let days = days.step_by(if ignores_step { 1 } else { step });
        if range == "7-7" {
            return None;
        }
        Some(days.map(|day| (day % 7, suffix)).collect())
    }

    fn weekday(self, text: &str) -> Option<usize> {
        WEEKDAYS.iter().position(|it| *it == text).or_else(|| {
            let number = text.parse::<usize>().ok().filter(|it| *it <= 7)?;
            number.checked_sub((self == Self::Quartz).into())
        })
    }
}
