//! Aggregates samples into medians and formats them as tables or JSON.
//!
//! Both formats use the same figure names, which end with the unit.

use std::fmt::Write;

use serde_json::{Map, Value as Json, json};

/// The figures of one slice, in display order.
#[derive(Debug, Clone, Default)]
pub(super) struct Sample(Vec<(&'static str, FigureValue)>);

#[derive(Debug, Clone, Copy)]
enum FigureValue {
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

    fn count(&self, name: &str) -> Option<u64> {
        self.0.iter().find_map(|(key, value)| match value {
            FigureValue::Counted(value) if *key == name => Some(*value),
            _ => None,
        })
    }

    /// Formats the first measurement for a progress line.
    pub(super) fn headline(&self) -> String {
        let first = self.0.iter().find_map(|(name, value)| match value {
            FigureValue::Measured(value) => {
                Some(format!("{} {}", format_number(*value), figure_label(name)))
            }
            FigureValue::Counted(_) => None,
        });
        first.unwrap_or_default()
    }
}

/// The results of one workload: one sample per subject and run.
#[derive(Debug)]
pub(super) struct Case {
    pub(super) name: String,
    pub(super) subjects: Vec<(String, Vec<Sample>)>,
}

/// One figure of one subject, aggregated over all runs.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Aggregate {
    Measured {
        median: f64,
        low: f64,
        high: f64,
        /// The median of the per-run ratios to the first subject that has this figure.
        ratio: Option<f64>,
    },
    Counted(u64),
}

impl Case {
    /// Sums one subject's count over all runs.
    pub(super) fn count(&self, subject: &str, name: &str) -> u64 {
        let samples = self.subjects.iter().filter(|(key, _)| key == subject);
        samples.flat_map(|(_, samples)| samples).filter_map(|sample| sample.count(name)).sum()
    }

    /// All figure names in order of first appearance, with counts last.
    fn figures(&self) -> Vec<&'static str> {
        let (mut measured, mut counted) = (Vec::new(), Vec::new());
        let samples = self.subjects.iter().flat_map(|(_, samples)| samples);
        for (name, value) in samples.flat_map(|sample| &sample.0) {
            let names = match value {
                FigureValue::Measured(_) => &mut measured,
                FigureValue::Counted(_) => &mut counted,
            };
            if !names.contains(name) {
                names.push(*name);
            }
        }
        measured.extend(counted);
        measured
    }

    fn aggregate(&self, subject: usize, figure: &str) -> Option<Aggregate> {
        let samples = &self.subjects.get(subject)?.1;
        let values: Vec<f64> = samples.iter().filter_map(|sample| sample.get(figure)).collect();
        if values.is_empty() {
            let counts: Vec<u64> =
                samples.iter().filter_map(|sample| sample.count(figure)).collect();
            return (!counts.is_empty()).then(|| Aggregate::Counted(counts.iter().sum()));
        }
        let ratio_to_first = self.subjects.iter().take(subject).find_map(|(_, first)| {
            let pairs = first.iter().zip(samples);
            let ratios = pairs.filter_map(|(first, own)| {
                let (first, own) = (first.get(figure)?, own.get(figure)?);
                (first > 0.0 && own >= 0.0).then(|| own / first)
            });
            let ratios: Vec<f64> = ratios.collect();
            (!ratios.is_empty()).then(|| median(ratios))
        });
        let low = values.iter().copied().fold(f64::INFINITY, f64::min);
        let high = values.iter().copied().fold(f64::NEG_INFINITY, f64::max);
        Some(Aggregate::Measured { median: median(values), low, high, ratio: ratio_to_first })
    }

    /// Formats a table with one row per figure and one column per subject.
    pub(super) fn table(&self) -> String {
        let mut lines = vec![vec![String::new()]];
        lines[0].extend(self.subjects.iter().map(|(name, _)| name.clone()));
        for figure in self.figures() {
            let mut line = vec![format!("  {}", figure_label(figure))];
            let cells = (0..self.subjects.len()).map(|subject| self.aggregate(subject, figure));
            line.extend(cells.map(|cell| cell.map_or_else(|| "-".to_owned(), format_cell)));
            lines.push(line);
        }
        let columns = self.subjects.len() + 1;
        let widths: Vec<usize> = (0..columns)
            .map(|column| lines.iter().map(|line| line[column].chars().count()).max().unwrap_or(0))
            .collect();
        let mut table = format!("{}\n", self.name);
        for line in lines {
            let mut row = String::new();
            for (cell, width) in line.iter().zip(&widths) {
                // Writing to a string cannot fail.
                write!(row, "{cell:<width$}   ").unwrap_or_default();
            }
            table.push_str(row.trim_end());
            table.push('\n');
        }
        table
    }

    /// Returns one JSON object per subject.
    pub(super) fn json(&self) -> impl Iterator<Item = Json> {
        self.subjects.iter().enumerate().map(|(subject, (name, _))| {
            let mut figures = Map::new();
            for figure in self.figures() {
                let value = match self.aggregate(subject, figure) {
                    Some(Aggregate::Measured { median, low, high, ratio }) => {
                        json!({"median": median, "low": low, "high": high, "ratio": ratio})
                    }
                    Some(Aggregate::Counted(count)) => json!(count),
                    None => continue,
                };
                figures.insert(figure.to_owned(), value);
            }
            json!({"case": self.name, "subject": name, "figures": figures})
        })
    }
}

