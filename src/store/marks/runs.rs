//! The mark with the recent runs of a series. All numbers are hexadecimal.
//!
//! ```text
//! {manual due time},{run},{run}...
//! run = {outcome}.{due time}.{lateness}.{merged}.{count}
//! ```

use super::Mark;
use crate::domain::runs::{MAX_RUNS, Run, RunHistory, RunOutcome};
use crate::store::message::Hold;

impl Hold {
    /// Empty if the mark is missing or damaged.
    pub(crate) fn run_history(&self) -> RunHistory {
        let history = Mark::of_kind(b'e', &self.keys).find_map(|mark| match mark {
            Mark::Runs(text) => decode(text),
            _ => None,
        });
        history.unwrap_or_default()
    }

    pub(crate) fn set_run_history(&mut self, history: &RunHistory) {
        self.remove_marks(|mark| matches!(mark, Mark::Runs(_)));
        if *history != RunHistory::default() {
            let runs = String::from_iter(history.runs.iter().take(MAX_RUNS).map(encode_run));
            self.add_mark(&Mark::Runs(&format!("{:x}{runs}", history.manual_ms)));
        }
    }
}

fn encode_run(&Run { due_ms, lateness_ms, outcome, merged, count }: &Run) -> String {
    let outcome = match outcome {
        RunOutcome::Delivered => 'd',
        RunOutcome::Expired => 'e',
        RunOutcome::Skipped => 's',
    };
    format!(",{outcome}.{due_ms:x}.{lateness_ms:x}.{}.{count:x}", u8::from(merged))
}

fn decode(text: &str) -> Option<RunHistory> {
    let mut parts = text.split(',');
    let manual_ms = i64::from_str_radix(parts.next()?, 16).ok()?;
    let runs = parts.take(MAX_RUNS).map(decode_run).collect::<Option<_>>()?;
    Some(RunHistory { runs, manual_ms })
}

fn decode_run(text: &str) -> Option<Run> {
    let mut fields = text.split('.');
    let outcome = match fields.next()? {
        "d" => RunOutcome::Delivered,
        "e" => RunOutcome::Expired,
        "s" => RunOutcome::Skipped,
        _ => return None,
    };
    let mut number = || i64::from_str_radix(fields.next()?, 16).ok().filter(|it| *it >= 0);
    let (due_ms, lateness_ms, merged) = (number()?, number()?, number()? == 1);
    Some(Run { due_ms, lateness_ms, outcome, merged, count: number()?.try_into().ok()? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mark_stays_small_and_a_damaged_one_is_ignored() {
        let mut history = RunHistory::default();
        for number in 0..100_000 {
            let outcome =
                [RunOutcome::Delivered, RunOutcome::Expired, RunOutcome::Skipped][number / 2 % 3];
            let due_ms = 9_000_000_000_000 + number as i64;
            history.add(Run { due_ms, lateness_ms: 1 << 36, outcome, merged: true, count: 1 });
        }
        assert_eq!(Vec::from_iter(history.runs.iter().map(|it| it.count)), [2, 1, 1, 2, 2]);
        let text = format!("0{}", String::from_iter(history.runs.iter().map(encode_run)));
        assert!(text.len() < 180, "{text}");
        assert_eq!(decode(&text), Some(history));
        assert_eq!(decode(&text[..20]), None);
    }
}
