//! The example in CONTRIBUTING.md.

use super::Test;
use crate::journal::producer::By;
use crate::journal::{A, B};

#[test]
fn a_standby_takes_over_only_the_messages_that_are_not_cancelled() {
    let mut test = Test::pair();
    let [cancelled, kept] = [test.hold(), test.hold()];
    assert_eq!(test.producer.cancel(B, By::Id, cancelled), "never");

    test.group.stop(A);
    test.group.await_owner(B, A);

    assert_eq!(test.pending(B), 1);
    test.deliver(B, kept);
    assert_eq!(test.deliveries(cancelled), 0);
}