fn format_cell(cell: Aggregate) -> String {
    match cell {
        Aggregate::Counted(count) => format_number(count as f64),
        Aggregate::Measured { median, low, high, ratio } => {
            let mut text = format_number(median);
            if low < high {
                write!(text, " ({}..{})", format_number(low), format_number(high))
                    .unwrap_or_default();
            }
            if let Some(ratio) = ratio {
                write!(text, " = {} x", format_number(ratio)).unwrap_or_default();
            }
            text
        }
    }
}

fn figure_label(name: &str) -> String {
    name.replace('_', " ")
}

/// Formats a number with about three significant digits and thousands separators.
pub(super) fn format_number(value: f64) -> String {
    let decimals = match value.abs() {
        size if size >= 100.0 || size == 0.0 || size.fract() == 0.0 => 0,
        size if size >= 10.0 => 1,
        size if size >= 1.0 => 2,
        _ => 3,
    };
    let digits = format!("{value:.decimals$}");
    let whole = digits.find('.').unwrap_or(digits.len());
    let mut text = String::new();
    for (at, digit) in digits.chars().enumerate() {
        let left = whole.saturating_sub(at);
        if at > 0 && left > 0 && left.is_multiple_of(3) && !text.ends_with('-') {
            text.push(',');
        }
        text.push(digit);
    }
    text
}

/// Formats an integer with thousands separators.
pub(super) fn format_count(count: usize) -> String {
    format_number(count as f64)
}

/// For an even number of values, returns the higher of the two middle ones.
fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values.get(values.len() / 2).copied().unwrap_or(f64::NAN)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn case() -> Case {
        let sample = |rate: f64, late| {
            Sample::default().measured("sends_per_s", rate).counted("early", late)
        };
        let other = |rate: f64| sample(rate, 0).measured("cpu_us", 3.25);
        Case {
            name: "4 x 64".to_owned(),
            subjects: vec![
                (
                    "bare".to_owned(),
                    vec![sample(1_000.0, 1), sample(3_000.0, 0), sample(2_000.0, 2)],
                ),
                ("proxy".to_owned(), vec![other(2_000.0), other(3_000.0), other(12_345.6)]),
            ],
        }
    }

    #[test]
    fn table_shows_medians_ranges_and_per_run_ratios() {
        insta::assert_snapshot!(case().table(), @r"
        4 x 64
                        bare                   proxy
          sends per s   2,000 (1,000..3,000)   3,000 (2,000..12,346) = 2 x
          cpu us        -                      3.25
          early         3                      0
        ");
        assert_eq!(case().count("bare", "early"), 3);
    }

    #[test]
    fn json_has_the_same_figures() {
        let rows: Vec<_> = case().json().collect();
        assert_eq!(rows[0]["figures"]["early"], 3);
        assert_eq!(rows[1]["figures"]["sends_per_s"]["ratio"], 2.0);
        assert_eq!(rows[1]["subject"], "proxy");
        assert_eq!(rows[0]["figures"].get("cpu_us"), None);
    }

    #[test]
    fn omits_latency_when_there_are_no_responses() {
        let sample = Sample::default().measured("answer_p50_ms", f64::NAN).counted("refused", 0);
        let case = Case { name: String::new(), subjects: vec![("proxy".to_owned(), vec![sample])] };
        assert_eq!(case.figures(), ["refused"]);
    }

    #[test]
    fn formats_numbers_with_three_significant_digits() {
        for (value, text) in [
            (0.0, "0"),
            (0.1234, "0.123"),
            (7.0, "7"),
            (12.34, "12.3"),
            (999.4, "999"),
            (1_000.0, "1,000"),
            (-1_234_567.8, "-1,234,568"),
            (-123.0, "-123"),
        ] {
            assert_eq!(format_number(value), text);
        }
    }
}
