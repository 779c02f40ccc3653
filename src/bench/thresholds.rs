//! Checks benchmark results against `thresholds.json`, which is also used to generate
//! docs/reference/benchmarks.md.

use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::report::number;

/// Selects a figure by scenario (empty for all), substring of the case name, subject and figure
/// name. Counts are summed over all matches, and their subject matches as a prefix.
type Of = [String; 4];

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Bar {
    what: String,
    of: Of,
    /// Use the ratio to the first subject instead of the median.
    #[serde(default)]
    ratio: bool,
    /// Divide by this figure.
    over: Option<Of>,
    /// Subtract this figure.
    beyond: Option<Of>,
    most: Option<f64>,
    least: Option<f64>,
    /// The bottleneck that limits the result.
    #[expect(dead_code, reason = "only used by benches/report.jq")]
    why: Option<String>,
}

impl Bar {
    fn seen(&self, parts: &Map<String, Value>) -> Option<f64> {
        let seen = figure(parts, &self.of, if self.ratio { "ratio" } else { "median" })?;
        let other = |of: &Option<Of>, none| match of {
            Some(of) => figure(parts, of, "median"),
            None => Some(none),
        };
        Some(seen / other(&self.over, 1.0)? - other(&self.beyond, 0.0)?)
    }
}

fn figure(parts: &Map<String, Value>, of: &Of, which: &str) -> Option<f64> {
    let [part, case, subject, name] = of;
    let parts = parts.iter().filter(|(known, _)| part.is_empty() || *known == part);
    let rows = parts.flat_map(|(_, rows)| rows.as_array().into_iter().flatten());
    let is_of = |row: &&Value| row["case"].as_str().is_some_and(|it| it.contains(case.as_str()));
    let rows: Vec<_> = rows.filter(is_of).collect();
    let measured = rows.iter().filter(|row| row["subject"] == subject.as_str());
    measured.clone().find_map(|row| row["figures"][name][which].as_f64()).or_else(|| {
        let fits = |row: &&&Value| {
            row["subject"].as_str().is_some_and(|it| it.starts_with(subject.as_str()))
        };
        let counts = rows.iter().filter(fits).filter_map(|row| row["figures"][name].as_f64());
        counts.reduce(|sum, count| sum + count)
    })
}

/// Returns a JSON verdict for each threshold whose figures were measured.
pub(super) fn judged(parts: &Map<String, Value>) -> Vec<Value> {
    // A test checks that the file parses.
    let bars: Vec<Bar> = serde_json::from_str(include_str!("thresholds.json")).unwrap_or_default();
    let judge = |bar: Bar| {
        let seen = bar.seen(parts)?;
        let (words, limit, met) = match (bar.most, bar.least) {
            (Some(most), _) => ("at most", most, seen <= most),
            (None, least) => ("at least", least?, seen >= least?),
        };
        Some(
            json!({"what": bar.what, "bar": format!("{words} {}", number(limit)), "seen": seen, "met": met}),
        )
    };
    bars.into_iter().filter_map(judge).collect()
}

/// Formats the verdicts of [`evaluate`] as a table.
pub(super) fn table(bars: &[Value]) -> String {
    let text = |bar: &Value, key: &str| bar[key].as_str().unwrap_or_default().to_owned();
    let width = bars.iter().map(|bar| text(bar, "what").chars().count()).max().unwrap_or_default();
    let lines = bars.iter().map(|bar| {
        let (what, wanted) = (text(bar, "what"), text(bar, "bar"));
        let seen = number(bar["seen"].as_f64().unwrap_or(f64::NAN));
        let met = if bar["met"] == true { "met" } else { "MISSED" };
        format!("  {what:<width$}   {wanted:<16}   {seen:>7}   {met}\n")
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn promises_are_judged_by_what_a_run_has() {
        let row = |case: &str, subject: &str, figures: Value| json!({"case": case, "subject": subject, "figures": figures});
        let steady = |subject: &str, early: u64| {
            let late = json!({"median": 0.5, "ratio": null});
            let sleep = json!({"median": 0.25, "ratio": null});
            row(
                "1,000 a second, delays",
                subject,
                json!({"late_p99_ms": late, "bare_sleep_late_p99_ms": sleep, "early": early}),
            )
        };
        let parts = json!({"steady": [steady("stock 5.3.3", 9), steady("proxy", 0), steady("proxy + 4.9.7", 1)]});
        let bars = judged(parts.as_object().unwrap());
        let early = &bars[0];
        assert_eq!((&early["seen"], &early["met"]), (&json!(1.0), &json!(false)), "{early}");
        let late = bars
            .iter()
            .find(|bar| bar["what"].as_str().unwrap().contains("beyond a bare sleep"))
            .unwrap();
        assert_eq!((&late["seen"], &late["met"]), (&json!(0.25), &json!(true)), "{late}");
        assert_eq!(bars.len(), 3, "{bars:?}");
        insta::assert_snapshot!(table(&bars[..2]), @r"
          early messages, all runs                         at most 0                1   MISSED
          p99 lateness at a stub beyond a bare sleep, ms   at most 1            0.250   met
        ");
        assert_eq!(judged(&Map::new()), [] as [Value; 0]);
    }
}
