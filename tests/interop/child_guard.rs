//! Child processes that never outlive the test process, and helpers for ports and polling.

use std::fs::File;
use std::io::Write;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Runs the command until stdin closes, then kills it and removes its directory. Stdin closes when
/// the guard is dropped or the test process dies. `Drop` alone would leak the cluster, because
/// statics are never dropped. Each input line names a signal to send to the command.
const GUARD_SCRIPT: &str = r#"
trap '' INT HUP TERM
dir=$1; shift
"$@" </dev/null >"$dir/output.log" 2>&1 &
while read -r signal; do kill -s "$signal" $!; done
kill -9 $!
wait
rm -rf "$dir"
"#;

/// Kills a process and removes its scratch directory on drop, or when the test process exits.
pub(crate) struct ChildGuard {
    shell: Child,
    stdin: Option<ChildStdin>,
    dir: PathBuf,
}

impl ChildGuard {
    /// Runs `command` with `dir` as its scratch directory. Output goes to `dir/output.log`.
    pub(crate) fn spawn(command: &[String], env: &[(&str, &str)], dir: PathBuf) -> ChildGuard {
        let mut shell = Command::new("sh")
            .args(["-c", GUARD_SCRIPT, "child-guard"])
            .arg(&dir)
            .args(command)
            .envs(env.iter().copied())
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()
            .expect("sh starts");
        let stdin = shell.stdin.take();
        ChildGuard { shell, stdin, dir }
    }

    /// Sends the process a signal, such as `STOP`.
    pub(crate) fn signal(&self, name: &str) {
        let mut input = self.stdin.as_ref().expect("stdin is piped");
        writeln!(input, "{name}").expect("the guard shell is running");
    }

    /// The scratch directory.
    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// The end of the process's output, for diagnosing a failed start.
    pub(crate) fn output_tail(&self) -> String {
        tail(&self.dir.join("output.log"), 2000)
    }
}

impl Drop for ChildGuard {
    fn drop(&mut self) {
        drop(self.stdin.take());
        if let Err(e) = self.shell.wait() {
            eprintln!("cannot wait for the shell on {}: {e}", self.dir.display());
        }
    }
}

/// The last `max` bytes of a file, or an empty string if it cannot be read.
pub(crate) fn tail(path: &Path, max: usize) -> String {
    let bytes = std::fs::read(path).unwrap_or_default();
    let from = bytes.len().saturating_sub(max);
    String::from_utf8_lossy(bytes.get(from..).unwrap_or_default()).into_owned()
}

/// Returns the first of `count` consecutive free loopback ports. They are outside the ephemeral
/// range, so no outgoing connection can take one before it is used. Test binaries run at the same
/// time, so each has its own range, below the fixed ports of `tests/suite`.
pub(crate) fn free_ports(count: u16) -> u16 {
    const RANGE: u32 = 3_900;
    static NEXT: AtomicU32 = AtomicU32::new(0);
    let first = if env!("CARGO_CRATE_NAME") == "interop" { 12_000 } else { 16_000 };
    for _ in 0..1000 {
        let step = NEXT.fetch_add(u32::from(count), Ordering::Relaxed);
        let base =
            first + u16::try_from((std::process::id() * 61 + step) % RANGE).expect("in range");
        let taken: Vec<_> = (base..base + count)
            .map_while(|port| TcpListener::bind(("127.0.0.1", port)).ok())
            .collect();
        if taken.len() == usize::from(count) {
            return base;
        }
    }
    panic!("no {count} consecutive free ports from {first} on");
}

/// Polls `ready` until it returns a value, because external processes send no notifications. Panics
/// after `timeout`; `describe` names what was expected.
pub(crate) fn poll_until<T>(
    timeout: Duration,
    describe: impl Fn() -> String,
    mut ready: impl FnMut() -> Option<T>,
) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(value) = ready() {
            return value;
        }
        assert!(Instant::now() < deadline, "waited {timeout:?} for {}", describe());
        std::thread::sleep(Duration::from_millis(50));
    }
}

/// Wall-clock milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970");
    i64::try_from(since.as_millis()).expect("the timestamp fits in i64")
}

/// Opens a file for appending, and creates it if necessary.
pub(crate) fn append_to(path: &Path) -> File {
    File::options().create(true).append(true).open(path).expect("the log file opens")
}
