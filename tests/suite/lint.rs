//! Checks of the source layout and of the documentation.

mod documents;
mod imports;
mod sources;
