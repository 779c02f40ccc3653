//! The one parser of a selection.

use std::net::{IpAddr, SocketAddr};

use super::extract::{absolute_time, named_time_range, time_range};
use super::selection_cursor::Subject;
use crate::api::problem::Problem;
use crate::api::selection::{SelectionQuery, SeriesFilter};
use crate::clock::EpochMs;
use crate::config::times::to_ascii;
use crate::config::topic_scope::TopicScope;
use crate::config::units::parse_duration;
use crate::store::Filter;
use crate::timers::{RecordCriteria, Selection};

const MAX_TEXT_BYTES: usize = 255;

pub(super) fn parse_selection(
    query: &SelectionQuery,
    scope: &TopicScope,
    now_ms: EpochMs,
) -> Result<Selection, Problem> {
    let due_ms = time_range(query.from.as_deref(), query.to.as_deref(), now_ms)?;
    let mut sent_ms = None;
    if query.sent_from.is_some() || query.sent_to.is_some() {
        let from = ("sentFrom", query.sent_from.as_deref());
        sent_ms = Some(named_time_range(from, ("sentTo", query.sent_to.as_deref()), now_ms)?);
    }
    let criteria = RecordCriteria {
        tag: parse_text("tag", query.tag.as_deref())?,
        sent_ms,
        client: query.client.as_deref().map(parse_client).transpose()?,
        contains: parse_text("contains", query.contains.as_deref())?,
        series: query.series.unwrap_or_default(),
        not_moved_since_ms: None,
    };
    Ok(Selection {
        filter: Filter { topic: query.topic.clone().map(Into::into), scope: scope.clone(), due_ms },
        criteria,
    })
}

/// `now_ms` is the time in the cursor or token.
pub(super) fn parse_subject(
    subject: &Subject,
    scope: &TopicScope,
    now_ms: EpochMs,
) -> Result<Selection, Problem> {
    let mut selection = parse_selection(&subject.selection, scope, now_ms)?;
    selection.criteria.not_moved_since_ms = subject.is_resumed.then_some(now_ms);
    Ok(selection)
}

/// A change never concerns all topics, and concerns series only on request.
pub(super) fn for_change(query: SelectionQuery) -> Result<SelectionQuery, Problem> {
    if query.topic.is_none() {
        return Err(Problem::of("topic", "is required to change a selection"));
    }
    Ok(SelectionQuery { series: query.series.or(Some(SeriesFilter::Exclude)), ..query })
}

/// Parses `by`, a duration with an optional sign, as milliseconds.
pub(super) fn parse_offset(text: &str) -> Result<i64, Problem> {
    let text = &*to_ascii(text);
    // An unescaped plus sign in a URL arrives as a space.
    let length = parse_duration(text.strip_prefix(['+', '-', ' ']).unwrap_or(text));
    let length_ms = length.ok().and_then(|it| i64::try_from(it.as_millis()).ok());
    let length_ms =
        length_ms.ok_or_else(|| Problem::of("by", "expected a duration, such as 2h or -29m"))?;
    Ok(if text.starts_with('-') { -length_ms } else { length_ms })
}

/// The query that selects the same messages at any time. `selection` was parsed from `query`.
pub(super) fn with_absolute_times(query: &SelectionQuery, selection: &Selection) -> SelectionQuery {
    let due_ms = &selection.filter.due_ms;
    let sent_ms = selection.criteria.sent_ms.clone().unwrap_or_default();
    SelectionQuery {
        from: absolute_time(query.from.as_deref(), due_ms.start),
        to: absolute_time(query.to.as_deref(), due_ms.end),
        sent_from: absolute_time(query.sent_from.as_deref(), sent_ms.start),
        sent_to: absolute_time(query.sent_to.as_deref(), sent_ms.end),
        ..query.clone()
    }
}

fn parse_text(name: &str, text: Option<&str>) -> Result<Option<String>, Problem> {
    let Some(text) = text else { return Ok(None) };
    if text.len() > MAX_TEXT_BYTES {
        return Err(Problem::of(name, format!("must have at most {MAX_TEXT_BYTES} bytes")));
    }
    if text.contains(char::is_control) {
        return Err(Problem::of(name, "must not contain a control character"));
    }
    Ok(Some(text.to_owned()))
}

fn parse_client(text: &str) -> Result<(IpAddr, Option<u16>), Problem> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Ok((address.ip().to_canonical(), Some(address.port())));
    }
    match text.parse::<IpAddr>() {
        Ok(ip) => Ok((ip.to_canonical(), None)),
        Err(_) => Err(Problem::of("client", "must be an IP address, with or without a port")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::selection::SeriesFilter;

    const NOW: EpochMs = 1_700_000_000_000;
    const ALL: &TopicScope = &TopicScope::All;

    fn query(text: &str) -> SelectionQuery {
        serde_urlencoded::from_str(text).unwrap()
    }

    #[test]
    fn parses_every_criterion_and_fixes_relative_times() {
        let given = query(
            "topic=T&from=1s&to=1h&tag=a&sentFrom=-1m&sentTo=0s&client=::ffff:10.0.0.7\
             &contains=4711&series=only",
        );
        let selection = parse_selection(&given, ALL, NOW).unwrap();
        let due_ms = NOW + 1_000..NOW + 3_600_000;
        let filter = Filter { topic: Some("T".into()), scope: TopicScope::All, due_ms };
        let criteria = RecordCriteria {
            tag: Some("a".into()),
            sent_ms: Some(NOW - 60_000..NOW),
            client: Some(([10, 0, 0, 7].into(), None)),
            contains: Some("4711".into()),
            series: SeriesFilter::Only,
            not_moved_since_ms: None,
        };
        assert_eq!(selection, Selection { filter, criteria });
        let fixed = with_absolute_times(&given, &selection);
        assert_eq!(parse_selection(&fixed, ALL, NOW + 5_000).unwrap(), selection);
        assert_eq!(parse_selection(&query(""), ALL, NOW).unwrap(), Selection::default());

        let encoded = serde_urlencoded::to_string(&given).unwrap();
        let names = Vec::from_iter(encoded.split('&').filter_map(|it| it.split('=').next()));
        assert_eq!(names, SelectionQuery::PARAMETERS);
    }

    #[test]
    fn an_error_names_its_parameter() {
        let long = format!("tag={}", "a".repeat(MAX_TEXT_BYTES + 1));
        for (text, error) in [
            ("sentFrom=0s&sentTo=-1h", "sentFrom: must not be later than `sentTo`"),
            ("sentTo=yesterday", "sentTo: expected a date"),
            ("client=10.0.0", "client: must be an IP address"),
            ("contains=%01n", "contains: must not contain a control character"),
            (long.as_str(), "tag: must have at most 255 bytes"),
        ] {
            let detail = parse_selection(&query(text), ALL, NOW).unwrap_err().detail;
            assert!(detail.starts_with(error), "{detail}");
        }
    }
}
