//! The result of a combination, and its file.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::combination::Combination;
use crate::variable;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) enum Outcome {
    Passed,
    /// The proxy rejected what the release cannot support, with this code and remark.
    Rejected(String),
    Failed(String),
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    /// What `--version` printed.
    pub(crate) proxy: String,
    /// From the header of the broker's responses. Absent if the broker did not start.
    pub(crate) version_code: Option<i64>,
    pub(crate) cases: BTreeMap<String, Outcome>,
    /// The different messages that the consumer read.
    pub(crate) messages: usize,
    /// The bodies of their further copies, by case.
    pub(crate) duplicates: BTreeMap<String, Vec<String>>,
    pub(crate) seconds: u64,
}

impl Report {
    pub(crate) fn has_failed(&self) -> bool {
        self.cases.values().any(|outcome| matches!(outcome, Outcome::Failed(_)))
    }

    /// Replaces the saved result, if results are kept.
    pub(crate) fn save(&self, combination: Combination) {
        if let Some(path) = path(combination, "json") {
            fs::write(path, serde_json::to_string_pretty(self).unwrap()).unwrap();
        }
    }

    pub(crate) fn load(combination: Combination) -> Option<Self> {
        let text = fs::read_to_string(path(combination, "json")?).ok()?;
        Some(serde_json::from_str(&text).expect("a saved result"))
    }
}

/// Saves the logs of a failed combination beside its result, or else prints them.
pub(crate) fn keep_logs(combination: Combination, logs: &str) {
    match path(combination, "log") {
        Some(path) => fs::write(path, logs).unwrap(),
        None => eprintln!("{logs}"),
    }
}

fn path(combination: Combination, extension: &str) -> Option<PathBuf> {
    let name = combination.to_string().replace(':', "-");
    Some(variable::<PathBuf>("RESULTS")?.join(format!("{name}.{extension}")))
}
