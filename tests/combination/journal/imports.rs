//! Imports after a recovery from the journal.

use super::producer::By;
use super::{A, SHORT_LEASE, TOPIC, Timeouts, group_on_model};
use crate::backend::Backend;
use crate::child_guard::poll_until;
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Kind, Setup};

const CANCELLED: usize = 20;
const DELIVERED: usize = 20;

#[test]
fn import_restores_nothing_that_completed_before_the_disk_was_lost() {
    let (broker, mut group) = group_on_model(Setup::default(), Timeouts::Long, SHORT_LEASE);
    group.start(A);
    let endpoint = group.members[A].endpoint.clone();
    let mut producer = group.producer();
    for _ in 0..=CANCELLED + DELIVERED {
        producer.send(A, Kind::Single, HOUR);
    }
    let export = endpoint.export(TOPIC);
    assert_eq!(export.len(), CANCELLED + DELIVERED + 1);
    for index in 0..DELIVERED {
        assert_eq!(producer.reschedule(A, index, 1), "moved");
    }
    let are_delivered = || (endpoint.export(TOPIC).len() == CANCELLED + 1).then_some(());
    poll_until(TIMEOUT, || "the deliveries".into(), are_delivered);
    // A cancel is confirmed once it is in the journal, behind the completions.
    for index in DELIVERED..DELIVERED + CANCELLED {
        assert_eq!(producer.cancel(A, By::Id, index), "never");
    }

    group.lose(A);
    group.start(A);
    assert_eq!(endpoint.import(&export), vec!["known"; export.len()]);

    let report = group.audit(producer, || broker.read_topic(TOPIC));
    assert!(report.violations.is_empty(), "{:#?}", report.violations);
    assert_eq!(broker.read_topic(TOPIC).len(), DELIVERED + 1);
}
