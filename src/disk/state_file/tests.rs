use std::collections::BTreeMap;
use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::disk::{DiskOp, Fault};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Ports {
    ports: BTreeMap<String, i64>,
}

fn ports(port: i64) -> Ports {
    Ports { ports: BTreeMap::from([("\"ä\"".to_owned(), port)]) }
}

fn file_in(dir: &Path, policy: Policy) -> StateFile<Ports> {
    StateFile::new(Disk::default(), dir.join("ports.json"), policy)
}

fn damage_of(file: &StateFile<Ports>) -> Damage {
    match file.load() {
        Err(LoadError::Damaged { damage, .. }) => damage,
        other => panic!("{other:?}"),
    }
}

/// Counts the operations, and fails all from the given one on.
struct FailFrom(usize, AtomicUsize);

impl Fault for FailFrom {
    fn before(&self, _: DiskOp, _: &Path) -> io::Result<()> {
        match self.1.fetch_add(1, Ordering::Relaxed) < self.0 {
            true => Ok(()),
            false => Err(io::Error::other("injected fault")),
        }
    }
}

#[test]
fn no_flipped_bit_or_truncation_gives_another_value() {
    let text = encoding::to_text(&ports(1234), 5).unwrap();
    for at in 0..text.len() {
        assert!(encoding::decode::<Ports>(&text[..at]).is_err());
        for bit in 0..8 {
            let mut flipped = text.clone();
            flipped[at] ^= 1 << bit;
            if let Ok(decoded) = encoding::decode::<Ports>(&flipped) {
                assert_eq!((decoded.value, decoded.generation), (ports(1234), 5), "{at} {bit}");
            }
        }
    }
}

#[test]
fn older_and_edited_files_are_read_and_older_releases_read_new_ones() {
    #[derive(Deserialize)]
    struct AsReleased {
        format: u32,
        #[serde(flatten)]
        table: Ports,
    }
    let dir = tempfile::tempdir().unwrap();
    let file = file_in(dir.path(), Policy::Required);
    fs::write(file.path(), r#"{"format":1,"ports":{},"later":true}"#).unwrap();
    assert_eq!(file.load().unwrap(), Some(Ports { ports: BTreeMap::new() }));
    file.save_blocking(&ports(-7)).unwrap();
    let text = fs::read_to_string(file.path()).unwrap();
    let released: AsReleased = serde_json::from_str(&text).unwrap();
    assert_eq!((released.format, released.table), (1, ports(-7)));

    let edited = text.replace("-7", "8");
    fs::write(file.path(), &edited).unwrap();
    assert!(damage_of(&file).to_string().contains("delete the crc32 field"));
    let lines: Vec<_> = edited.lines().filter(|line| !line.contains("crc32")).collect();
    fs::write(file.path(), lines.join("\n")).unwrap();
    assert_eq!(file.load().unwrap(), Some(ports(8)));
}

#[test]
fn a_corrupt_cache_is_absent_but_an_unreadable_one_is_an_error() {
    let dir = tempfile::tempdir().unwrap();
    let file = file_in(dir.path(), Policy::Cache);
    for text in ["", "{", "[]", r#"{"format":2,"ports":{}}"#, r#"{"format":1}"#] {
        fs::write(file.path(), text).unwrap();
        assert_eq!(file.load().unwrap(), None, "{text}");
    }
    fs::remove_file(file.path()).unwrap();
    // Reading address 0 of a process fails with EIO.
    std::os::unix::fs::symlink("/proc/self/mem", file.path()).unwrap();
    assert!(matches!(file.load(), Err(LoadError::Unreadable { .. })));
}

#[tokio::test]
async fn a_required_file_may_be_removed_but_not_deleted_or_rolled_back() {
    let dir = tempfile::tempdir().unwrap();
    let file = file_in(dir.path(), Policy::Required);
    assert_eq!(file.load().unwrap(), None);
    file.save(ports(1)).await.unwrap();
    let older = fs::read(file.path()).unwrap();
    file_in(dir.path(), Policy::Required).save(ports(2)).await.unwrap();
    fs::write(file.path(), older).unwrap();
    assert_eq!(damage_of(&file), Damage::Outdated);
    fs::remove_file(file.path()).unwrap();
    assert_eq!(damage_of(&file), Damage::Missing);
    assert_eq!(list(dir.path()).unwrap(), [file.path()]);
    file.remove().await.unwrap();
    assert_eq!(file.load().unwrap(), None);
}

#[test]
fn only_changed_values_are_saved() {
    for policy in [Policy::Cache, Policy::Required] {
        let dir = tempfile::tempdir().unwrap();
        file_in(dir.path(), policy).save_blocking(&ports(1)).unwrap();
        let disk = Disk::new(Arc::new(FailFrom(0, AtomicUsize::new(0))));
        let file = StateFile::new(disk, dir.path().join("ports.json"), policy);
        file.load().unwrap();
        file.save_blocking(&ports(1)).unwrap();
        file.save_blocking(&ports(2)).unwrap_err();
        // The failed save may have replaced the file.
        file.save_blocking(&ports(1)).unwrap_err();
    }
}

#[test]
fn a_save_that_stops_at_any_operation_leaves_the_old_or_the_new_value() {
    for allowed in 0.. {
        let dir = tempfile::tempdir().unwrap();
        let reader = file_in(dir.path(), Policy::Required);
        reader.save_blocking(&ports(1)).unwrap();
        let fault = Arc::new(FailFrom(allowed, AtomicUsize::new(0)));
        let path = reader.path().to_owned();
        let file = StateFile::new(Disk::new(fault.clone()), path, Policy::Required);
        let is_saved = file.save_blocking(&ports(2)).is_ok();
        let found = reader.load().unwrap().unwrap();
        assert!(found == ports(2) || (found == ports(1) && !is_saved), "{allowed}");
        if fault.1.load(Ordering::Relaxed) <= allowed {
            assert_eq!(allowed, 10);
            break;
        }
    }
}
