//! IP whitelists in the formats that brokers accept: one address, `a,b`, `10.0.0.{1,2}`,
//! `10.0.0.1-20`, `10.0.*.*`, `*`, and their IPv6 equivalents.
//!
//! Brokers match a pattern by text: a fixed prefix, then one range. Whatever follows is ignored.

use std::net::IpAddr;
use std::ops::RangeInclusive;

/// Completes the sentence "whitelist X ...".
type Warning = Option<&'static str>;

const BAD_ADDRESS: &str = "is ignored because brokers reject or never match an address in \
    it; remove spaces, zones and prefix lengths, and write IPv6 as eight hexadecimal groups";
const BAD_PATTERN: &str = "is ignored because brokers reject it or never match it; write fixed \
    parts without leading zeros, then one range or *, as in 10.0.1-9.* or fd00:0:1-9:*";
const IGNORED_TAIL: &str = "matches more than it says, because brokers ignore everything after \
    the first range or *; write * there, or list the addresses";
const AMBIGUOUS: &str = "matches only what all broker versions match, because they disagree on :: \
    directly before a range or *; write out the zero groups";

/// Addresses that need no signature.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum IpWhitelist {
    /// Matches no address.
    Empty,
    Any,
    Exact(Vec<IpAddr>),
    /// The allowed range of each IPv4 octet or IPv6 group.
    Ranges(Vec<RangeInclusive<u16>>),
}

impl IpWhitelist {
    /// Parses `text` into the addresses that every broker version matches, with a warning if the
    /// text suggests otherwise. Returns `None` if it resembles no supported format.
    pub(super) fn parse(text: &str) -> Option<(Self, Warning)> {
        let items = |list: &str, prefix: &str| {
            let items = list.split(',').filter(|item| !item.is_empty());
            parse_exact(&items.map(|item| format!("{prefix}{item}")).collect::<Vec<_>>())
        };
        match text {
            _ if text.trim().is_empty() => Some((Self::Empty, None)),
            "*" | "*.*.*.*" | "*:*:*:*:*:*:*:*" => Some((Self::Any, None)),
            _ if text.trim() == "*" => Some((Self::Empty, Some(BAD_ADDRESS))),
            _ if text.contains('{') => {
                let (prefix, list) = text.trim_end().strip_suffix('}')?.split_once('{')?;
                let is_last_part = prefix.ends_with(['.', ':'])
                    && !list.contains(['.', ':'])
                    && text.ends_with('}');
                let parsed = items(list, prefix)?;
                Some(if is_last_part { parsed } else { (Self::Empty, Some(BAD_PATTERN)) })
            }
            _ if text.contains(',') || !text.contains(['*', '-']) => items(text, ""),
            _ => {
                let pattern = if text.contains(':') {
                    let is_part =
                        |part: &str| part.is_empty() || parse_range(part, 16, u16::MAX).is_some();
                    text.split(':').all(is_part).then(|| ipv6_pattern(text))?
                } else {
                    let ranges = text.split('.').map(|part| parse_range(part, 10, 255));
                    ipv4_pattern(text, ranges.collect::<Option<Vec<_>>>()?.try_into().ok()?)
                };
                Some(pattern.unwrap_or((Self::Empty, Some(BAD_PATTERN))))
            }
        }
    }

    pub(super) fn contains(&self, address: IpAddr) -> bool {
        let address = address.to_canonical();
        match self {
            Self::Empty => false,
            Self::Any => true,
            Self::Exact(addresses) => addresses.contains(&address),
            Self::Ranges(ranges) => {
                let parts = parts(address);
                parts.len() == ranges.len()
                    && ranges.iter().zip(&parts).all(|(range, part)| range.contains(part))
            }
        }
    }
}

fn parts(address: IpAddr) -> Vec<u16> {
    match address {
        IpAddr::V4(address) => address.octets().map(u16::from).to_vec(),
        IpAddr::V6(address) => address.segments().to_vec(),
    }
}

/// Trims as Java does, which keeps no-break and ideographic spaces.
pub(super) fn java_trim(text: &str) -> &str {
    text.trim_matches(|c| c <= ' ')
}

