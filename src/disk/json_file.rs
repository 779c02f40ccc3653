//! Small state files that survive a restart, such as the last known brokers and routes. Each is a
//! JSON object, `{"format":1, ...}`, and is replaced atomically.
//!
//! Use [`read`] for caches, whose loss must not prevent startup, and [`try_read`] otherwise.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Disk;

const FORMAT: u32 = 1;
/// The largest file is the route cache: 16 MiB, in the worst case with every byte escaped.
const MAX_FILE_BYTES: u64 = 160 << 20;

#[derive(Serialize, Deserialize)]
struct OnDisk<T> {
    format: u32,
    #[serde(flatten)]
    table: T,
}

/// Reads a cache file. Returns `None` if it is missing or unreadable, and logs the latter.
pub(crate) fn read<T: DeserializeOwned>(file: &Path) -> Option<T> {
    let log = |err: &io::Error| tracing::error!(%err, "rebuilding an unreadable cache file");
    try_read(file).inspect_err(log).ok()?
}

/// Reads state that cannot be rebuilt. Returns `None` if the file does not exist.
pub(crate) fn try_read<T: DeserializeOwned>(file: &Path) -> io::Result<Option<T>> {
    let reason = match read_bounded(file) {
        Ok(text) => match serde_json::from_slice::<OnDisk<T>>(&text) {
            Ok(OnDisk { format: FORMAT, table }) => return Ok(Some(table)),
            Ok(OnDisk { format, .. }) => format!("unknown format {format}"),
            Err(err) => format!("corrupt file: {err}"),
        },
        Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(err) => err.to_string(),
    };
    Err(io::Error::other(format!("{}: {reason}", file.display())))
}

fn read_bounded(file: &Path) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    File::open(file)?.take(MAX_FILE_BYTES).read_to_end(&mut text)?;
    Ok(text)
}

/// Atomically replaces the file. The write finishes even if the future is dropped.
pub(crate) async fn write<T>(file: &Path, table: T) -> io::Result<()>
where
    T: Serialize + Send + 'static,
{
    let path = file.to_path_buf();
    let write = move || Disk::default().replace(&path, &to_text(table)?);
    tokio::task::spawn_blocking(write).await?
}

/// The contents of a file, on a single line.
pub(crate) fn to_line<T: Serialize>(table: T) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec(&OnDisk { format: FORMAT, table })?)
}

fn to_text<T: Serialize>(table: T) -> io::Result<Vec<u8>> {
    Ok(serde_json::to_vec_pretty(&OnDisk { format: FORMAT, table })?)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
    struct Ports {
        ports: BTreeMap<String, i64>,
        #[serde(default)]
        more: Vec<u16>,
    }

    fn ports() -> Ports {
        Ports { ports: BTreeMap::from([("\"ä\"".to_owned(), -7)]), more: vec![1, 2] }
    }

    #[tokio::test]
    async fn round_trips_and_ignores_invalid_files() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("ports.json");
        assert_eq!(read::<Ports>(&file), None);
        write(&file, ports()).await.unwrap();
        assert_eq!(read(&file), Some(ports()));
        let text = std::fs::read_to_string(&file).unwrap();
        assert!(text.starts_with("{\n  \"format\": 1,"), "{text}");
        let bad =
            ["", "{", "[]", r#"{"format":2,"ports":{}}"#, r#"{"format":1}"#, r#"{"ports":{}}"#];
        for text in bad {
            std::fs::write(&file, text).unwrap();
            assert_eq!(read::<Ports>(&file), None, "{text}");
        }
        std::fs::write(&file, r#"{"format":1,"ports":{},"later":true}"#).unwrap();
        assert_eq!(read(&file), Some(Ports { ports: BTreeMap::new(), more: vec![] }));
        assert!(write(&dir.path().join("none/x.json"), ports()).await.is_err());
    }
}
