//! Runs the proxy binary as a child process that can be killed, shut down gracefully and restarted.
//! It uses only the command line and the ready line, not the library. All calls block.

use std::ffi::OsString;
use std::fs::File;
use std::io::{BufRead, BufReader};

use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

use crate::ports::ReservedPorts;
use crate::settle::{AdminServer, Goal, await_proxies};

const ANY_PORT: &str = "127.0.0.1:0";
const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// How much of the proxy's log a failing test prints.
const LOG_TAIL_BYTES: usize = 4000;
/// The prefix of the environment variables that the proxy reads.
const ENV_PREFIX: &str = "ROCKETMQ_TIMER_PROXY_";
/// `.cargo/config.toml` sets it.
const SLOWDOWN_VARIABLE: &str = "ROCKETMQ_TIMER_PROXY_TEST_SLOWDOWN";

/// Options for starting a proxy.
#[derive(Debug, Clone)]
pub struct Settings {
    pub binary: PathBuf,
    /// The upstream name servers (`--namesrv`).
    pub upstream: String,
    pub listen: String,
    pub admin: String,
    pub broker_ports: String,
    pub data_dir: PathBuf,
    /// Defaults to zero, so that tests need no spare disk space.
    pub min_free: String,
    /// The proxy's stderr is appended to this file.
    pub log: PathBuf,
    /// Additional command-line flags.
    pub flags: Vec<String>,
    /// Additional environment variables.
    pub env: Vec<(&'static str, OsString)>,
    /// The soft and hard open file limit. `None` inherits them.
    pub open_files: Option<u64>,
    /// Whether the proxy has the timeouts of a release build. By default they are longer, so that a
    /// slow machine does not change a result. Only tests that let them expire need the short ones.
    pub has_short_timeouts: bool,
}

impl Settings {
    /// Uses free ports on 127.0.0.1 and keeps the data and the log in `dir`. Cargo gives the
    /// path of this build's binary only to test targets.
    pub fn new(binary: impl Into<PathBuf>, upstream: impl Into<String>, dir: &Path) -> Self {
        Self {
            binary: binary.into(),
            upstream: upstream.into(),
            listen: ANY_PORT.to_owned(),
            admin: ANY_PORT.to_owned(),
            broker_ports: "0".to_owned(),
            data_dir: dir.join("data"),
            min_free: "0B".to_owned(),
            log: dir.join("stderr.log"),
            flags: Vec::new(),
            env: Vec::new(),
            open_files: None,
            has_short_timeouts: false,
        }
    }

    pub fn flags(mut self, flags: &[&str]) -> Self {
        self.flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        self
    }

    /// The first token in `--admin-token-file` that may read the status.
    fn admin_token(&self) -> Option<String> {
        let mut words = self.flags.iter().flat_map(|flag| flag.splitn(2, '='));
        words.find(|word| *word == "--admin-token-file")?;
        let tokens = std::fs::read_to_string(words.next()?).ok()?;
        tokens.lines().find_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
            [_, "read" | "full", token] => Some(token.to_owned()),
            _ => None,
        })
    }

    /// Replaces port 0, because any socket can get an ephemeral port during a restart.
    fn reserve_ports(&mut self) -> Vec<ReservedPorts> {
        let mut ports = Vec::new();
        for address in [&mut self.listen, &mut self.admin] {
            if address == ANY_PORT {
                let reserved = ReservedPorts::new(1);
                *address = reserved.address();
                ports.push(reserved);
            }
        }
        ports
    }

    /// Builds the command, removing inherited environment variables that would affect the proxy.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        if let Some(limit) = self.open_files {
            command = Command::new("sh");
            command.arg("-c").arg(format!(r#"ulimit -n {limit} && exec "$0" "$@""#));
            command.arg(&self.binary);
        }
        for (name, _) in std::env::vars_os() {
            let is_kept = name == SLOWDOWN_VARIABLE && !self.has_short_timeouts;
            if name.to_string_lossy().starts_with(ENV_PREFIX) && !is_kept {
                command.env_remove(name);
            }
        }
        command.env_remove("RUST_LOG").stdin(Stdio::null());
        command.envs(crate::seed::next_delay_seed());
        command.envs(self.env.clone());
        command.args(["serve", "--namesrv", &self.upstream, "--listen", &self.listen]);
        command.args(["--admin", &self.admin, "--broker-ports", &self.broker_ports]);
        command.args(["--min-free", &self.min_free]);
        command.arg("--data-dir").arg(&self.data_dir).args(&self.flags);
        command
    }
}

