//! What each rule of the gate is for. `docs/design/overload.md` maps the rules to these tests.

use super::model::Host::{Busy, Disk, Pair, Pipeline};
use super::model::{Host, Load, Model, Work};

const QUICK: Host = Pipeline { latency: 2, capacity: 10.0 };
const QUICK_PAIR: Host = Pair { round: 5, capacity: 2.0 };

fn flood(rate: f64) -> Load {
    Load::new("flood", rate)
}

fn quiet(rate: f64) -> Load {
    Load::new("quiet", rate)
}

/// A gate that has seen a light load on one host, which then turns into another.
async fn model(before: Host, host: Host, seed: u64) -> Model {
    let mut model = Model::new(before, seed);
    model.run(500, [quiet(0.1)]).await;
    model.host = host;
    model
}

#[tokio::test(start_paused = true)]
async fn a_flood_gets_the_capacity_of_any_machine_and_spares_other_topics() {
    // A hard disk, a slow volume, a pair on cloud volumes, and a local disk.
    for (latency, capacity, bound) in
        [(30, 0.2, 400), (100, 2.0, 400), (20, 3.0, 150), (1, 10.0, 80)]
    {
        let mut model = Model::new(Pipeline { latency, capacity }, 0);
        let loads = [flood(4.0 * capacity), quiet(capacity / 10.0)];
        let [_, onset] = model.run(3_000, loads).await;
        let [excess, other] = model.run(2_000, loads).await;
        let share = (excess.finished_cost + other.finished_cost) as f64 / (2_000.0 * capacity);
        assert!(share >= 0.9, "{latency}: {share}");
        let slowest = excess.longest_work.max(other.latency(100));
        assert!(slowest <= bound, "{latency}: {slowest}");
        assert_eq!([onset.rejected, other.rejected, excess.rejected_after_waiting], [0; 3]);
        assert!(model.gate.condition().unwrap().detail.contains("topics flood-0 ("));

        model.run(2_000, [flood(capacity / 2.0)]).await;
        let [calm] = model.run(500, [flood(capacity / 2.0)]).await;
        assert!(calm.latency(100) <= latency + 5, "{latency}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_over_many_topics_on_a_busy_host_spares_a_quiet_one() {
    for seed in 0..2 {
        let mut model = model(QUICK_PAIR, Busy { capacity: 2.0 }, seed).await;
        let loads = [Load { topics: 1_000, ..flood(12.0) }, quiet(0.002)];
        let [excess, other] = model.run(6_000, loads).await;
        assert_eq!(other.rejected, 0, "{seed}");
        assert!(excess.rejected > 0 && other.finished_cost >= 10, "{seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_heavy_flood_has_a_short_queue() {
    for (topics, bound) in [(1, 100), (200, 200)] {
        let mut model = Model::new(Pipeline { latency: 2, capacity: 4.0 }, 0);
        let loads = [Load { topics, ..flood(16.0) }, quiet(0.02)];
        model.run(3_000, loads).await;
        let [excess, other] = model.run(1_000, loads).await;
        assert_eq!([excess.rejected_after_waiting, other.rejected], [0; 2], "{topics}");
        assert!(excess.finished_cost > 3_800, "{topics}: {}", excess.finished_cost);
        assert!(excess.latency(50) < bound, "{topics}: {}", excess.latency(50));
    }
}

#[tokio::test(start_paused = true)]
async fn a_flood_is_rejected_before_its_first_requests_have_expired() {
    let mut model = model(QUICK, Pipeline { latency: 2, capacity: 2.0 }, 0).await;
    let [onset] = model.run(600, [flood(8.0)]).await;
    assert!(onset.rejected > 1_000, "{}", onset.rejected);
}

#[tokio::test(start_paused = true)]
async fn a_quiet_topic_is_not_judged_by_the_little_that_it_has_sent() {
    let mut model = Model::new(Pipeline { latency: 2, capacity: 2.0 }, 0);
    let excess = Load { topics: 100, ..flood(8.0) };
    let batches = |rate| Load { cost: 20, ..quiet(rate) };
    model.run(2_000, [excess]).await;
    model.run(1, [excess, batches(1.0)]).await;
    model.run(800, [excess]).await;
    let [_, burst] = model.run(1, [excess, batches(3.0)]).await;
    assert_eq!(burst.rejected, 0);
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_batches_is_rejected_without_waiting() {
    let mut model = Model::new(Pipeline { latency: 2, capacity: 2.0 }, 0);
    let batches = Load { cost: 20, ..flood(0.4) };
    model.run(3_000, [batches]).await;
    let [excess] = model.run(2_000, [batches]).await;
    assert!(excess.rejected > 0);
    assert_eq!(excess.rejected_after_waiting, 0);
}

#[tokio::test(start_paused = true)]
async fn a_few_rejections_do_not_turn_a_pause_into_more() {
    let mut model = Model::new(QUICK, 0);
    model.run(1_000, [flood(5.0)]).await;
    model.gate.reject_at_once(b"flood-0", "10.0.0.1");
    model.pause(200);
    let [paused] = model.run(600, [flood(5.0)]).await;
    assert_eq!(paused.rejected, 0);
}

#[tokio::test(start_paused = true)]
async fn a_deep_pipeline_is_served_on_a_slow_disk() {
    for latency in [1, 15, 50] {
        let mut model = Model::new(Pipeline { latency, capacity: 20.0 }, 0);
        let [bulk] = model.run(2_000, [Load { max_in_flight: 4_096, ..flood(4_096.0) }]).await;
        assert_eq!(bulk.rejected, 0, "{latency}");
        assert!(bulk.finished_cost > 24_000, "{latency}: {}", bulk.finished_cost);
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_disk_keeps_its_capacity_under_a_long_load() {
    let mut model = Model::new(Pipeline { latency: 100, capacity: 2.0 }, 0);
    let [orders] = model.run(36_000, [flood(1.5)]).await;
    assert_eq!((orders.rejected, orders.latency(100)), (0, 100));
}

#[tokio::test(start_paused = true)]
async fn the_target_falls_when_a_busy_proxy_becomes_quicker() {
    let mut model = Model::new(Pipeline { latency: 150, capacity: 5.0 }, 0);
    model.run(500, [flood(1.5)]).await;
    model.host = Pipeline { latency: 30, capacity: 5.0 };
    model.run(1_000, [flood(1.5)]).await;
    let [excess] = model.run(2_000, [flood(20.0)]).await;
    assert!(excess.longest_work < 150, "{}", excess.longest_work);
}

#[tokio::test(start_paused = true)]
async fn the_target_stays_below_the_timeouts() {
    let mut model = Model::new(Pipeline { latency: 600, capacity: 1.0 }, 0);
    model.run(8_000, [flood(2.0)]).await;
    let [excess] = model.run(2_000, [flood(2.0)]).await;
    assert!(excess.longest_work < 900, "{}", excess.longest_work);
}

#[tokio::test(start_paused = true)]
async fn a_limit_for_cheap_requests_does_not_admit_a_flood_of_costly_ones() {
    let mut model = Model::new(Pipeline { latency: 50, capacity: 20.0 }, 0);
    model.run(700, [flood(25.0)]).await;
    model.run(3_000, [quiet(0.01)]).await;
    model.host = Pipeline { latency: 2, capacity: 0.5 };
    let [excess] = model.run(4_000, [flood(4.0)]).await;
    assert!(excess.longest_work < 900, "{}", excess.longest_work);
}

#[tokio::test(start_paused = true)]
async fn slow_syncs_within_the_capacity_reject_nothing() {
    let lookups = |rate| Load { work: Work::Fixed(1), ..Load::new("lookups", rate) };
    for (sync, lookup_rate) in [(20, 0.0), (50, 0.0), (100, 0.0), (150, 0.1), (400, 0.0)] {
        let mut model = Model::new(QUICK, 0);
        model.run(500, [flood(2.0)]).await;
        model.host = Disk { sync, capacity: 1_000.0 };
        let [orders, _] = model.run(5_000, [flood(2.0), lookups(lookup_rate)]).await;
        assert_eq!(orders.rejected, 0, "{sync}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_pause_within_the_capacity_rejects_nothing() {
    let mut model = Model::new(Pipeline { latency: 5, capacity: 10.0 }, 0);
    model.run(1_500, [flood(4.0)]).await;
    model.pause(1_500);
    let [paused] = model.run(3_400, [flood(4.0)]).await;
    let [after] = model.run(100, [flood(4.0)]).await;
    assert_eq!((paused.rejected, after.latency(100)), (0, 5));
}

#[tokio::test(start_paused = true)]
async fn a_busy_host_within_its_capacity_rejects_nothing() {
    let mut model = model(QUICK_PAIR, Busy { capacity: 2.0 }, 0).await;
    let [orders] = model.run(11_000, [flood(0.6)]).await;
    assert_eq!(orders.rejected, 0);
}

#[tokio::test(start_paused = true)]
async fn requests_that_are_stuck_do_not_hold_up_the_others() {
    // Half of a topic's requests are for a broker that is slow, or frozen until they time out.
    for timeout in [300, 1_000, 2_500] {
        let stuck = Load { name: "stuck", work: Work::Fixed(timeout), ..flood(1.0) };
        let [stuck, healthy] = Model::new(QUICK, 0).run(6_000, [stuck, flood(1.0)]).await;
        assert_eq!([stuck.rejected, healthy.rejected], [0; 2], "{timeout}");
        assert!(healthy.latency(100) <= 100, "{timeout}: {}", healthy.latency(100));
    }
}

#[tokio::test(start_paused = true)]
async fn timeouts_do_not_hide_a_stall() {
    let mut model = model(QUICK, QUICK, 0).await;
    let [stuck] = model.run(6_000, [Load { work: Work::Fixed(2_000), ..flood(4.0) }]).await;
    assert!(stuck.rejected > 0);
    assert_eq!(stuck.rejected_as_stalled, stuck.rejected);
}

#[tokio::test(start_paused = true)]
async fn quick_requests_do_not_hide_a_flood() {
    for (work, rate) in [(Work::Nothing, 4.0), (Work::Fixed(1), 0.25)] {
        let mut model = Model::new(Pipeline { latency: 30, capacity: 0.5 }, 0);
        let quick = Load { work, ..Load::new("quick", rate) };
        let [excess, _] = model.run(5_000, [flood(2.0), quick]).await;
        assert!(excess.longest_work < 900, "{rate}: {}", excess.longest_work);
    }
}

#[tokio::test(start_paused = true)]
async fn writes_that_grow_with_the_load_stay_within_the_timeouts() {
    for (sync, capacity, cost) in [(0, 0.25, 1), (10, 2.0, 1), (2, 20.0, 500)] {
        let mut model = model(QUICK, Disk { sync, capacity }, 0).await;
        let load = Load { cost, ..flood(4.0 * capacity / cost as f64) };
        let [onset] = model.run(6_000, [load]).await;
        let [later] = model.run(4_000, [load]).await;
        let longest = [onset.longest_work, later.longest_work];
        assert!(longest[0] < 2_500 && longest[1] < 900, "{capacity}: {longest:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn rounds_that_grow_with_a_flood_are_not_taken_for_pauses() {
    for (round, capacity, multiple) in [(5, 4.0, 4.0), (10, 1.0, 2.0), (10, 1.0, 4.0)] {
        let mut model = model(Pair { round, capacity }, Pair { round, capacity }, 0).await;
        let [excess, other] = model.run(6_000, [flood(multiple * capacity), quiet(0.1)]).await;
        let case = format!("{round}, {capacity}, {multiple}");
        assert_eq!(other.rejected, 0, "{case}");
        let [median, slowest] = [50, 100].map(|percentile| other.latency(percentile));
        assert!(median < 200 && slowest < 500, "{case}: {median}, {slowest}");
        let share = (excess.finished_cost + other.finished_cost) as f64 / (6_000.0 * capacity);
        assert!(share > 0.6, "{case}: {share}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_host_that_becomes_busy_in_a_flood_still_serves_other_topics() {
    for seed in 0..4 {
        let mut model = model(QUICK_PAIR, Busy { capacity: 2.0 }, seed).await;
        let [_, other] = model.run(9_000, [flood(4.0), quiet(0.1)]).await;
        assert_eq!(other.rejected, 0, "{seed}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_limit_rises_again_on_a_host_that_stays_busy() {
    let mut model = model(QUICK_PAIR, Pair { round: 60, capacity: 2.0 }, 0).await;
    let [excess] = model.run(15_000, [flood(4.0)]).await;
    assert!(excess.finished_cost > 11_000, "{}", excess.finished_cost);
}
