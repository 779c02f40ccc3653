//! Generates the table of tested brokers in the compatibility page from the saved results.

use std::collections::BTreeSet;
use std::fs;

use crate::combination::{Combination, Mode};
use crate::results::{Outcome, Report};
use crate::variable;

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/compatibility.md");
const START: &str = "<!-- conformance results -->\n";
const END: &str = "<!-- end of conformance results -->";

#[test]
#[ignore = "rewrites a page: ./tests/run.sh conformance page"]
fn write() {
    assert!(variable::<String>("RESULTS").is_some(), "run ./tests/run.sh conformance page");
    let page = fs::read_to_string(PAGE).unwrap();
    let (before, rest) = page.split_once(START).expect("the start marker");
    let (_, after) = rest.split_once(END).expect("the end marker");
    fs::write(PAGE, format!("{before}{START}\n{}\n{END}{after}", section())).unwrap();
}

fn section() -> String {
    let all = Combination::all();
    let mut table = "| Broker | Version code | Single | `SYNC_MASTER` | DLedger | ACL |\n\
                     |---|---|---|---|---|---|\n"
        .to_owned();
    let mut remarks = BTreeSet::new();
    for combinations in all.chunk_by(|left, right| left.release == right.release) {
        let release = combinations[0].release;
        let reports = combinations.iter().filter_map(|&it| Report::load(it));
        let mut codes = BTreeSet::new();
        for report in reports {
            codes.extend(report.version_code.map(|code| code.to_string()));
            for (case, outcome) in report.cases {
                if let Outcome::Rejected(remark) = outcome {
                    remarks.insert(format!("\nOn {release}, delayed {case} get `{remark}`.\n"));
                }
            }
        }
        let cells = Mode::ALL.map(|mode| match combinations.iter().find(|it| it.mode == mode) {
            Some(&combination) => cell(Report::load(combination)),
            None => "not in the release".to_owned(),
        });
        let codes = Vec::from_iter(codes).join(", ");
        table += &format!("| {release} | {codes} | {} |\n", cells.join(" | "));
    }
    table.extend(remarks);
    table
}

fn cell(report: Option<Report>) -> String {
    let Some(report) = report else { return "not run".to_owned() };
    let mut parts = Vec::new();
    if !report.has_failed() {
        parts.push("passed".to_owned());
    }
    for (case, outcome) in report.cases {
        match outcome {
            Outcome::Passed => {}
            Outcome::Rejected(_) => parts.push(format!("delayed {case} rejected")),
            Outcome::Failed(_) => parts.push(format!("**{case} failed**")),
        }
    }
    parts.join("; ")
}
