//! The pauses of single series. They belong to a name, and so outlast its registrations.

use super::{Overrides, Pause};
use crate::api::series::{SeriesPause, SeriesQuery};
use crate::clock::EpochMs;
use crate::config::times::stamp;

/// The key in [`Overrides::series_pauses`]. A name has no spaces.
pub(crate) fn series_key(topic: &str, name: &str) -> String {
    format!("{topic} {name}")
}

impl Overrides {
    /// The pause that skips an occurrence with this due time, even if that is long overdue.
    pub(crate) fn series_pause(&self, topic: &[u8], name: &str, due_ms: EpochMs) -> Option<&Pause> {
        let key = series_key(&String::from_utf8_lossy(topic), name);
        let covers = |it: &&Pause| due_ms == it.until_ms || (due_ms < it.until_ms && !it.is_skip());
        self.series_pauses.get(&key).filter(covers)
    }

    /// The pause that has not ended yet, unless it is a skip.
    pub(crate) fn running_series_pause(
        &self,
        topic: &[u8],
        name: &str,
        now_ms: EpochMs,
    ) -> Option<&Pause> {
        let key = series_key(&String::from_utf8_lossy(topic), name);
        self.series_pauses.get(&key).filter(|it| now_ms <= it.until_ms && !it.is_skip())
    }

    /// Sorted by topic.
    pub(crate) fn paused_series(&self, now_ms: EpochMs) -> impl Iterator<Item = SeriesQuery> {
        self.series_pauses.iter().filter_map(move |(key, pause)| {
            if pause.until_ms <= now_ms {
                return None;
            }
            let (topic, name) = key.rsplit_once(' ')?;
            Some(SeriesQuery { topic: topic.to_owned(), name: name.to_owned() })
        })
    }
}

impl Pause {
    /// A skip begins and ends at the due time of its occurrence.
    pub(crate) fn is_skip(&self) -> bool {
        self.since_ms == self.until_ms
    }
}

impl From<&Pause> for SeriesPause {
    fn from(pause: &Pause) -> Self {
        let Pause { until_ms, reason, by, .. } = pause;
        let until = (*until_ms < EpochMs::MAX).then(|| stamp(*until_ms));
        Self { until, reason: reason.clone(), by: by.clone(), skip: pause.is_skip() }
    }
}
