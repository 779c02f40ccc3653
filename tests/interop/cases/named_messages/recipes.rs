//! Controls a process that runs the guide's recipes. The protocol is documented in
//! tests/clients/README.md.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use crate::child_guard::{append_to, tail};
use crate::cluster::{JVM_FLAGS, dir_variable, from_env};

const PYTHON_VAR: &str = "ROCKETMQ_TIMER_PROXY_TEST_CLIENT_PYTHON";

/// A stock client with its recipes.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum RecipeClient {
    Java(&'static str),
    /// Java 4.9.7 with the consumer for offline detection.
    Watchdog,
    Go,
    Python,
}

impl RecipeClient {
    /// `None` if tests/run.sh has left the client out, as it does except on x86-64.
    pub(super) fn python() -> Option<RecipeClient> {
        std::env::var_os(PYTHON_VAR).map(|_| Self::Python)
    }

    fn command(self, home: &Path) -> Command {
        match self {
            Self::Java(version) => java(home, &class_path(version), "recipes.JavaRecipes"),
            Self::Watchdog => java(home, &class_path("4.9.7"), "recipes.WatchdogRecipes"),
            Self::Go => {
                let mut command = Command::new(from_env("ROCKETMQ_TIMER_PROXY_TEST_GO"));
                command.arg("recipes");
                command
            }
            Self::Python => {
                let mut command = Command::new("python3");
                command.arg(from_env(PYTHON_VAR).join("recipes.py")).env("HOME", home);
                command
            }
        }
    }
}

fn class_path(version: &str) -> String {
    let jars = from_env(&dir_variable("JARS", version));
    let classes = from_env(&dir_variable("CLASSES", version));
    format!("{}:{}/*", classes.display(), jars.display())
}

fn java(home: &Path, class_path: &str, class: &str) -> Command {
    let mut command = Command::new("java");
    command.args(JVM_FLAGS).arg(format!("-Duser.home={}", home.display()));
    command.args(["-cp", class_path, "recipes.Runner", class]);
    command
}

/// The process exits when its stdin closes, so it never outlives the test process.
pub(super) struct Recipes {
    pub(super) client: RecipeClient,
    process: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
    log: PathBuf,
}

impl Recipes {
    /// Returns when the producer has started. Client logs go to `home`.
    pub(super) fn start(client: RecipeClient, home: &Path, namesrv: &str, topic: &str) -> Recipes {
        let log = home.join("stderr.log");
        let mut process = client
            .command(home)
            .args([namesrv, topic])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(append_to(&log))
            .spawn()
            .expect("the runner starts");
        let stdin = process.stdin.take().expect("stdin is piped");
        let stdout = BufReader::new(process.stdout.take().expect("stdout is piped"));
        let mut recipes = Recipes { client, process, stdin, stdout, log };
        assert_eq!(recipes.reply(), "ready");
        recipes
    }

    /// Runs `METHOD ID [EPOCH_MS]` and returns the reply. The client's timeouts limit the wait.
    pub(super) fn call(&mut self, command: &str) -> String {
        self.begin(command);
        self.reply()
    }

    /// Starts a call without waiting for its reply.
    pub(super) fn begin(&mut self, command: &str) {
        writeln!(self.stdin, "{command}").expect("the runner is running");
    }

    /// Calls a recipe that sends a message, and asserts that it succeeds.
    pub(super) fn must_send(&mut self, method: &str, id: &str, time_ms: i64) {
        assert_eq!(self.call(&format!("{method} {id} {time_ms}")), "returned", "{method} {id}");
    }

    /// The reply of the call that ends next.
    pub(super) fn reply(&mut self) -> String {
        let mut line = String::new();
        let length = self.stdout.read_line(&mut line).expect("the runner prints text");
        assert_ne!(length, 0, "the runner has exited: {}", tail(&self.log, 4000));
        line.trim_end().to_owned()
    }
}

impl Drop for Recipes {
    fn drop(&mut self) {
        if let Err(e) = self.process.kill().and_then(|()| self.process.wait()) {
            eprintln!("cannot stop the runner: {e}");
        }
    }
}