/// A running proxy. Dropping it kills the process and, if the test is failing, prints the log tail.
#[derive(Debug)]
pub struct ProxyProcess {
    /// The name server address for clients.
    pub namesrv: String,
    /// The address of the admin server.
    pub admin: String,
    /// The line that the proxy printed when it became ready.
    pub ready_line: String,
    pub settings: Settings,
    child: Child,
    stdout: Receiver<String>,
    ports: Vec<ReservedPorts>,
}

impl ProxyProcess {
    /// Starts the proxy and waits until it has settled. The bound ports are saved in the settings,
    /// so a restart reuses them.
    #[track_caller]
    pub fn start(settings: Settings) -> Self {
        let proxy = Self::start_unsettled(settings);
        proxy.settle();
        proxy
    }

    /// For a test of the startup. It waits only for the ready line.
    pub fn start_unsettled(settings: Settings) -> Self {
        let mut proxy = Self::launch(settings);
        proxy.await_ready();
        proxy
    }

    /// Like [`ProxyProcess::start_unsettled`], but returns the log if the proxy exits with code 1.
    pub fn try_start(settings: Settings) -> Result<Self, String> {
        let mut proxy = Self::launch(settings);
        match proxy.stdout.recv_timeout(READY_TIMEOUT) {
            Ok(line) => proxy.accept_ready(line),
            Err(RecvTimeoutError::Timeout) => panic!("the proxy was not ready in time"),
            Err(RecvTimeoutError::Disconnected) => {
                assert_eq!(proxy.child.wait().expect("wait for the proxy").code(), Some(1));
                return Err(proxy.log());
            }
        }
        Ok(proxy)
    }

    fn launch(mut settings: Settings) -> Self {
        let ports = settings.reserve_ports();
        let (child, stdout) = spawn(&settings);
        Self {
            namesrv: settings.listen.clone(),
            admin: settings.admin.clone(),
            ready_line: String::new(),
            settings,
            child,
            stdout,
            ports,
        }
    }

