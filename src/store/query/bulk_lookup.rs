//! Finds messages by thousands of names at once: each place is looked into once for all of them.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;

use super::{Finder, Found, LookupError, Wanted, add};
use crate::store::log::key_hash::{unique_hash, word_hash, words};
use crate::store::message::{Held, TimerId};

/// Names, each with its position among those asked for.
#[derive(Debug)]
pub(super) struct Many {
    /// For words of the keys; without one, keys are unique ones only.
    topic: Option<Bytes>,
    keys: HashMap<Bytes, usize>,
    pub(super) ids: HashMap<TimerId, usize>,
}

impl Many {
    /// What an index has them under.
    pub(super) fn names(&self) -> impl Iterator<Item = u64> {
        let topic = self.topic.iter();
        let words = topic.flat_map(|topic| self.keys.keys().map(|key| word_hash(topic, key)));
        // No property has this byte in it: such a word was put among the keys.
        let own = self.keys.keys().filter(|key| !key.starts_with(b"\x01"));
        let unique = own.map(|key| unique_hash(key));
        unique.chain(words).chain(self.ids.keys().map(|id| id.0))
    }

    /// Which of the names a message has, by those that [`Many::names`] looks for.
    pub(super) fn positions(&self, held: &Held) -> BTreeSet<usize> {
        let hold = &held.hold;
        let (unique, words) = match &self.topic {
            Some(topic) if *topic != hold.lane.topic => (None, None),
            Some(_) => (Some(&hold.unique_key[..]), Some(words(&hold.keys))),
            None => (Some(&hold.unique_key[..]), None),
        };
        let keys = unique.into_iter().chain(words.into_iter().flatten());
        let by_key = keys.filter_map(|key| self.keys.get(key));
        let ids = [held.id].into_iter().chain(hold.original_id());
        ids.filter_map(|id| self.ids.get(&id)).chain(by_key).copied().collect()
    }
}

impl Finder {
    /// As [`Finder::find`] and [`Finder::find_key`] for many names at once: each message with the positions of
    /// its names. `ids` has those that may be ids. All of them, or none if more than `most` have had these names.
    pub(in crate::store) async fn find_all(
        &self,
        topic: Option<&[u8]>,
        names: &[&[u8]],
        ids: &[Option<TimerId>],
        most: usize,
    ) -> Result<Vec<(BTreeSet<usize>, Found)>, LookupError> {
        // Until there is one the log is being read.
        self.keys.latest()?;
        let keys = names.iter().enumerate().map(|(at, name)| (Bytes::copy_from_slice(name), at));
        let ids = ids.iter().enumerate().filter_map(|(at, id)| Some(((*id)?, at)));
        let topic = topic.map(Bytes::copy_from_slice);
        let many = Arc::new(Many { topic, keys: keys.collect(), ids: ids.collect() });
        let wanted = Wanted::Many(Arc::clone(&many));
        let (in_log, by_id) = (wanted.clone(), Arc::clone(&many));
        let mut found = self
            .blocking(move |finder| {
                let mut found = finder.in_log(&in_log, most + 1)?;
                for id in by_id.ids.keys() {
                    let one = finder.by_id(*id)?;
                    one.into_iter().for_each(|(lsn, held)| add(&mut found, Found::new(held, lsn)));
                }
                Ok(found)
            })
            .await?;
        // What has left the log since it was looked through is in the files.
        self.keys.caught_up().await?;
        let in_files = self.blocking(move |finder| {
            let names = wanted.names(std::iter::empty());
            let places = finder.keys.places_of_all(&names, &wanted.ids(), most + 1)?;
            if places.len() > most {
                return Ok(None);
            }
            let take = |held: Held, lsn| wanted.is(&held).then(|| Found::new(held, lsn));
            finder.read_places(places, take).map(Some)
        });
        let in_files = in_files.await?.ok_or(LookupError::TooMany)?;
        in_files.into_values().flatten().for_each(|one| add(&mut found, one));
        if found.len() > most {
            return Err(LookupError::TooMany);
        }
        let named = found.into_values().map(|one| (many.positions(&one.held), one));
        Ok(named.collect())
    }
}