fn parse_exact(items: &[String]) -> Option<(IpWhitelist, Warning)> {
    let mut addresses = Vec::new();
    for item in items {
        let is_ipv6 = item.contains(':');
        let bare = if is_ipv6 { item.split(['%', '/']).next()? } else { item };
        let address: IpAddr = bare.replace(char::is_whitespace, "").parse().ok()?;
        if item.parse() == Ok(address) && (!is_ipv6 || ipv6_groups(item, 8).is_some()) {
            addresses.push(address);
        }
    }
    if addresses.len() < items.len() {
        return Some((IpWhitelist::Empty, Some(BAD_ADDRESS)));
    }
    Some((IpWhitelist::Exact(addresses), None))
}

/// A number, `FROM-TO` or `*`.
fn parse_range(part: &str, radix: u32, max: u16) -> Option<RangeInclusive<u16>> {
    let number = |digits: &str| {
        u16::from_str_radix(digits.trim(), radix).ok().filter(|number| *number <= max)
    };
    match part.split_once('-') {
        _ if part.trim() == "*" => Some(0..=max),
        Some((from, to)) => Some(number(from)?..=number(to)?).filter(|range| !range.is_empty()),
        None => number(part).map(|only| only..=only),
    }
}

/// Whether brokers recognize `part` as this range. They overlook one that ends at 0.
fn is_wildcard(part: &str, range: &RangeInclusive<u16>) -> bool {
    part.contains(['*', '-']) && !java_trim(part).contains(char::is_whitespace) && *range.end() > 0
}

fn ipv4_pattern(
    text: &str,
    mut ranges: [RangeInclusive<u16>; 4],
) -> Option<(IpWhitelist, Warning)> {
    let mut parts = text.split('.').zip(&ranges).enumerate();
    let (at, (part, range)) =
        parts.find(|(_, (part, range))| java_trim(part) != range.start().to_string())?;
    if at == 0 || !is_wildcard(part, range) {
        return None;
    }
    let tail = ranges.get_mut(at + 1..)?;
    let warning = tail.iter().any(|range| *range != (0..=255)).then_some(IGNORED_TAIL);
    tail.fill(0..=255);
    Some((IpWhitelist::Ranges(ranges.to_vec()), warning))
}

/// `PREFIX:*`, `PREFIX:FROM-TO` or `PREFIX:FROM-TO:*`.
fn ipv6_pattern(text: &str) -> Option<(IpWhitelist, Warning)> {
    let (text, width) = match text.strip_suffix(":*") {
        Some(rest) if rest.contains('-') => (rest, 6),
        _ => (text, 7),
    };
    let (prefix, part) = text.rsplit_once(':')?;
    let range = parse_range(part, 16, u16::MAX)
        .filter(|range| is_wildcard(part, range) && (part.ends_with('*') || part.contains('-')))?;
    let shortened = prefix.strip_suffix(':').filter(|prefix| !prefix.contains("::"));
    let groups = ipv6_groups(shortened.unwrap_or(prefix), width)?;
    let mut ranges: Vec<_> = groups.into_iter().map(|group| group..=group).collect();
    // In `fd00::1-9` the range is the second group for 4.8, and the third, after a 0, for 4.9.
    if shortened.is_some() {
        if !range.contains(&0) {
            return Some((IpWhitelist::Empty, Some(AMBIGUOUS)));
        }
        ranges.push(0..=0);
    }
    ranges.push(range);
    if ranges.len() > 8 {
        return None;
    }
    ranges.resize(8, 0..=u16::MAX);
    Some((IpWhitelist::Ranges(ranges), shortened.map(|_| AMBIGUOUS)))
}