    /// Kills the process with SIGKILL to simulate a crash.
    pub fn kill(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).expect("kill the proxy");
    }

    /// Starts a new process after the previous one has exited, without waiting until it is ready.
    pub fn spawn(&mut self) {
        self.ports.extend(self.settings.reserve_ports());
        (self.child, self.stdout) = spawn(&self.settings);
    }

    /// Waits for the ready line.
    pub fn await_ready(&mut self) {
        let line = match self.stdout.recv_timeout(READY_TIMEOUT) {
            Ok(line) => line,
            Err(RecvTimeoutError::Timeout) => {
                panic!("the proxy was not ready within {READY_TIMEOUT:?}")
            }
            Err(RecvTimeoutError::Disconnected) => panic!("the proxy exited before it was ready"),
        };
        self.accept_ready(line);
    }

    fn accept_ready(&mut self, line: String) {
        let Some((namesrv, admin)) = parse_ready(&line) else {
            panic!("expected the ready line, got {line:?}");
        };
        (self.settings.listen, self.settings.admin) = (namesrv.clone(), admin.clone());
        (self.namesrv, self.admin, self.ready_line) = (namesrv, admin, line);
    }

    /// Waits until the proxy has no unfinished work, except for what a fault blocks.
    #[track_caller]
    pub fn settle(&self) {
        await_proxies(&[self.admin_server()], Goal::Settled);
    }

    pub fn admin_server(&self) -> AdminServer {
        AdminServer { address: self.admin.clone(), token: self.settings.admin_token() }
    }

    /// Kills and restarts the proxy with the same ports and data, and waits until it has settled.
    #[track_caller]
    pub fn restart(&mut self) {
        self.restart_unsettled();
        self.settle();
    }

    /// For a test of the startup. It waits only for the ready line.
    pub fn restart_unsettled(&mut self) {
        self.kill();
        self.spawn();
        self.await_ready();
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a GET to the admin server, asserts status 200, and returns the body.
    pub fn admin_get(&self, path: &str) -> String {
        let response = super::http::blocking_request(&self.admin, "GET", path, "");
        assert_eq!(response.status, 200, "{response:?}");
        response.body
    }

    /// Requests a graceful shutdown with SIGTERM.
    pub fn terminate(&self) {
        self.signal(rustix::process::Signal::TERM);
    }

    pub fn signal(&self, signal: rustix::process::Signal) {
        let pid = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(pid, signal).expect("signal the proxy");
    }

    /// Sends SIGSTOP, and returns once every thread has stopped.
    pub fn freeze(&self) {
        use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, waitid};
        self.signal(Signal::STOP);
        let options = WaitIdOptions::STOPPED | WaitIdOptions::NOWAIT;
        waitid(WaitId::Pid(Pid::from_child(&self.child)), options).expect("wait for the proxy");
    }

    /// Whether SIGSTOP has stopped the process.
    pub fn is_frozen(&self) -> bool {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.pid()));
        status.is_ok_and(|text| text.contains("State:\tT"))
    }

    /// Waits for the process to exit, which is detected by its stdout closing.
    pub fn exit_within(&mut self, limit: Duration) -> ExitStatus {
        match self.stdout.recv_timeout(limit) {
            Err(RecvTimeoutError::Disconnected) => self.child.wait().expect("wait for the proxy"),
            Err(RecvTimeoutError::Timeout) => panic!("the proxy did not exit within {limit:?}"),
            Ok(line) => panic!("unexpected output after the ready line: {line:?}"),
        }
    }

    /// The complete log, including earlier runs.
    pub fn log(&self) -> String {
        String::from_utf8_lossy(&std::fs::read(&self.settings.log).unwrap()).into_owned()
    }
}

impl Drop for ProxyProcess {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = std::fs::read(&self.settings.log).unwrap_or_default();
            let last = log.get(log.len().saturating_sub(LOG_TAIL_BYTES)..).unwrap_or_default();
            eprintln!("the end of the proxy's log:\n{}", String::from_utf8_lossy(last));
        }
    }
}

fn spawn(settings: &Settings) -> (Child, Receiver<String>) {
    let log = File::options().create(true).append(true).open(&settings.log);
    let mut child = settings
        .command()
        .stdout(Stdio::piped())
        .stderr(log.expect("open the log file"))
        .spawn()
        .expect("start the proxy binary");
    let stdout = child.stdout.take().expect("stdout is piped");
    (child, stream_lines(stdout))
}

/// Streams the lines of `stdout`. The channel disconnects at EOF.
fn stream_lines(stdout: ChildStdout) -> Receiver<String> {
    let (sender, receiver) = channel();
    std::thread::spawn(move || {
        let lines = BufReader::new(stdout).lines();
        // Sending fails once the `ProxyProcess` has been dropped.
        lines.map_while(Result::ok).try_for_each(|line| sender.send(line)).unwrap_or_default();
    });
    receiver
}

/// The two addresses of `ready namesrv=IP:PORT admin=IP:PORT`.
fn parse_ready(line: &str) -> Option<(String, String)> {
    let rest = line.trim_end().strip_prefix("ready namesrv=")?;
    let (namesrv, admin) = rest.split_once(" admin=")?;
    Some((namesrv.to_owned(), admin.to_owned()))
}
