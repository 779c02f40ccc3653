//! Classifies disk errors. Nothing else decides whether an operation may be repeated.

use std::io;

use rustix::io::Errno;

/// Errors caused by a temporary lack of resources in the process or on the host.
const SHORTAGES: [Errno; 4] = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::AGAIN];
const DISK_FULL_ERRORS: [Errno; 2] = [Errno::NOSPC, Errno::DQUOT];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Failure {
    /// Temporary: the disk is full, or a quota is exceeded.
    Full,
    /// Temporary: no descriptor or memory is available. The file itself may be intact.
    Shortage,
    /// A sync has failed, for whatever reason. The kernel may have dropped the data, so a later
    /// sync would prove nothing.
    Sync,
    Permanent,
}

/// Carries the [`Failure`] class inside an `io::Error` that has no OS error number.
#[derive(Debug, thiserror::Error)]
#[error("{text}")]
struct Classified {
    failure: Failure,
    text: String,
}

impl Failure {
    pub(crate) fn of(err: &io::Error) -> Self {
        if let Some(classified) = err.get_ref().and_then(|it| it.downcast_ref::<Classified>()) {
            return classified.failure;
        }
        match err.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full,
            _ if Errno::from_io_error(err).is_some_and(|it| SHORTAGES.contains(&it)) => {
                Self::Shortage
            }
            _ => Self::Permanent,
        }
    }

    fn error(self, kind: io::ErrorKind, text: String) -> io::Error {
        io::Error::new(kind, Classified { failure: self, text })
    }
}

/// Whether the same operation may be repeated, and can succeed without anybody repairing a file.
pub(crate) fn is_temporary(err: &io::Error) -> bool {
    matches!(Failure::of(err), Failure::Full | Failure::Shortage)
}

/// Puts `context` before the text of an error, and keeps its kind and class.
pub(crate) fn with_context(context: impl std::fmt::Display, err: &io::Error) -> io::Error {
    Failure::of(err).error(err.kind(), format!("{context}: {err}"))
}

pub(super) fn sync_error(err: io::Error) -> io::Error {
    Failure::Sync.error(io::ErrorKind::Other, format!("cannot sync: {err}"))
}

/// RocksDB reports the cause only as the C library's text.
pub(crate) fn database_error(err: rocksdb::Error) -> io::Error {
    classify_text(err.into_string())
}

fn classify_text(text: String) -> io::Error {
    let is_named = |errno: &Errno| {
        let description = errno.to_string();
        description.split(" (").next().is_some_and(|cause| text.contains(cause))
    };
    let failure = if DISK_FULL_ERRORS.iter().any(is_named) {
        Failure::Full
    } else if SHORTAGES.iter().any(is_named) {
        Failure::Shortage
    } else {
        Failure::Permanent
    };
    failure.error(io::ErrorKind::Other, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_class_survives_context_and_text_but_not_a_sync() {
        for (errno, expected) in [
            (Errno::NOSPC, Failure::Full),
            (Errno::DQUOT, Failure::Full),
            (Errno::MFILE, Failure::Shortage),
            (Errno::NFILE, Failure::Shortage),
            (Errno::IO, Failure::Permanent),
            (Errno::ROFS, Failure::Permanent),
            (Errno::NOENT, Failure::Permanent),
        ] {
            let err = io::Error::from(errno);
            assert_eq!(Failure::of(&err), expected, "{err}");
            let wrapped = with_context("cannot open", &err);
            assert_eq!((Failure::of(&wrapped), wrapped.kind()), (expected, err.kind()));
            assert_eq!(Failure::of(&classify_text(format!("IO error: 7.sst: {err}"))), expected);
            assert!(!is_temporary(&with_context("a", &sync_error(err))));
        }
    }
}
