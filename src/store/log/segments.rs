//! The timerlog's segment files and the open segment's index, shared with reader threads.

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
    /// The open segment and its contents. It has no index file yet.
    open: Mutex<(SegmentSeq, Contents)>,
}

impl Segments {
    pub(crate) fn get(&self, seq: SegmentSeq) -> Option<Arc<Segment>> {
        self.files.read().get(&seq).map(Arc::clone)
    }

    pub(crate) fn insert(&self, segment: Arc<Segment>) {
        self.files.write().insert(segment.seq, segment);
    }

    pub(crate) fn move_into(&self, other: &Self) {
        let mine = std::mem::take(&mut *self.files.write());
        other.files.write().extend(mine);
    }

    pub(crate) fn remove(&self, seq: SegmentSeq) -> Option<Arc<Segment>> {
        self.files.write().remove(&seq)
    }

    /// Calls `access` with the open segment's contents. Blocks the writer meanwhile.
    pub(crate) fn with_open<T>(&self, look: impl FnOnce(SegmentSeq, &mut Contents) -> T) -> T {
        let mut open = self.open.lock();
        let (seq, contents) = &mut *open;
        look(*seq, contents)
    }

    /// Takes a snapshot. Only the writer knows when it is consistent: between a batch's write and
    /// its sync, a rescheduled message appears at neither its old nor its new position.
    pub(crate) fn cut(&self) -> Cut {
        self.with_open(|seq, contents| Cut {
            seq,
            end: contents.end,
            holds: contents.holds.len(),
            ended: contents.ended.len(),
        })
    }

    /// Copies the open segment's contents as of `snapshot`, without keys, or returns `None` if it
    /// has been sealed. Works in chunks, because the lock blocks the writer.
    pub(crate) fn copy_open(&self, cut: &Cut) -> Option<Contents> {
        let mut copy = Contents::default();
        copy.holds.reserve(cut.holds);
        copy.ended.reserve(cut.ended);
        while copy.holds.len() < cut.holds || copy.ended.len() < cut.ended {
            // Yield first: being preempted while holding the lock would stall the writer.
            let_others_go_first();
            self.with_open(|seq, contents| {
                (seq == cut.seq).then(|| contents.copy_piece(cut, &mut copy))
            })?;
        }
        copy.end = cut.end;
        Some(copy)
    }

    /// Makes `seq` the open segment and returns the contents of the previous one.
    pub(crate) fn open_next(&self, seq: SegmentSeq, contents: Contents) -> Contents {
        let mut open = self.open.lock();
        std::mem::replace(&mut *open, (seq, contents)).1
    }

    /// Sequence numbers of all segments, oldest first.
    pub(crate) fn numbers(&self) -> Vec<SegmentSeq> {
        self.files.read().keys().copied().collect()
    }

    pub(crate) fn len(&self) -> usize {
        self.files.read().len()
    }
}
