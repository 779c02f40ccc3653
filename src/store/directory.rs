//! The data directory: its layout, its lock and format, and its free space.

pub(super) mod data_dir;
pub(super) mod free_space;
pub(super) mod lock_and_format;
