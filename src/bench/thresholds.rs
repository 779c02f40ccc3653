//! Judges benchmark results by `thresholds.json`. A regression threshold was fitted to measured
//! results; a target was set beforehand.

use serde::Deserialize;
use serde_json::{Map, Value, json};

use super::report::format_number;

/// Selects a figure by scenario (empty for all), substring of the case name, subject and figure
/// name. Counts are summed over all matches, and their subject matches as a prefix.
type FigureSelector = [String; 4];

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Threshold {
    what: String,
    of: FigureSelector,
    /// Use the ratio to the first subject instead of the median.
    #[serde(default)]
    ratio: bool,
    /// Divide by this figure.
    over: Option<FigureSelector>,
    /// Divide by the same figure of this subject.
    versus: Option<String>,
    /// Subtract this figure.
    beyond: Option<FigureSelector>,
    most: Option<f64>,
    least: Option<f64>,
    #[serde(default)]
    target: bool,
    /// The bottleneck that limits the result.
    why: Option<String>,
}

impl Threshold {
    fn measure(&self, parts: &Map<String, Value>) -> Option<f64> {
        let measured_value =
            find_figure(parts, &self.of, if self.ratio { "ratio" } else { "median" })?;
        let other = |of: &Option<FigureSelector>, default| match of {
            Some(of) => find_figure(parts, of, "median"),
            None => Some(default),
        };
        let [part, case, _, name] = self.of.clone();
        let versus = self.versus.clone().map(|subject| [part, case, subject, name]);
        Some(
            measured_value / other(&self.over.clone().or(versus), 1.0)? - other(&self.beyond, 0.0)?,
        )
    }
}

fn find_figure(parts: &Map<String, Value>, of: &FigureSelector, statistic: &str) -> Option<f64> {
    let [part, case, subject, name] = of;
    let parts = parts.iter().filter(|(scenario, _)| part.is_empty() || *scenario == part);
    let rows = parts.flat_map(|(_, rows)| rows.as_array().into_iter().flatten());
    let matches_case =
        |row: &&Value| row["case"].as_str().is_some_and(|it| it.contains(case.as_str()));
    let rows: Vec<_> = rows.filter(matches_case).collect();
    let measured = rows.iter().filter(|row| row["subject"] == subject.as_str());
    measured.clone().find_map(|row| row["figures"][name][statistic].as_f64()).or_else(|| {
        let matches_subject = |row: &&&Value| {
            row["subject"].as_str().is_some_and(|it| it.starts_with(subject.as_str()))
        };
        let counts =
            rows.iter().filter(matches_subject).filter_map(|row| row["figures"][name].as_f64());
        counts.reduce(|sum, count| sum + count)
    })
}

/// Returns a JSON verdict for each threshold whose figures were measured.
pub(super) fn evaluate(parts: &Map<String, Value>) -> Vec<Value> {
    // A test checks that the file parses.
    let thresholds: Vec<Threshold> =
        serde_json::from_str(include_str!("thresholds.json")).unwrap_or_default();
    let check = |threshold: Threshold| {
        let measured_value = threshold.measure(parts)?;
        let (comparison, limit, met) = match (threshold.most, threshold.least) {
            (Some(max), _) => ("at most", max, measured_value <= max),
            (None, min) => ("at least", min?, measured_value >= min?),
        };
        let Threshold { what, target, why, .. } = threshold;
        let bar = format!("{comparison} {}", format_number(limit));
        Some(json!({
            "what": what, "bar": bar, "seen": measured_value, "met": met, "target": target, "why": why
        }))
    };
    thresholds.into_iter().filter_map(check).collect()
}

/// Formats the verdicts of [`evaluate`] as a table.
pub(super) fn table(verdicts: &[Value]) -> String {
    let text = |verdict: &Value, key: &str| verdict[key].as_str().unwrap_or_default().to_owned();
    let width = verdicts
        .iter()
        .map(|verdict| text(verdict, "what").chars().count())
        .max()
        .unwrap_or_default();
    let lines = verdicts.iter().map(|verdict| {
        let (what, limit) = (text(verdict, "what"), text(verdict, "bar"));
        let measured_value = format_number(verdict["seen"].as_f64().unwrap_or(f64::NAN));
        let met = match (verdict["target"] == true, verdict["met"] == true) {
            (true, true) => "target met",
            (true, false) => "target MISSED",
            (false, true) => "ok",
            (false, false) => "REGRESSED",
        };
        format!("  {what:<width$}   {limit:<16}   {measured_value:>7}   {met}\n")
    });
    lines.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evaluates_only_thresholds_that_were_measured() {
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
        let verdicts = evaluate(parts.as_object().unwrap());
        let early = &verdicts[0];
        assert_eq!((&early["seen"], &early["met"]), (&json!(1.0), &json!(false)), "{early}");
        let late = verdicts
            .iter()
            .find(|verdict| verdict["what"].as_str().unwrap().contains("beyond a bare sleep"))
            .unwrap();
        assert_eq!((&late["seen"], &late["met"]), (&json!(0.25), &json!(true)), "{late}");
        assert_eq!(verdicts.len(), 3, "{verdicts:?}");
        insta::assert_snapshot!(table(&verdicts[..2]), @r"
          early messages, all runs                         at most 0                1   REGRESSED
          p99 lateness at a stub beyond a bare sleep, ms   at most 1            0.250   ok
        ");
        assert_eq!(evaluate(&Map::new()), [] as [Value; 0]);
    }
}
