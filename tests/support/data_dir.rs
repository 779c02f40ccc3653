//! Creates and adapts data directories.

use std::cell::RefCell;
use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde_json::json;
use tempfile::TempDir;

/// Still holds the largest message of a stock broker.
const SMALL_SEGMENT_BYTES: u64 = 8 << 20;

/// Creates a directory of the current format with random ids, unless it exists. Its segments are
/// small, because a proxy needs a tenth of a second to allocate those of the default size.
pub fn create_small(dir: &Path) {
    if dir.exists() {
        return;
    }
    let random = RandomState::new().hash_one(dir);
    let format = json!({
        "format": 5,
        "store": format!("{random:016x}"),
        "segment_bytes": SMALL_SEGMENT_BYTES,
        "first_segment": random >> 32,
    });
    fs::create_dir_all(dir).unwrap();
    fs::write(dir.join("FORMAT"), format.to_string()).unwrap();
}

/// Like [`create_small`], in a temporary directory that lasts until the test has ended.
pub fn temporary() -> PathBuf {
    let parent = Arc::new(tempfile::tempdir().unwrap());
    keep_for_test(&parent);
    let dir = parent.path().join("data");
    create_small(&dir);
    dir
}

/// Keeps `dir` until the test has ended, because a dropped store closes later. RocksDB sleeps for a
/// second after a failed flush, on a thread that all tests share.
pub fn keep_for_test(dir: &Arc<TempDir>) {
    thread_local!(static KEPT: RefCell<Vec<Arc<TempDir>>> = RefCell::default());
    KEPT.with_borrow_mut(|all| all.push(Arc::clone(dir)));
}

/// Gives a recorded directory another broker, because its port may belong to another test by now.
pub fn replace_broker_address(dir: &Path, recorded: &str, new: &str) {
    for file in ["brokers.json", "cluster.json", "routes.json"].map(|name| dir.join(name)) {
        let text = fs::read_to_string(&file).unwrap().replace(recorded, new);
        let mut state: serde_json::Value = serde_json::from_str(&text).unwrap();
        state.as_object_mut().unwrap().remove("crc32");
        fs::write(file, state.to_string()).unwrap();
    }
}
