//! What the applications have printed about their requests.

use std::fs;
use std::ops::Range;

use crate::child_guard::ChildGuard;

pub(super) struct Request {
    pub(super) kind: String,
    pub(super) key: String,
    pub(super) start_ms: i64,
    pub(super) end_ms: i64,
    pub(super) is_confirmed: bool,
}

pub(super) fn output_of(application: &ChildGuard) -> String {
    fs::read_to_string(application.dir().join("output.log")).unwrap_or_default()
}

/// Those that have ended in `period`, in that order.
pub(super) fn read(application: &ChildGuard, period: &Range<i64>) -> Vec<Request> {
    let parse = |line: &str| {
        let ["request", kind, key, start, end, confirmed] = line.split(' ').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        Some(Request {
            kind: kind.to_owned(),
            key: key.to_owned(),
            start_ms: start.parse().ok()?,
            end_ms: end.parse().ok()?,
            is_confirmed: confirmed.parse().ok()?,
        })
    };
    output_of(application)
        .lines()
        .filter_map(parse)
        .filter(|it| period.contains(&it.end_ms))
        .collect()
}

/// The host of the name server that a Java application's producer uses now.
pub(super) fn name_server_host(application: &ChildGuard) -> String {
    let output = output_of(application);
    let host = output.lines().rev().find_map(|it| it.strip_prefix("namesrv ")?.split_once(':'));
    host.expect("the application has printed no name server").0.to_owned()
}

/// What the application has said about one failed request.
pub(super) fn error_of(application: &ChildGuard, key: &str) -> String {
    let prefix = format!("error {key} ");
    let output = output_of(application);
    output
        .lines()
        .find(|line| line.starts_with(&prefix))
        .unwrap_or(&prefix)
        .chars()
        .take(400)
        .collect()
}

/// The failures among the requests of some kinds.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Failures {
    pub(super) requests: usize,
    pub(super) failed: usize,
    /// The longest time from the start of one thread's first failed request to the end of its last.
    pub(super) window_ms: i64,
}

impl Failures {
    /// `applications` has the requests of each.
    pub(super) fn of(applications: &[Vec<Request>], kinds: &[&str]) -> Self {
        let mut total = Self::default();
        for (requests, kind) in
            applications.iter().flat_map(|it| kinds.iter().map(move |kind| (it, kind)))
        {
            let own: Vec<_> = requests.iter().filter(|it| it.kind == *kind).collect();
            let failed: Vec<_> = own.iter().filter(|it| !it.is_confirmed).collect();
            total.requests += own.len();
            total.failed += failed.len();
            if let (Some(first), Some(last)) = (failed.first(), failed.last()) {
                total.window_ms = total.window_ms.max(last.end_ms - first.start_ms);
            }
        }
        total
    }
}

impl std::fmt::Display for Failures {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let percent = 100.0 * self.failed as f64 / self.requests.max(1) as f64;
        match self.failed {
            0 => write!(f, "0"),
            _ => write!(f, "{percent:.1}%, {:.0} s", self.window_ms as f64 / 1_000.0),
        }
    }
}

/// The longest part of `period` that has none of these times.
pub(super) fn longest_gap_ms(times: impl Iterator<Item = i64>, period: &Range<i64>) -> i64 {
    let mut times = Vec::from_iter(times.filter(|it| period.contains(it)));
    times.extend([period.start, period.end]);
    times.sort_unstable();
    times.windows(2).map(|it| it[1] - it[0]).max().unwrap()
}

/// The median duration of the requests of one kind that have ended from `since_ms` on.
pub(super) fn median_ms(applications: &[Vec<Request>], kind: &str, since_ms: i64) -> i64 {
    let recent =
        applications.iter().flatten().filter(|it| it.kind == kind && it.end_ms >= since_ms);
    let mut durations: Vec<_> = recent.map(|it| it.end_ms - it.start_ms).collect();
    durations.sort_unstable();
    durations.get(durations.len() / 2).copied().unwrap_or_default()
}
