//! Tests of batching in a lane.

use super::*;

/// A lane that batches once it is one second late, with messages due at 10 ms.
fn burst_of(count: u64) -> Lane {
    let mut lane = Lane::new(&LaneConfig { batches_after: Some(S), ..LaneConfig::new(S) }, false);
    (0..count).for_each(|lsn| lane.push(due(10, lsn)));
    lane
}

#[test]
fn a_late_lane_sends_one_batch_at_a_time_and_then_singles_again() {
    let mut lane = burst_of(100);
    assert!(lane.start_batch(usize::MAX, S, 1_009).is_empty());
    lane.push(due(1_011, 100));
    lane.push(due(1_012, 101));
    assert!(lane.start(S, 1_011).is_none());
    let batch = lane.start_batch(usize::MAX, S, 1_011);
    assert_eq!(lsns(&batch), (0..64).collect::<Vec<_>>());
    assert!(lane.start_batch(usize::MAX, S, 1_011).is_empty() && lane.start(S, 1_011).is_none());
    assert_eq!(lane.wake(S, 1_011), None, "the lane waits for a response");
    batch.into_iter().for_each(|attempt| lane.stored(attempt, &lane_config()));
    assert_eq!(lane.wake(S, 1_011), Some(S));
    // A batch never includes a message that is not due.
    let batch = lane.start_batch(usize::MAX, S, 1_011);
    assert_eq!(lsns(&batch), (64..=100).collect::<Vec<_>>());
    batch.into_iter().for_each(|attempt| lane.stored(attempt, &lane_config()));
    assert!(lane.start_batch(usize::MAX, S, 1_012).is_empty());
    assert_eq!(lane.start(S, 1_012).unwrap().due.lsn, Lsn(101));
}

#[test]
fn batches_are_capped_at_1_mib_and_shrink_when_busy() {
    let mut lane = burst_of(0);
    for (lsn, len) in [(0, 9 << 20), (1, 1 << 19), (2, 1 << 19), (3, 1)] {
        lane.push(Due { len, ..due(10, lsn) });
    }
    for expected in [vec![0], vec![1, 2], vec![3]] {
        let batch = lane.start_batch(usize::MAX, S, 9_000);
        assert_eq!(lsns(&batch), expected);
        batch.into_iter().for_each(|attempt| lane.stored(attempt, &lane_config()));
    }
    let mut lane = burst_of(1_000);
    let mut now = S;
    for size in [64, 33, 17] {
        let batch = lane.start_batch(usize::MAX, now, 9_000);
        assert_eq!(batch.len(), size);
        batch.into_iter().for_each(|attempt| lane.failed(attempt, true, now, &lane_config(), 1.0));
        assert!(lane.start_batch(usize::MAX, now, 9_000).is_empty());
        now += 10 * MS;
        // One unbatched trial message goes first.
        assert!(lane.start_batch(usize::MAX, now, 9_000).is_empty());
        let first = lane.start(now, 9_000).unwrap();
        assert!(lane.start(now, 9_000).is_none());
        lane.stored(first, &lane_config());
    }
}

#[test]
fn rejected_batch_retries_singly_alongside_next_batch() {
    let mut lane = burst_of(128);
    for attempt in lane.start_batch(usize::MAX, S, 9_000) {
        lane.apart(attempt, S);
    }
    let singles = start_all(&mut lane, S);
    assert_eq!(lsns(&singles), (0..16).collect::<Vec<_>>());
    let next = lane.start_batch(usize::MAX, S, 9_000);
    assert_eq!(lsns(&next), (64..112).collect::<Vec<_>>());
}

#[test]
fn batch_rejection_does_not_count_toward_parking() {
    let config = LaneConfig { park_after: MS, ..lane_config() };
    let mut lane = burst_of(1);
    let batched = lane.start_batch(usize::MAX, S, 9_000).remove(0);
    lane.apart(batched, S);
    let single = lane.start(9 * S, 9_000).unwrap();
    assert!(!single.together);
    assert!(!lane.refused(single, Parked::Refused(13), 9 * S, &config));
    let again = lane.start(10 * S, 9_000).unwrap();
    assert!(lane.refused(again, Parked::Refused(13), 10 * S, &config));
}

#[test]
fn batch_without_response_suspends_batching() {
    let mut lane = burst_of(1_000);
    for attempt in lane.start_batch(usize::MAX, S, 9_000) {
        lane.go_singly(S);
        lane.failed(attempt, false, S, &lane_config(), 1.0);
    }
    let first = lane.start(S + 10 * MS, 9_000).unwrap();
    lane.stored(first, &lane_config());
    assert!(lane.start_batch(usize::MAX, 11 * S - MS, 9_000).is_empty());
    // Order is still preserved.
    let singles = start_all(&mut lane, 11 * S - MS);
    assert_eq!(lsns(&singles), [1]);
    singles.into_iter().for_each(|attempt| lane.stored(attempt, &lane_config()));
    assert!(lane.start_batch(usize::MAX, 11 * S, 9_000).len() >= 64);
}

#[test]
fn ordered_lanes_send_no_batches() {
    let mut lane = Lane::new(&LaneConfig::new(S), true);
    lane.push(due(10, 1));
    assert!(lane.start_batch(usize::MAX, S, 9_000).is_empty());
    assert!(lane.start(S, 9_000).is_some());
}
