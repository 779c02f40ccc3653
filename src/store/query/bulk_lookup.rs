//! Looks up thousands of ids and keys in a single pass over each index.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use bytes::Bytes;

use super::{Finder, Found, LookupError, Wanted, add};
use crate::store::log::key_hash::{unique_hash, word_hash, words};
use crate::store::message::{Held, TimerId};

/// The requested ids and keys, each with its position in the request.
#[derive(Debug)]
pub(super) struct Many {
    /// Needed to match message keys. Without a topic, only unique keys match.
    topic: Option<Bytes>,
    keys: HashMap<Bytes, usize>,
    pub(super) ids: HashMap<TimerId, usize>,
}

impl Many {
    /// Returns the hashes to search the indexes for.
    pub(super) fn names(&self) -> impl Iterator<Item = u64> {
        let topic = self.topic.iter();
        let words = topic.flat_map(|topic| self.keys.keys().map(|key| word_hash(topic, key)));
        // No property can contain this byte, so it denotes an internal mark, not a unique key.
        let own = self.keys.keys().filter(|key| !key.starts_with(b"\x01"));
        let unique = own.map(|key| unique_hash(key));
        unique.chain(words).chain(self.ids.keys().map(|id| id.0))
    }

    /// Returns the request positions of the ids and keys that match `held`.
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
    /// The bulk form of [`Finder::find`] and [`Finder::find_key`]. Returns each message with the
    /// positions of the `names` that it matches. `ids` contains the names that parse as ids. Fails
    /// if more than `limit` messages match, including completed ones.
    pub(in crate::store) async fn find_all(
        &self,
        topic: Option<&[u8]>,
        names: &[&[u8]],
        ids: &[Option<TimerId>],
        most: usize,
    ) -> Result<Vec<(BTreeSet<usize>, Found)>, LookupError> {
        // Fails until recovery has published the first checkpoint.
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
        // Messages removed from the timerlog during the search are in slot files.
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
