//! A queue's messages are stored in order, even if the broker handles requests concurrently.

use super::*;

fn lane_of(dues: &[(EpochMs, u64)]) -> Lane {
    let mut lane = Lane::new(&LaneConfig::new(900 * S), false);
    dues.iter().for_each(|(due_ms, lsn)| lane.push(due(*due_ms, *lsn)));
    lane
}

/// Starts all attempts allowed at this wall-clock time, batched or not.
fn next(lane: &mut Lane, wall: EpochMs) -> Vec<Attempt> {
    let mut attempts: Vec<_> = std::iter::from_fn(|| lane.start(S, wall)).collect();
    attempts.append(&mut lane.start_batch(usize::MAX, S, wall));
    attempts
}

#[test]
fn messages_due_during_a_wave_form_the_next_round() {
    let mut lane = lane_of(&[(10, 1)]);
    let first = next(&mut lane, 10);
    assert_eq!(lsns(&first), [1]);
    for (due_ms, lsn) in [(11, 3), (11, 2), (12, 4), (14, 5)] {
        lane.push(due(due_ms, lsn));
    }
    assert!(next(&mut lane, 13).is_empty());
    assert_eq!(lane.wake(S, 13), None, "the lane waits for a response");
    first.into_iter().for_each(|attempt| lane.stored(attempt, &lane_config()));
    assert_eq!(lane.wake(S, 13), Some(S));
    assert_eq!(lsns(&next(&mut lane, 13)), [2, 3, 4]);
}

#[test]
fn rejected_message_is_skipped_but_failed_one_is_not() {
    let mut lane = lane_of(&[(10, 1), (10, 2), (10, 3)]);
    let mut wave = next(&mut lane, 10);
    // The broker rejects the first message and then fails. The second was sent, the third was not.
    assert!(!lane.refused(wave.remove(0), Parked::Refused(17), S, &lane_config()));
    lane.failed(wave.remove(0), false, S, &lane_config(), 1.0);
    lane.push(due(10, 4));
    assert!(next(&mut lane, 10).is_empty());
    lane.untried(wave.remove(0), S);
    lane.hurry(S);
    // One trial message goes first.
    let trial = next(&mut lane, 10);
    assert_eq!(lsns(&trial), [2]);
    trial.into_iter().for_each(|attempt| lane.stored(attempt, &lane_config()));
    assert_eq!(lsns(&next(&mut lane, 10)), [3, 4]);
}

#[test]
fn late_lane_pipelines_when_it_cannot_batch() {
    let unbatched = LaneConfig { batches_after: None, ..LaneConfig::new(900 * S) };
    for (config, batchable) in [(unbatched, true), (LaneConfig::new(900 * S), false)] {
        let mut lane = Lane::new(&config, false);
        (0..100).for_each(|lsn| lane.push(due(10, lsn)));
        lane.set_batchable(batchable);
        let first = next(&mut lane, 1_009);
        assert_eq!(lsns(&first), [0]);
        assert_eq!(lane.wake(S, 1_009), Some(S + MS), "wakes when the lane becomes late");
        assert_eq!(lsns(&next(&mut lane, 1_010)), (1..64).collect::<Vec<_>>());
        // Once batching is possible again, the in-flight messages must finish first.
        first.into_iter().for_each(|attempt| lane.stored(attempt, &config));
        lane.set_batchable(true);
        assert_eq!(next(&mut lane, 1_010).is_empty(), config.batches_after.is_some());
    }
}
