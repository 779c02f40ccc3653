//! The kinds of imported message.

/// What the stamp of an imported message means.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ImportKind {
    /// The message of an evacuation. It is pending, and a `keep` may have returned it, so only a
    /// later message that is durably pending replaces it.
    Handoff,
    /// A line of an export or a backup, which has the stamp of its send.
    Line,
    /// A row of another system's dump, whose stamp is the time of the dump. That system does not
    /// know what has become of the name since.
    Row,
}
