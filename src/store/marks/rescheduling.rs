//! The mark that says who has last rescheduled a message. Journal tombstones have the same text.
//!
//! ```text
//! {epoch ms, hexadecimal},{actor}
//! ```

use super::Mark;
use crate::clock::EpochMs;
use crate::domain::actor::Actor;
use crate::store::message::Hold;

/// When a message was last rescheduled, and by whom.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rescheduling {
    pub(crate) at_ms: EpochMs,
    pub(crate) actor: Actor,
}

impl Rescheduling {
    /// `None` if the actor is unknown.
    pub(crate) fn new(at_ms: EpochMs, actor: Actor) -> Option<Self> {
        if actor.is_known() { Some(Self { at_ms, actor }) } else { None }
    }

    pub(crate) fn encode(&self) -> String {
        format!("{:x},{}", self.at_ms, self.actor.as_str())
    }

    pub(crate) fn decode(text: &[u8]) -> Option<Self> {
        let (time, actor) = std::str::from_utf8(text).ok()?.split_once(',')?;
        let at_ms = u64::from_str_radix(time, 16).ok()?.cast_signed();
        Self::new(at_ms, Actor::parse(actor.as_bytes()))
    }
}

impl Hold {
    /// `None` if the mark is missing or damaged.
    pub(crate) fn rescheduling(&self) -> Option<Rescheduling> {
        Mark::of_kind(b'e', &self.keys).find_map(|mark| match mark {
            Mark::Rescheduled(text) => Rescheduling::decode(text.as_bytes()),
            _ => None,
        })
    }

    pub(in crate::store) fn set_rescheduling(&mut self, rescheduling: Option<Rescheduling>) {
        self.remove_marks(|mark| matches!(mark, Mark::Rescheduled(_)));
        if let Some(rescheduling) = rescheduling {
            self.add_mark(&Mark::Rescheduled(&rescheduling.encode()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::domain::actor::Means;
    use crate::store::keys::hash::split_keys;
    use crate::store::tests::hold;

    #[test]
    fn only_the_last_reschedule_is_kept_and_it_is_not_indexed() {
        let mut hold = Hold { keys: "k".into(), ..hold(0x30, b"") };
        let last = Rescheduling::new(0x20, Actor::caller(Means::Cli, None, "10.0.0.7", "a b"));
        hold.set_rescheduling(Rescheduling::new(0x10, Actor::only_means(Means::Import)));
        hold.set_rescheduling(last.clone());
        assert_eq!(&hold.keys[..], b"k \x01e=20,cli,,10.0.0.7,,a+b");
        assert_eq!(hold.rescheduling(), last);
        assert_eq!(split_keys(&hold.keys).count(), 1);

        hold.set_rescheduling(Rescheduling::new(0x30, Actor::default()));
        assert_eq!(&hold.keys[..], b"k");
    }
}
