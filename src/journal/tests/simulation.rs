//! A seeded simulation of several proxies that compete for one queue, on a virtual clock.
//!
//! Requests and responses are delayed, reordered and lost. Proxies are suspended, cut off, killed
//! and cloned, and their clocks run up to 5% fast or slow. The broker never loses an entry.
//!
//! Set `JOURNAL_SEEDS` to run more seeds.

mod network;
mod proxy;

use std::time::Duration;

use rand::Rng;

use self::network::Network;
use self::proxy::{Directory, Proxy};
use super::*;

const TICK: Duration = Duration::from_millis(100);
const LEASE: Duration = Duration::from_secs(5);
const PROXIES: usize = 3;
const SEEDS: u64 = 30;
/// The search for a defect ends at the first seed that shows it.
const MAX_DEFECT_SEEDS: u64 = 300;
const FAULTY_TICKS: u32 = 1_000;
/// Long enough for every fault to end, and for a takeover after that.
const CALM_TICKS: u32 = 350;

/// A deliberate violation of the protocol, which the simulation must detect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Defect {
    ShortTakeoverTimeout,
    /// The lease starts when the response arrives, not when the entry is sent.
    LeaseFromResponse,
    /// A writer ignores the offset that its entry got.
    AcceptsMisplacedEntries,
    /// A restart does not check whether the last writer ran on the same directory.
    IgnoresClones,
}

#[derive(Debug, Default, PartialEq, Eq)]
struct Outcome {
    /// Ticks in which several proxies had a lease.
    overlaps: usize,
    /// Acknowledged messages that a proxy with a lease did not have.
    missing: usize,
    /// How often the lease went to another machine.
    takeovers: usize,
    acknowledged: usize,
    misplaced: usize,
    ends_with_owner: bool,
}

struct Simulation {
    rng: StdRng,
    now: Duration,
    network: Network,
    proxies: Vec<Proxy>,
    acknowledged: Vec<MessageKey>,
    /// The last machine with a lease, and its process.
    holder: Option<(usize, u64)>,
    /// How many of the acknowledged messages have been checked during the current lease.
    checked: usize,
    outcome: Outcome,
}

impl Simulation {
    fn run(seed: u64, defect: Option<Defect>) -> Outcome {
        let mut rng = StdRng::seed_from_u64(seed);
        let start = |machine| {
            Proxy::start(machine, Directory::empty(machine), defect, Duration::ZERO, &mut rng)
        };
        let proxies = (0..PROXIES).map(start).collect();
        let mut this = Self {
            network: Network::new(rng.random()),
            rng,
            now: Duration::ZERO,
            proxies,
            acknowledged: Vec::new(),
            holder: None,
            checked: 0,
            outcome: Outcome::default(),
        };
        for tick in 0..FAULTY_TICKS + CALM_TICKS {
            this.now += TICK;
            this.network.is_reliable = tick >= FAULTY_TICKS;
            // Only the proxy that a queue is named for can start it, so faults wait for that.
            if tick < FAULTY_TICKS && this.holder.is_some() && this.rng.random_ratio(1, 70) {
                this.inject_fault(defect);
            }
            this.step();
            this.check();
        }
        let (acknowledged, misplaced) = (this.acknowledged.len(), this.network.misplaced);
        Outcome { acknowledged, misplaced, ..this.outcome }
    }

    fn inject_fault(&mut self, defect: Option<Defect>) {
        let (rng, now) = (&mut self.rng, self.now);
        let owner = self.holder.map(|(machine, _)| machine).filter(|_| rng.random_ratio(3, 4));
        let machine = owner.unwrap_or_else(|| rng.random_range(0..PROXIES));
        let until = now + TICK * rng.random_range(1..150);
        let proxy = &mut self.proxies[machine];
        let (machine, directory) = match rng.random_range(0..7) {
            0 | 1 => return proxy.suspend(until),
            2 => return self.network.cut(machine, until),
            3 => return proxy.release(),
            4 => (machine, proxy.directory.clone()),
            5 => (machine, Directory::empty(machine)),
            _ => ((machine + rng.random_range(1..PROXIES)) % PROXIES, proxy.directory.clone()),
        };
        self.proxies[machine] = Proxy::start(machine, directory, defect, now, rng);
        if rng.random_ratio(1, 3) {
            self.proxies[machine].suspend(until);
        }
    }

