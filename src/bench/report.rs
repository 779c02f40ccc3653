//! Aggregates samples into medians and formats them as tables or JSON.
//!
//! Both formats use the same figure names, which end with the unit.

use std::collections::HashSet;

use serde_json::{Map, Value as Json, json};

use super::pairs::Ratio;
use super::sample::Sample;

/// The results of one workload: one sample per subject and run.
#[derive(Debug)]
pub(super) struct Case {
    pub(super) name: String,
    pub(super) subjects: Vec<(String, Vec<Sample>)>,
    pub(super) control: Option<Ratio>,
}

/// One figure of one subject, aggregated over all runs.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Aggregate {
    Measured {
        median: f64,
        low: f64,
        high: f64,
        /// Relative to the first subject that has this figure.
        ratio: Option<Ratio>,
    },
    Counted(u64),
}

impl Case {
    /// Sums a count over all runs of the subjects whose names are accepted by `is_wanted`.
    pub(super) fn count(&self, is_wanted: fn(&str) -> bool, name: &str) -> u64 {
        let samples = self.subjects.iter().filter(|(key, _)| is_wanted(key));
        samples.flat_map(|(_, samples)| samples).filter_map(|sample| sample.count(name)).sum()
    }

    /// All figure names in order of first appearance, with counts last.
    fn figures(&self) -> Vec<&'static str> {
        let samples = || self.subjects.iter().flat_map(|(_, samples)| samples);
        let measured = samples().flat_map(|it| &it.measurements).map(|(name, _)| *name);
        let counted = samples().flat_map(|it| &it.counts).map(|(name, _)| *name);
        let mut seen = HashSet::new();
        measured.chain(counted).filter(|name| seen.insert(*name)).collect()
    }

    fn aggregate(&self, subject: usize, figure: &str) -> Option<Aggregate> {
        let samples = &self.subjects.get(subject)?.1;
        let mut values: Vec<f64> = samples.iter().filter_map(|sample| sample.get(figure)).collect();
        if values.is_empty() {
            let counts: Vec<u64> =
                samples.iter().filter_map(|sample| sample.count(figure)).collect();
            return (!counts.is_empty()).then(|| Aggregate::Counted(counts.iter().sum()));
        }
        let ratio_to =
            |(_, other): &(_, Vec<_>)| Ratio::of(samples.iter().zip(other), (figure, figure));
        let ratio = self.subjects.iter().take(subject).find_map(ratio_to);
        values.sort_by(f64::total_cmp);
        let [low, median, high] = [0, values.len() / 2, values.len() - 1].map(|at| values[at]);
        Some(Aggregate::Measured { median, low, high, ratio })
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
            let cells = line.iter().zip(&widths).map(|(cell, width)| format!("{cell:<width$}   "));
            table.extend([cells.collect::<String>().trim_end(), "\n"]);
        }
        table.extend(self.control.map(|it| format!("  compared with itself: {it}\n")));
        table
    }

    /// Returns one JSON object per subject.
    pub(super) fn json(&self) -> impl Iterator<Item = Json> {
        self.subjects.iter().enumerate().map(|(subject, (name, _))| {
            let mut figures = Map::new();
            for figure in self.figures() {
                let value = match self.aggregate(subject, figure) {
                    Some(Aggregate::Measured { median, low, high, ratio }) => {
                        let (ratio, interval) = ratio.map(|it| (it.median, it.interval)).unzip();
                        json!({"median": median, "low": low, "high": high, "ratio": ratio, "interval": interval})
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

impl std::fmt::Display for Ratio {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} x", format_number(self.median))?;
        let Some((low, high)) = self.interval else { return Ok(()) };
        write!(f, " [{}, {}]", format_number(low), format_number(high))
    }
}

fn format_cell(cell: Aggregate) -> String {
    match cell {
        Aggregate::Counted(count) => format_number(count as f64),
        Aggregate::Measured { median, low, high, ratio } => {
            let mut text = format_number(median);
            if low < high {
                text += &format!(" ({}..{})", format_number(low), format_number(high));
            }
            text.extend(ratio.map(|ratio| format!(" = {ratio}")));
            text
        }
    }
}

pub(super) fn figure_label(name: &str) -> String {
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
    let mut text = format!("{value:.decimals$}");
    let first_digit = usize::from(text.starts_with('-'));
    let whole = text.find('.').unwrap_or(text.len());
    for at in (first_digit + 1..=whole).rev().step_by(3).skip(1) {
        text.insert(at, ',');
    }
    text
}

/// Formats an integer with thousands separators.
pub(super) fn format_count(count: usize) -> String {
    format_number(count as f64)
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
            control: None,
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
        assert_eq!(case().count(|it| it == "bare", "early"), 3);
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
        let case = Case {
            name: String::new(),
            control: None,
            subjects: vec![("proxy".to_owned(), vec![sample])],
        };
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
