//! Reports the warnings that `serve` would log, by running the same code.

use std::fmt::{Debug, Write};
use std::sync::mpsc::{Sender, channel};

use tracing::field::Field;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Subscriber};
use tracing_subscriber::layer::{Context, Layer, SubscriberExt};

use super::CheckReport;

struct Collector(Sender<String>);

impl<S: Subscriber> Layer<S> for Collector {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let mut text = String::new();
        event.record(&mut |field: &Field, value: &dyn Debug| match field.name() {
            "message" => _ = write!(text, "{value:?}"),
            name => _ = write!(text, " ({name} {value:?})"),
        });
        drop(self.0.send(text));
    }
}

impl CheckReport {
    pub(super) fn with_logged_warnings<T>(&self, subject: &str, step: impl FnOnce() -> T) -> T {
        let (sender, receiver) = channel();
        let subscriber =
            tracing_subscriber::registry().with(Collector(sender)).with(LevelFilter::WARN);
        let result = tracing::subscriber::with_default(subscriber, step);
        let mut warnings: Vec<_> = receiver.try_iter().collect();
        warnings.dedup();
        warnings.iter().for_each(|warning| self.warn(subject, warning));
        result
    }
}
