//! Child processes that never outlive the test process, and helpers for polling.

use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use crate::ports::ReservedPorts;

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
pub struct ChildGuard {
    shell: Child,
    stdin: Option<ChildStdin>,
    dir: PathBuf,
    ports: Option<ReservedPorts>,
}

impl ChildGuard {
    /// Runs `command` with `dir` as its scratch directory. Output goes to `dir/output.log`.
    pub fn spawn(command: &[String], env: &[(&str, &str)], dir: PathBuf) -> ChildGuard {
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
        ChildGuard { shell, stdin, dir, ports: None }
    }

    /// Keeps the ports reserved for as long as the process runs.
    pub fn with_ports(mut self, ports: ReservedPorts) -> ChildGuard {
        self.ports = Some(ports);
        self
    }

    /// Sends the process a signal, such as `STOP`.
    pub fn signal(&self, name: &str) {
        let mut input = self.stdin.as_ref().expect("stdin is piped");
        writeln!(input, "{name}").expect("the guard shell is running");
    }

    /// The scratch directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The end of the process's output, for diagnosing a failed start.
    pub fn output_tail(&self) -> String {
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
pub fn tail(path: &Path, max: usize) -> String {
    let bytes = std::fs::read(path).unwrap_or_default();
    let from = bytes.len().saturating_sub(max);
    String::from_utf8_lossy(bytes.get(from..).unwrap_or_default()).into_owned()
}

/// Polls `ready` until it returns a value, because external processes send no notifications. Panics
/// after `timeout`; `describe` names what was expected.
pub fn poll_until<T>(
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
pub fn now_ms() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970");
    i64::try_from(since.as_millis()).expect("the timestamp fits in i64")
}

/// Opens a file for appending, and creates it if necessary.
pub fn append_to(path: &Path) -> File {
    File::options().create(true).append(true).open(path).expect("the log file opens")
}
