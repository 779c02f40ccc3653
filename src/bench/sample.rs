//! The named figures that one slice has measured.

/// The figures of one slice, in display order.
#[derive(Debug, Clone, Default)]
pub(super) struct Sample {
    /// Reported as the median of all runs.
    pub(super) measurements: Vec<(&'static str, f64)>,
    /// Reported as the sum of all runs.
    pub(super) counts: Vec<(&'static str, u64)>,
}

impl Sample {
    /// Adds a measurement, unless it is missing or not finite, which means that there was no data.
    pub(super) fn measured(mut self, name: &'static str, value: impl Into<Option<f64>>) -> Self {
        if let Some(value) = value.into().filter(|value| value.is_finite()) {
            self.measurements.push((name, value));
        }
        self
    }

    /// Adds a count.
    pub(super) fn counted(mut self, name: &'static str, value: usize) -> Self {
        self.counts.push((name, value as u64));
        self
    }

    /// Returns a measurement by name.
    pub(super) fn get(&self, name: &str) -> Option<f64> {
        self.measurements.iter().find(|(key, _)| *key == name).map(|(_, value)| *value)
    }

    pub(super) fn count(&self, name: &str) -> Option<u64> {
        self.counts.iter().find(|(key, _)| *key == name).map(|(_, value)| *value)
    }
}
