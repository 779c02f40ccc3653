//! Checks all state files of a data directory, without knowing their types.

use std::io;
use std::path::{Path, PathBuf};

use super::{LoadError, NoFields, list, read_checked};

/// The directories that have state files.
const DIRECTORIES: [&str; 4] = ["", "handoffs", "journal", "journal/owned"];

/// What the proxy does about a damaged file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Consequence {
    Rebuilt,
    NeedsAdoption,
    BlocksHandoffs,
    PreventsStart,
}

pub(crate) struct DamagedStateFile {
    pub(crate) path: PathBuf,
    pub(crate) cause: String,
    pub(crate) consequence: Consequence,
}

impl Consequence {
    fn of(path: &Path) -> Self {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let is_journal = path.parent().is_some_and(|dir| dir.ends_with("journal/owned"));
        match &*name {
            _ if is_journal => Self::PreventsStart,
            "steering.json" | "peers.json" | "outgoing.json" | "broker-levels.json" => {
                Self::PreventsStart
            }
            "open-commits.json" => Self::PreventsStart,
            "cluster.json" => Self::NeedsAdoption,
            name if name.starts_with("from-") => Self::BlocksHandoffs,
            _ => Self::Rebuilt,
        }
    }

    pub(crate) fn describe(self) -> &'static str {
        match self {
            Self::Rebuilt => "the proxy rebuilds it",
            Self::NeedsAdoption => {
                "pending messages are not delivered until you restore it, or start once with \
                 --adopt-store"
            }
            Self::BlocksHandoffs => {
                "imports, and handoffs from that proxy, fail until you restore it, or delete it \
                 and its .version file"
            }
            Self::PreventsStart => "the proxy does not start",
        }
    }
}

/// Returns the files that are damaged or unreadable.
pub(crate) fn find_damaged(data_dir: &Path) -> io::Result<Vec<DamagedStateFile>> {
    let mut damaged = Vec::new();
    for directory in DIRECTORIES {
        for path in list(&data_dir.join(directory))? {
            let (cause, consequence) = match read_checked::<NoFields>(&path) {
                Ok(_) => continue,
                Err(LoadError::Damaged { damage, .. }) => {
                    (damage.to_string(), Consequence::of(&path))
                }
                Err(LoadError::Unreadable { cause, .. }) => {
                    (format!("cannot be read: {cause}"), Consequence::PreventsStart)
                }
            };
            damaged.push(DamagedStateFile { path, cause, consequence });
        }
    }
    Ok(damaged)
}
