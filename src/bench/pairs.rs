//! Estimates a ratio from pairs of adjacent slices, which have met about the same noise.

use serde::Serialize;

use super::sample::Sample;

/// The figure with the share of CPU time that went to other guests of the host.
pub(super) const STEAL: &str = "steal_percent";
const MAX_STEAL_DIFFERENCE: f64 = 5.0;

#[derive(Debug, Clone, Copy, PartialEq, Serialize)]
pub(super) struct Ratio {
    pub(super) median: f64,
    /// The 95% confidence interval of the median. It needs six pairs.
    pub(super) interval: Option<(f64, f64)>,
    pub(super) pairs: usize,
}

impl Ratio {
    /// Divides a figure of each pair's first slice by one of its second. Pairs with unequal steal
    /// time are discarded, unless too few remain for an interval.
    pub(super) fn of<'a>(
        pairs: impl Iterator<Item = (&'a Sample, &'a Sample)>,
        figures: (&str, &str),
    ) -> Option<Self> {
        let steal = |it: &Sample| it.get(STEAL).unwrap_or(0.0);
        let (mut fair, unfair): (Vec<_>, Vec<_>) =
            pairs.partition(|(a, b)| (steal(a) - steal(b)).abs() <= MAX_STEAL_DIFFERENCE);
        if values_below_interval(fair.len()).is_none() {
            fair.extend(unfair);
        }
        let values = fair.iter().filter_map(|(a, b)| a.get(figures.0).zip(b.get(figures.1)));
        let mut ratios: Vec<_> = values.filter(|it| it.1 > 0.0).map(|(a, b)| a / b).collect();
        ratios.sort_by(f64::total_cmp);
        let pairs = ratios.len();
        let interval =
            values_below_interval(pairs).map(|skip| (ratios[skip], ratios[pairs - 1 - skip]));
        Some(Self { median: *ratios.get(pairs / 2)?, interval, pairs })
    }

    /// Compares subjects with themselves. Each run reverses the order of the previous one, so it
    /// begins with the subject that has just been measured.
    pub(super) fn control(subjects: &[(String, Vec<Sample>)]) -> Option<Self> {
        let ends = [&subjects.first()?.1, &subjects.last()?.1];
        let (figure, _) = ends[0].first()?.measurements.first().copied()?;
        let pairs = (1..ends[0].len()).map(|run| {
            let (earlier, later) = (&ends[run % 2][run - 1], &ends[run % 2][run]);
            if run % 4 < 2 { (earlier, later) } else { (later, earlier) }
        });
        Self::of(pairs, (figure, figure))
    }

    /// Whether a control's interval includes 1, and is within `tolerance` of it.
    pub(super) fn is_one(self, tolerance: f64) -> bool {
        let is_close = |distance| (0.0..=tolerance).contains(&distance);
        self.interval.is_some_and(|(low, high)| is_close(1.0 - low) && is_close(high - 1.0))
    }
}

/// How many of `count` sorted values lie below the interval of their median, by the sign test.
fn values_below_interval(count: usize) -> Option<usize> {
    let (mut log_probability, mut tail) = (count as f64 * 0.5_f64.ln(), 0.0);
    let is_unlikely = |below: &usize| {
        tail += log_probability.exp();
        log_probability += ((count - below) as f64 / (below + 1) as f64).ln();
        tail <= 0.025
    };
    (0..count).take_while(is_unlikely).last()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(rate: u32, steal: f64) -> Sample {
        Sample::default().measured("rate", f64::from(rate)).measured(STEAL, steal)
    }

    #[test]
    fn intervals_match_the_table_of_the_sign_test() {
        let expected = [None, Some(0), Some(1), Some(9), Some(39), Some(955)];
        assert_eq!([5, 6, 10, 30, 100, 2_000].map(values_below_interval), expected);
    }

    #[test]
    fn a_pair_with_unequal_steal_time_is_discarded() {
        let mut own = Vec::from_iter((1..=9).map(|rate| sample(rate, 25.0)));
        own.push(sample(100, 14.0));
        let other = sample(2, 20.0);
        let ratio =
            |from: usize| Ratio::of(own[from..].iter().map(|it| (it, &other)), ("rate", "rate"));
        assert_eq!(ratio(0), Some(Ratio { median: 2.5, interval: Some((1.0, 4.0)), pairs: 9 }));
        assert_eq!(ratio(9), Some(Ratio { median: 50.0, interval: None, pairs: 1 }));
    }

    #[test]
    fn the_control_compares_only_adjacent_slices() {
        // The machine changes its speed in the middle of each run.
        let subject = |first: u32| {
            let rates = (first..first + 30).map(|run| 1 << (run / 2));
            (String::new(), rates.map(|rate| sample(rate, 0.0)).collect())
        };
        assert!(Ratio::control(&[subject(1), subject(0)]).unwrap().is_one(0.0));
        assert!(!Ratio::control(&[subject(0), subject(1)]).unwrap().is_one(0.1));
    }
}