    fn step(&mut self) {
        self.network.run_broker(self.now);
        for proxy in &mut self.proxies {
            if self.rng.random_ratio(1, 20) {
                proxy.accept(self.rng.random(), self.now);
            }
            proxy.step(&mut self.network, self.now);
            self.acknowledged.extend(proxy.acknowledged.try_iter());
        }
    }

    fn check(&mut self) {
        let holders: Vec<_> = self.proxies.iter().filter(|it| it.has_lease(self.now)).collect();
        self.outcome.overlaps += usize::from(holders.len() > 1);
        self.outcome.ends_with_owner = holders.len() == 1;
        let [holder] = holders[..] else {
            self.checked = 0;
            return;
        };
        let identity = (holder.machine, holder.process.id);
        if let Some(previous) = self.holder.replace(identity).filter(|it| *it != identity) {
            self.outcome.takeovers += usize::from(previous.0 != holder.machine);
            self.checked = 0;
        }
        let unchecked = self.acknowledged[self.checked..].iter();
        self.outcome.missing +=
            unchecked.filter(|it| !holder.directory.messages.contains(it)).count();
        self.checked = self.acknowledged.len();
    }
}

fn detects(defect: Defect, is_violation: impl Fn(&Outcome) -> bool) -> bool {
    (0..MAX_DEFECT_SEEDS).any(|seed| is_violation(&Simulation::run(seed, Some(defect))))
}

#[test]
fn leases_never_overlap_and_every_owner_has_every_acknowledged_message() {
    let (mut takeovers, mut acknowledged, mut misplaced) = (0, 0, 0);
    let seeds = std::env::var("JOURNAL_SEEDS").map_or(SEEDS, |it| it.parse().unwrap());
    let first_seed = test_support::seed::seed();
    for seed in (0..seeds).map(|index| first_seed.wrapping_add(index)) {
        let outcome = Simulation::run(seed, None);
        let Outcome { overlaps, missing, ends_with_owner, .. } = outcome;
        assert_eq!((overlaps, missing, ends_with_owner), (0, 0, true), "seed {seed}: {outcome:?}");
        takeovers += outcome.takeovers as u64;
        acknowledged += outcome.acknowledged as u64;
        misplaced += outcome.misplaced as u64;
    }
    assert!(takeovers >= 2 * seeds, "{takeovers} takeovers");
    assert!(acknowledged >= 20 * seeds, "{acknowledged} acknowledged messages");
    assert!(misplaced >= seeds, "{misplaced} misplaced entries");
}

#[test]
fn a_seed_determines_the_outcome() {
    assert_eq!(Simulation::run(1, None), Simulation::run(1, None));
}

#[test]
fn a_short_takeover_timeout_is_detected() {
    assert!(detects(Defect::ShortTakeoverTimeout, |it| it.overlaps > 0));
}

#[test]
fn a_lease_that_starts_with_the_response_is_detected() {
    assert!(detects(Defect::LeaseFromResponse, |it| it.overlaps > 0));
}

#[test]
fn accepting_misplaced_entries_is_detected() {
    assert!(detects(Defect::AcceptsMisplacedEntries, |it| it.overlaps > 0));
    assert!(detects(Defect::AcceptsMisplacedEntries, |it| it.missing > 0));
}

#[test]
fn resuming_at_once_on_a_cloned_directory_is_detected() {
    assert!(detects(Defect::IgnoresClones, |it| it.overlaps > 0));
}
