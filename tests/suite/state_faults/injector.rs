//! Controls `preload.c`, which fails the system calls on some files of the binary.

use std::fs::File;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use rustix::io::Errno;

use crate::e2e::harness::until;
use crate::support::process::Settings;

/// The offsets in `struct control_file`.
const ERROR: u64 = 0;
const FIRST_FAILURE: u64 = 4;
const OPERATIONS: u64 = 8;

/// Fails the operation with this number, counting from 1, and all later ones.
#[derive(Debug, Clone, Copy)]
pub(super) struct Fault {
    pub(super) errno: Errno,
    pub(super) first: i32,
}

impl Fault {
    pub(super) const NONE: Self = Self { errno: Errno::IO, first: i32::MAX };
}

pub(super) struct Injector {
    file: File,
    fault: Fault,
}

impl Injector {
    /// The fault applies to the paths that contain `selected`, once it has begun.
    pub(super) fn install(settings: &mut Settings, selected: &str, fault: Fault) -> Self {
        static LIBRARY: LazyLock<PathBuf> = LazyLock::new(compile_library);
        let path = settings.data_dir.with_file_name("faults");
        let file = File::create_new(&path).unwrap();
        file.set_len(OPERATIONS + 4).unwrap();
        file.write_all_at(&fault.first.to_ne_bytes(), FIRST_FAILURE).unwrap();
        settings.env.push(("LD_PRELOAD", LIBRARY.clone().into()));
        settings.env.push(("TEST_FAULT_FILE", path.into()));
        settings.env.push(("TEST_FAULT_PATH", selected.into()));
        Self { file, fault }
    }

    pub(super) fn begin(&self) {
        self.file.write_all_at(&self.fault.errno.raw_os_error().to_ne_bytes(), ERROR).unwrap();
    }

    pub(super) fn end(&self) {
        self.file.write_all_at(&[0; 4], ERROR).unwrap();
    }

    /// Ends the fault once it has had an effect, or the work that it could affect is done.
    pub(super) async fn end_after_failure(&self, is_done: impl Fn() -> bool) {
        until("a failure", || self.operations() >= self.fault.first || is_done()).await;
        self.end();
    }

    /// The number of operations between the beginning and the end.
    pub(super) fn operations(&self) -> i32 {
        let mut bytes = [0; 4];
        self.file.read_exact_at(&mut bytes, OPERATIONS).unwrap();
        i32::from_ne_bytes(bytes)
    }
}

/// Uses the C compiler that linking the tests needs anyway.
fn compile_library() -> PathBuf {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/suite/state_faults/preload.c");
    let dir = Path::new(env!("CARGO_TARGET_TMPDIR"));
    // Another run of the tests may be using the library, so it is replaced atomically.
    let output = tempfile::NamedTempFile::new_in(dir).unwrap();
    let mut command = Command::new("cc");
    command.args(["-shared", "-fPIC", "-O1", source, "-ldl", "-o"]).arg(output.path());
    assert!(command.status().expect("a C compiler named cc").success(), "{command:?} failed");
    let library = dir.join("state-faults.so");
    output.persist(&library).unwrap();
    library
}
