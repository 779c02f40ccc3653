//! Repeats the cancels and reschedules whose records a damaged timerlog has lost. Otherwise their
//! messages would be delivered although they were cancelled, or at their former time.

use std::collections::HashSet;
use std::io;

use super::RecoveredStore;
use crate::clock::EpochMs;
use crate::store::cancel_record::CancelRecord;
use crate::store::directory::data_dir::DataDir;
use crate::store::message::{Due, Place};

/// Removes the messages that have a cancel record from `store`. Returns those that were in memory;
/// the caller must complete them. `at_shutdown` has the cancel records from `shutdown.json`.
pub(in crate::store) fn withdraw(
    store: &mut RecoveredStore,
    at_shutdown: &[CancelRecord],
    dir: &DataDir,
) -> io::Result<Vec<Due>> {
    let place_of = |due: &Due| (due.due_ms, due.lsn);
    let far = &mut store.far;
    let uncopied = far.uncopied.iter().map(|message| &message.due);
    let in_memory: HashSet<Place> = store.dues.iter().chain(uncopied).map(place_of).collect();
    let mut withdrawn = HashSet::new();
    let mut collect = |record: &CancelRecord| {
        withdrawn.extend(in_memory.get(&record.place).copied());
    };
    let all_times = EpochMs::MIN..EpochMs::MAX;
    let all = crate::store::far::CancelBlocks::default();
    far.checkpoint.cancels.scan(dir, at_shutdown, all_times, &all, &mut collect)?;

    let in_log: HashSet<_> = far.tail.cancels.iter().map(|(_, it)| (it.key, it.place)).collect();
    let position = far.checkpoint.position;
    for record in at_shutdown.iter().filter(|it| !in_log.contains(&(it.key, it.place))) {
        far.tail.cancels.push((position, *record));
        let is_in_slot = far.checkpoint.files.iter().any(|file| file.may_contain(record.place));
        if is_in_slot && !in_memory.contains(&record.place) {
            far.completions.push(record.place);
        }
    }

    let is_withdrawn = |due: &Due| withdrawn.contains(&place_of(due));
    let uncopied = far.uncopied.extract_if(.., |message| is_withdrawn(&message.due));
    let mut dues: Vec<_> = uncopied.map(|message| message.due).collect();
    far.completed_uncopied.extend(dues.iter().map(|due| due.lsn));
    dues.extend(store.dues.extract_if(.., |due| is_withdrawn(due)));
    if !dues.is_empty() {
        tracing::warn!(messages = dues.len(), "repeating cancels that the timerlog has lost");
    }
    Ok(dues)
}
