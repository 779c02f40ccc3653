//! Lists the overrides that are in effect, and finds the proxies that lack one.

use std::collections::HashSet;

use crate::api::series::SeriesPause;
use crate::api::status::{ActiveOverride, OverrideKind, Status};
use crate::clock::EpochMs;
use crate::overrides::{Overrides, series_key};

/// `overrides` must not have expired pauses of topics.
pub(super) fn of_proxy(overrides: &Overrides, now_ms: EpochMs) -> Vec<ActiveOverride> {
    let of = |kind: OverrideKind, subject: &str| ActiveOverride {
        kind,
        subject: subject.to_owned(),
        ..ActiveOverride::default()
    };
    let mut all = Vec::new();
    for (topic, pause) in &overrides.paused {
        let pause = Some(SeriesPause::from(pause));
        all.push(ActiveOverride { pause, ..of(OverrideKind::Pause, topic) });
    }
    for series in overrides.paused_series(now_ms) {
        let key = series_key(&series.topic, &series.name);
        let pause = overrides.series_pauses.get(&key).map(SeriesPause::from);
        let entry = of(OverrideKind::SeriesPause, &series.topic);
        all.push(ActiveOverride { name: Some(series.name), pause, ..entry });
    }
    for (topic, limit) in &overrides.rates {
        all.push(ActiveOverride { limit: Some(*limit), ..of(OverrideKind::RateLimit, topic) });
    }
    for (topic, limit) in &overrides.quotas {
        all.push(ActiveOverride { limit: Some(*limit), ..of(OverrideKind::Quota, topic) });
    }
    for (from, to) in &overrides.redirects {
        all.push(ActiveOverride { to: Some(to.clone()), ..of(OverrideKind::Redirect, from) });
    }
    all
}

/// Lists each override once.
pub(in crate::admin) fn of_group(statuses: &[(String, Status)]) -> Vec<ActiveOverride> {
    let mut all: Vec<ActiveOverride> = Vec::new();
    let mut seen = HashSet::new();
    for entry in statuses.iter().flat_map(|(_, status)| &status.overrides) {
        if seen.insert(entry.key()) {
            all.push(entry.clone());
        }
    }
    for (proxy, status) in statuses {
        let keys: HashSet<_> = status.overrides.iter().map(ActiveOverride::key).collect();
        for entry in all.iter_mut().filter(|it| !keys.contains(&it.key())) {
            entry.missing_at.push(proxy.clone());
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::overrides::Pause;

    #[test]
    fn a_group_lists_each_running_override_once_with_the_proxies_that_lack_it() {
        let until = |until_ms| Pause { since_ms: 0, until_ms, reason: "".into(), by: "ann".into() };
        let mut overrides = Overrides::default();
        overrides.series_pauses.insert(series_key("Orders", "job"), until(20));
        overrides.series_pauses.insert(series_key("Orders", "over"), until(5));
        let behind = of_proxy(&overrides, 10);
        overrides.quotas.insert("Orders".into(), 7);
        let current = of_proxy(&overrides, 10);
        let statuses = [("a", behind), ("b", current)].map(|(proxy, overrides)| {
            (proxy.to_owned(), Status { overrides, ..Status::default() })
        });

        let all = of_group(&statuses);
        let rows = all.iter().map(|it| (it.name.as_deref(), it.limit, it.missing_at.join(",")));
        let expected = [(Some("job"), None, String::new()), (None, Some(7), "a".to_owned())];
        assert_eq!(Vec::from_iter(rows), expected);
    }
}
