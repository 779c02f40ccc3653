//! What operators see of the journal: rows, conditions, metrics and unfinished work.

mod conditions;
mod status;
mod unfinished;
