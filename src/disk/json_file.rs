//! Small tables beside the log: what is learnt from others and has to outlive a restart. Each is one file of
//! JSON, `{"format":1, ...}`, written whole.
//!
//! Called by whoever owns such a table. One that cannot be read costs what it had, never a start.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::Disk;

/// Format of all of them.
const FORMAT: u32 = 1;
/// Longest file. The routes are the largest, with every byte of 16 MiB escaped.
const LONGEST: u64 = 160 << 20;

#[derive(Serialize, Deserialize)]
struct OnDisk<T> {
    format: u32,
    #[serde(flatten)]
    table: T,
}

/// The table in a file; `None` where there is none that can be read, and then the log says why.
pub(crate) fn read<T: DeserializeOwned>(file: &Path) -> Option<T> {
    let log = |err: &io::Error| tracing::error!(%err, "cannot be read: what it had is learnt anew");
    try_read(file).inspect_err(log).ok()?
}

/// For tables that cannot be learnt again. `None`: the file does not exist.
pub(crate) fn try_read<T: DeserializeOwned>(file: &Path) -> io::Result<Option<T>> {
    let why = match read_bounded(file) {
        Ok(text) => match serde_json::from_slice::<OnDisk<T>>(&text) {
            Ok(OnDisk { format: FORMAT, table }) => return Ok(Some(table)),
            Ok(OnDisk { format, .. }) => format!("unknown format {format}"),
            Err(err) => format!("damaged: {err}"),
        },
        Err(err) if err.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(err) => err.to_string(),
    };
    Err(io::Error::other(format!("{}: {why}", file.display())))
}

fn read_bounded(file: &Path) -> io::Result<Vec<u8>> {
    let mut text = Vec::new();
    File::open(file)?.take(LONGEST).read_to_end(&mut text)?;
    Ok(text)
}

/// Writes a table in place of the one before. Runs to its end though nobody waits for it.
pub(crate) async fn write<T>(file: &Path, table: T) -> io::Result<()>
where
    T: Serialize + Send + 'static,
{
    let path = file.to_path_buf();
    let write = move || Disk::default().replace(&path, &to_text(table)?);
    tokio::task::spawn_blocking(write).await?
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
    async fn a_table_comes_back_and_nonsense_is_none() {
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
