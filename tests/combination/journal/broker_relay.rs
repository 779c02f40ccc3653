//! Puts a relay between one proxy of a group and its broker.

use test_support::fault::{Direction, FaultRelay, Filter};

use super::{Group, Side};
use crate::backend::Backend;
use crate::model::Model;

impl Group {
    /// Call it before the proxy starts. Also returns the relay to the name server, which lists the
    /// first relay's address as the broker's.
    pub(super) fn relay_broker(&mut self, side: Side, broker: &Model) -> (FaultRelay, FaultRelay) {
        let relay = FaultRelay::spawn(broker.address());
        let namesrv = FaultRelay::spawn(broker.namesrv());
        let (old, new) = (broker.address().to_string(), relay.address());
        assert_eq!(old.len(), new.len());
        namesrv.set_filter(move |direction| match direction {
            Direction::Requests => Box::new(|_| {}),
            Direction::Responses => replacing(old.clone(), new.clone()),
        });
        self.members[side].settings.upstream = namesrv.address();
        (relay, namesrv)
    }
}

/// Both texts must have the same length.
fn replacing(old: String, new: String) -> Filter {
    Box::new(move |chunk| {
        let positions: Vec<_> = memchr::memmem::find_iter(chunk, &old).collect();
        for at in positions {
            chunk[at..][..new.len()].copy_from_slice(new.as_bytes());
        }
    })
}
