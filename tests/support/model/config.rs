//! The settings that a model has from its start.

/// The default number of queues per topic.
pub const QUEUES: i32 = 2;

/// The broker's release, with its number in headers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Release {
    #[default]
    V4 = 407,
    V5 = 479,
}

#[derive(Clone, Default)]
pub struct Config {
    pub release: Release,
    /// Whether the broker checks requests against the [`accounts`](crate::accounts).
    pub has_acl: bool,
}
