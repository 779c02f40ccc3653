//! The segment files of the log, and what the one that grows holds: for all threads that read.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};

use super::segment::{Segment, SegmentSeq};
use super::segment_index::{Contents, Cut};
use crate::util::background::let_others_go_first;

/// The segment files by number, for readers.
#[derive(Debug, Default)]
pub(crate) struct Segments {
    files: RwLock<BTreeMap<SegmentSeq, Arc<Segment>>>,
    /// The one that grows, and what it holds: it has no index yet.
    open: Mutex<(SegmentSeq, Contents)>,
}

impl Segments {
    pub(crate) fn get(&self, seq: SegmentSeq) -> Option<Arc<Segment>> {
        self.files.read().get(&seq).map(Arc::clone)
    }

    pub(crate) fn insert(&self, segment: Arc<Segment>) {
        self.files.write().insert(segment.seq, segment);
    }

    /// Hands over all of them.
    pub(crate) fn move_into(&self, other: &Self) {
        let mine = std::mem::take(&mut *self.files.write());
        other.files.write().extend(mine);
    }

    pub(crate) fn remove(&self, seq: SegmentSeq) -> Option<Arc<Segment>> {
        self.files.write().remove(&seq)
    }

    /// What the segment that grows holds. The writer waits for whoever looks at it.
    pub(crate) fn with_open<T>(&self, look: impl FnOnce(SegmentSeq, &mut Contents) -> T) -> T {
        let mut open = self.open.lock();
        let (seq, contents) = &mut *open;
        look(*seq, contents)
    }

    /// What the log has now. Only the writer knows when that is whole: between the write of a batch and
    /// its sync a message that has another time is at neither.
    pub(crate) fn cut(&self) -> Cut {
        self.with_open(|seq, contents| Cut {
            seq,
            end: contents.end,
            holds: contents.holds.len(),
            ended: contents.ended.len(),
        })
    }

    /// What the open segment held at a moment, without keys; `None` if it has been sealed since. Copied
    /// in pieces, since the writer waits for each.
    pub(crate) fn copy_open(&self, cut: &Cut) -> Option<Contents> {
        let mut copy = Contents::default();
        copy.holds.reserve(cut.holds);
        copy.ended.reserve(cut.ended);
        while copy.holds.len() < cut.holds || copy.ended.len() < cut.ended {
            // Whose time is over while it has the lock keeps the writer waiting for its next turn.
            let_others_go_first();
            self.with_open(|seq, contents| {
                (seq == cut.seq).then(|| contents.copy_piece(cut, &mut copy))
            })?;
        }
        copy.end = cut.end;
        Some(copy)
    }

    /// Another one grows from now on; returns what the one before it holds.
    pub(crate) fn open_next(&self, seq: SegmentSeq, contents: Contents) -> Contents {
        let mut open = self.open.lock();
        std::mem::replace(&mut *open, (seq, contents)).1
    }

    /// Oldest first.
    pub(crate) fn numbers(&self) -> Vec<SegmentSeq> {
        self.files.read().keys().copied().collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.files.read().len()
    }
}
