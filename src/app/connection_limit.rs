//! Derives the limit on client connections from the open file limit.

/// Maximum concurrent client connections, if the open file limit allows that many.
const MAX_CONNECTIONS: u64 = 10_000;
/// A connection limit below this is logged as a warning: a busy producer group may reach it.
const LOW_CONNECTION_LIMIT: u64 = 1_000;
/// File descriptors reserved for everything except client connections.
const RESERVED_FILES: u64 = 512;

/// Returns how many client connections the open file limit allows; each also needs an upstream
/// connection. First raises the soft limit, which is often only 1,024, to the hard limit.
pub(super) fn connection_limit() -> usize {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).is_ok();
    let files = if raised { maximum } else { current };
    let files = files.unwrap_or(u64::MAX).saturating_sub(RESERVED_FILES);
    let limit = (files / 2).clamp(16, MAX_CONNECTIONS);
    if limit < MAX_CONNECTIONS {
        let required = MAX_CONNECTIONS * 2 + RESERVED_FILES;
        let message = format!(
            "the open file limit allows {limit} client connections; raise ulimit -n to {required} to \
             allow {MAX_CONNECTIONS}"
        );
        if limit < LOW_CONNECTION_LIMIT {
            tracing::warn!("{message}");
        } else {
            tracing::info!("{message}");
        }
    }
    usize::try_from(limit).unwrap_or(usize::MAX)
}
