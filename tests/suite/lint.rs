//! Checks of the source layout and of the documentation.

mod commands;
mod documents;
mod generated;
mod imports;
mod sources;
