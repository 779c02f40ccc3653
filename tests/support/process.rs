//! Runs the proxy binary as a child process that can be killed, shut down gracefully and restarted.
//! It uses only the command line and the ready line, not the library. All calls block.

mod settings;

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::process::{Child, ChildStdout, ExitStatus, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::Duration;

pub use self::settings::Settings;
use crate::TEST_TIMEOUT;
use crate::settle::{AdminServer, Goal, await_proxies};

const READY_TIMEOUT: Duration = Duration::from_secs(120);
/// How much of the proxy's log a failing test prints.
const LOG_TAIL_BYTES: usize = 4000;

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
        settings.reserve_ports();
        let (child, stdout) = spawn(&settings);
        Self {
            namesrv: settings.listen.clone(),
            admin: settings.admin.clone(),
            ready_line: String::new(),
            settings,
            child,
            stdout,
        }
    }

    /// Kills the process with SIGKILL to simulate a crash.
    pub fn kill(&mut self) {
        self.child.kill().and_then(|()| self.child.wait()).expect("kill the proxy");
    }

    /// Starts a new process after the previous one has exited, without waiting until it is ready.
    pub fn spawn(&mut self) {
        self.settings.reserve_ports();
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
        self.start_again();
    }

    /// Starts a new process after the previous one has exited. It waits only for the ready line.
    pub fn start_again(&mut self) {
        self.spawn();
        self.await_ready();
    }

    /// Shuts the proxy down with SIGTERM, and requires exit code 0.
    #[track_caller]
    pub fn stop(&mut self) {
        self.terminate();
        let status = self.exit_within(TEST_TIMEOUT);
        assert!(status.success(), "{status}");
    }

    /// Stops the proxy and starts it again. It waits only for the ready line.
    #[track_caller]
    pub fn restart_gracefully(&mut self) {
        self.stop();
        self.start_again();
    }

    pub fn pid(&self) -> u32 {
        self.child.id()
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