/// The groups of `text`, with `::` expanded to make `width` of them.
fn ipv6_groups(text: &str, width: usize) -> Option<Vec<u16>> {
    let group = |digits: &str| {
        let is_valid = digits.len() <= 4 && !digits.starts_with('+');
        u16::from_str_radix(digits, 16).ok().filter(|_| is_valid)
    };
    let groups = |text: &str| text.split(':').map(group).collect::<Option<Vec<_>>>();
    let Some((head, tail)) = text.split_once("::") else { return groups(text) };
    // Broker versions expand `::` differently when the text already has `width` colons.
    if text.matches(':').count() >= width {
        return None;
    }
    let side = |text: &str| if text.is_empty() { Some(Vec::new()) } else { groups(text) };
    let (mut head, tail) = (side(head)?, side(tail)?);
    head.resize(width.checked_sub(tail.len())?, 0);
    Some([head, tail].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misleading_forms_match_what_all_brokers_match_and_warn() {
        for (text, matched, unmatched, expected) in [
            ("10.0.*.5", Some("10.0.1.6"), "10.1.0.5", IGNORED_TAIL),
            ("fd00::*", Some("fd00:0:1::"), "fd00:1::", AMBIGUOUS),
            ("fd00::1-200", None, "fd00::1", AMBIGUOUS),
            ("10.0.0.1, 10.0.0.2", None, "10.0.0.1", BAD_ADDRESS),
            ("10.0.0.{1, 2}", None, "10.0.0.1", BAD_ADDRESS),
            (" *", None, "10.0.0.1", BAD_ADDRESS),
            ("fd00::/64", None, "fd00::", BAD_ADDRESS),
            ("fd00::0.5.0.1", None, "fd00::5:1", BAD_ADDRESS),
            ("::2:3:4:5:6:7:8", None, "0:2:3:4:5:6:7:8", BAD_ADDRESS),
            ("10.0.0.1{0,5}", None, "10.0.0.10", BAD_PATTERN),
            ("*.0.0.1", None, "10.0.0.1", BAD_PATTERN),
            ("1-20.*.*.*", None, "10.0.0.1", BAD_PATTERN),
            ("10.0.01.*", None, "10.0.1.1", BAD_PATTERN),
            ("10.0.0-0.*", None, "10.0.0.1", BAD_PATTERN),
            ("1:2:3:4:5:6:*:*", None, "1:2:3:4:5:6:7:8", BAD_PATTERN),
            ("::*", None, "::1", BAD_PATTERN),
        ] {
            let (list, warning) = IpWhitelist::parse(text).unwrap_or_else(|| panic!("{text}"));
            let has = |address: &str| list.contains(address.parse().unwrap());
            assert!(matched.is_none_or(has) && !has(unmatched), "{text}");
            assert_eq!(warning, Some(expected), "{text}");
        }
    }

    #[test]
    fn parses_every_whitelist_format() {
        for (text, listed, others) in [
            ("10.0.0.1", &["10.0.0.1", "::ffff:10.0.0.1"][..], &["10.0.0.2"][..]),
            ("10.0.0.1,10.0.0.9", &["10.0.0.9"], &["10.0.0.2"]),
            ("10.0.0.{1,9}", &["10.0.0.1", "10.0.0.9"], &["10.0.0.19"]),
            ("10.0.0.1-20", &["10.0.0.1", "10.0.0.20"], &["10.0.0.21", "10.0.1.1"]),
            ("10.10.103.*", &["10.10.103.0", "10.10.103.255"], &["10.10.104.1"]),
            ("192.168.*.*", &["192.168.7.7"], &["192.169.0.1", "::1"]),
            ("10.0.1-3.*", &["10.0.2.200"], &["10.0.4.1"]),
            ("*", &["1.2.3.4", "::1"], &[]),
            (" ", &[], &["1.2.3.4"]),
            ("fe80::1", &["fe80::1"], &["fe80::2"]),
            ("1:2:3:4:5:6:7:*", &["1:2:3:4:5:6:7:ffff"], &["1:2:3:4:5:6:8:1", "1.2.3.4"]),
            ("10.0.0.1,,10.0.0.9,", &["10.0.0.9"], &["10.0.0.2"]),
            ("fd00::5:1-200", &["fd00::5:1", "fd00::5:200"], &["fd00::5:201", "fd00::6:1"]),
            ("2001:db8::5:*", &["2001:db8::5:9"], &["2001:db8::5:1:9"]),
            ("fd00::5:1-200:*", &["fd00::5:1:ffff"], &["fd00::5:1"]),
            ("FD00:5:*", &["fd00:5:1::1"], &["fd00::5:1"]),
            ("fd00::{1,a}", &["fd00::a"], &["fd00::2"]),
        ] {
            let (list, warning) = IpWhitelist::parse(text).unwrap_or_else(|| panic!("{text}"));
            assert_eq!(warning, None, "{text}");
            let has = |address: &&str| list.contains(address.parse().unwrap());
            assert!(listed.iter().all(has), "{text}");
            assert!(!others.iter().any(has), "{text}");
        }
        for text in ["10.0.0", "10.0.0.256", "10.0.0.{1", "10.0.0.9-1", "x", "10.0.*", "10.0.0.1-"]
        {
            assert_eq!(IpWhitelist::parse(text), None, "{text}");
        }
    }
}
