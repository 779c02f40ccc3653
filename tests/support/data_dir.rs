//! Empty data directories with small segments. A proxy needs a tenth of a second to allocate those
//! of the default size.

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::path::Path;

use serde_json::json;

/// Still holds the largest message of a stock broker.
const SMALL_SEGMENT_BYTES: u64 = 8 << 20;

/// Creates a directory of the current format with random ids, unless it exists.
pub fn create_small(dir: &Path) {
    if dir.exists() {
        return;
    }
    let random = RandomState::new().hash_one(dir);
    let format = json!({
        "format": 4,
        "store": format!("{random:016x}"),
        "segment_bytes": SMALL_SEGMENT_BYTES,
        "first_segment": random >> 32,
    });
    fs::create_dir_all(dir).unwrap();
    fs::write(dir.join("FORMAT"), format.to_string()).unwrap();
}
