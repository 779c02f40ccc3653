//! Finds the latest due time in the sealed slot files. Their messages can enter the wheel without a
//! disk write.

use super::Far;
use crate::clock::EpochMs;

impl Far {
    /// The latest due time in a sealed file. A slot's end stands in for an unreadable index.
    pub(in crate::store) fn latest_sealed_due_ms(&mut self) -> Option<EpochMs> {
        let set_aside = self.catalog.checkpoint.set_aside.iter().filter(|it| it.sealed);
        let mut latest_ms = set_aside.map(|it| it.slot.end_ms()).max();
        let sealed = self.catalog.files().filter(|it| it.sealed && it.messages > 0);
        let mut ends: Vec<_> = sealed.map(|it| (it.slot.end_ms(), it.number)).collect();
        ends.sort_unstable();
        while let Some((end_ms, number)) =
            ends.pop().filter(|(end_ms, _)| Some(*end_ms) > latest_ms)
        {
            latest_ms = latest_ms.max(self.last_due_ms(number).or(Some(end_ms)));
        }
        latest_ms
    }

    fn last_due_ms(&mut self, number: u32) -> Option<EpochMs> {
        let index = &self.catalog.sealed_file(number)?.index;
        let entries = index.chunk(index.chunks().checked_sub(1)?).ok()??;
        entries.last().map(|it| it.due_ms)
    }
}
