//! Parsers for flag values, with consistent error messages.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::{PathBufValueParser, PossibleValuesParser, TypedValueParser};

use crate::config::times::{parse_time, to_ascii};
use crate::config::units::{Bytes, Millis, parse_duration, parse_size};
use crate::config::{Invalid, is_address};
use crate::intercept::meant_time::EARLY_MS;
use crate::intercept::schedule::check_name;

/// A list that one value gives. Clap would treat a field of type `Vec` as a repeatable flag.
pub(super) type List<T> = Vec<T>;

/// The minimum and the maximum.
type Bounds = (&'static str, &'static str);

/// Parses `IP:PORT`. `localhost` always means 127.0.0.1 and is not resolved.
pub(super) fn address(text: &str) -> Result<SocketAddr, Invalid> {
    let parsed = match text.split_once(':') {
        Some((host, port)) if host.eq_ignore_ascii_case("localhost") => {
            format!("127.0.0.1:{port}").parse()
        }
        _ => text.parse(),
    };
    let expected = "expected IP:PORT, such as 127.0.0.1:9877, [::1]:9877 or localhost:9877";
    parsed.map_err(|_| Invalid(expected.to_owned()))
}

/// Validates `HOST:PORT`, where the host is a name or an IP address.
pub(super) fn host_port(text: &str) -> Result<String, Invalid> {
    let why = "expected a host name or IP address and a port, such as 10.0.0.8:9878";
    if is_address(text) { Ok(text.to_owned()) } else { Err(Invalid(why.to_owned())) }
}

/// Parses a directory that is created if it is missing. Other paths fail on a mistake, because
/// their file does not exist.
pub(super) fn new_directory() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path| {
        let is_established = path.is_absolute() && path.is_dir();
        match unprocessed_syntax(&path.to_string_lossy()) {
            Some(syntax) if !is_established => Err(Invalid(format!(
                "it has {syntax}, which would become part of the directory's name; write the plain \
                 absolute path, and if an earlier start has created that directory, move it there"
            ))),
            _ => Ok(path),
        }
    })
}

/// What a shell would have removed or expanded, but `docker --env-file` or a manifest does not.
fn unprocessed_syntax(path: &str) -> Option<&'static str> {
    const QUOTES: [char; 6] = ['"', '\'', '“', '”', '‘', '’'];
    if path.split('/').any(|name| name.starts_with(QUOTES) || name.ends_with(QUOTES)) {
        Some("quotes")
    } else if path.starts_with('~') {
        Some("a ~")
    } else if path.contains('$') {
        Some("a variable")
    } else if path.contains(" #") {
        Some("a comment")
    } else if path.trim() != path {
        Some("white space at its start or end")
    } else {
        None
    }
}

/// Parses a duration in `range`.
pub(super) fn duration_within(range: Bounds) -> impl Fn(&str) -> Result<Duration, Invalid> + Clone {
    move |text| parse_within(text, range, parse_duration, Millis::from)
}

/// Parses a size in `range`.
pub(super) fn size_within(range: Bounds) -> impl Fn(&str) -> Result<u64, Invalid> + Clone {
    move |text| parse_within(text, range, parse_size, Bytes)
}

/// Every error names the valid range.
fn parse_within<T: PartialOrd, Shown: Display>(
    text: &str,
    (min, max): Bounds,
    parse: fn(&str) -> Result<T, Invalid>,
    show: fn(T) -> Shown,
) -> Result<T, Invalid> {
    let with_range =
        |Invalid(cause)| Invalid(format!("{cause}; the valid range is {min} to {max}"));
    let value = parse(text).map_err(with_range)?;
    if (parse(min)?..=parse(max)?).contains(&value) {
        return Ok(value);
    }
    Err(Invalid(format!("{} is outside the range {min} to {max}", show(value))))
}

/// Validates a time but returns the text, so that a duration is relative to when it is used.
/// The text is in ASCII, so a sign is its first character however it was typed.
pub(super) fn time(text: &str) -> Result<String, Invalid> {
    parse_time(text, 0).map(|_| to_ascii(text).trim().to_owned())
}

/// Like [`time()`], but rejects negative durations.
pub(super) fn delay(text: &str) -> Result<String, Invalid> {
    let text = &*to_ascii(text);
    if text.trim_start().starts_with('-') {
        Err(Invalid("a delay cannot be negative".to_owned()))
    } else if time(text).is_ok() && text.parse().is_ok_and(|ms| EARLY_MS.contains(&ms)) {
        Err(Invalid(format!("{text} is a time before 2001; for a delay, write {text}ms")))
    } else {
        time(text)
    }
}

/// Validates a `SCHEDULE_NAME`.
pub(super) fn schedule_name(text: &str) -> Result<String, Invalid> {
    check_name(text.as_bytes()).map(str::to_owned).map_err(|cause| Invalid(format!("it {cause}")))
}

/// A number above zero; `None` for "off".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limit(pub(crate) Option<u64>);

fn limit(text: &str, expected: &str) -> Result<Limit, Invalid> {
    match text.parse() {
        Ok(number @ 1..) => Ok(Limit(Some(number))),
        _ if text == "off" => Ok(Limit(None)),
        _ => Err(Invalid(format!("expected {expected}"))),
    }
}

pub(super) fn rate(text: &str) -> Result<Limit, Invalid> {
    let expected = "messages per second, such as 100, or off for no limit; to stop delivery, use \
         the pause command";
    limit(text, expected)
}

pub(super) fn quota(text: &str) -> Result<Limit, Invalid> {
    limit(text, "a number of messages, such as 5000000, or off to return to --max-pending")
}

/// Parses one of a fixed set of values. Clap lists them in the help and suggests the closest one.
pub(super) fn one_of<T, const N: usize>(
    choices: [(&'static str, T); N],
) -> impl TypedValueParser<Value = T>
where
    T: Copy + Send + Sync + 'static,
{
    PossibleValuesParser::new(choices.map(|(name, _)| name)).try_map(move |given| {
        let known = choices.iter().find(|(name, _)| *name == given);
        known.map(|(_, value)| *value).ok_or_else(|| Invalid(format!("unknown value: {given}")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sign_of_a_duration_is_seen_however_it_is_typed() {
        for text in ["-5m", "－5m", "5分钟前"] {
            assert_eq!(delay(text), Err(Invalid("a delay cannot be negative".to_owned())));
        }
        assert_eq!(time("＋15分钟"), Ok("+15m".to_owned()));
    }

    #[test]
    fn localhost_is_the_only_name_accepted_as_an_address() {
        for text in ["localhost:9878", "LocalHost:9878", "127.0.0.1:9878"] {
            assert_eq!(address(text), Ok(SocketAddr::from(([127, 0, 0, 1], 9878))));
        }
        for text in ["localhost", "localhost:", "localhost:65536", "localhost.example:9878"] {
            assert!(address(text).is_err(), "{text}");
        }
    }
}
