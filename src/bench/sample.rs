//! The named figures that one slice has measured.

/// The figures of one slice, in display order.
#[derive(Debug, Clone, Default)]
pub(super) struct Sample(pub(super) Vec<(&'static str, FigureValue)>);

#[derive(Debug, Clone, Copy)]
pub(super) enum FigureValue {
    /// Reported as the median of all runs.
    Measured(f64),
    /// Reported as the sum of all runs.
    Counted(u64),
}

impl Sample {
    /// Adds a measurement, unless it is not finite, which means that there was no data.
    pub(super) fn measured(mut self, name: &'static str, value: f64) -> Self {
        if value.is_finite() {
            self.0.push((name, FigureValue::Measured(value)));
        }
        self
    }

    /// Adds a measurement if it is available.
    pub(super) fn measured_opt(self, name: &'static str, value: Option<f64>) -> Self {
        match value {
            Some(value) => self.measured(name, value),
            None => self,
        }
    }

    /// Adds a count.
    pub(super) fn counted(mut self, name: &'static str, value: usize) -> Self {
        self.0.push((name, FigureValue::Counted(value as u64)));
        self
    }

    /// Returns a measurement by name.
    pub(super) fn get(&self, name: &str) -> Option<f64> {
        self.0.iter().find_map(|(key, value)| match value {
            FigureValue::Measured(value) if *key == name => Some(*value),
            _ => None,
        })
    }

    pub(super) fn count(&self, name: &str) -> Option<u64> {
        self.0.iter().find_map(|(key, value)| match value {
            FigureValue::Counted(value) if *key == name => Some(*value),
            _ => None,
        })
    }

    pub(super) fn first_measurement(&self) -> Option<(&'static str, f64)> {
        self.0.iter().find_map(|(name, _)| Some((*name, self.get(name)?)))
    }
}
