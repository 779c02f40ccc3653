//! Controls the Java process that runs the guide's recipes. The protocol is documented in
//! tests/clients/java/src/recipes/Runner.java.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use crate::child_guard::{append_to, tail};
use crate::cluster::{JVM_FLAGS, dir_variable, from_env};

/// A stock client, and the class that has its recipes.
pub(super) struct RecipeClient {
    class_path: String,
    class: &'static str,
    /// How often the client library itself sends a request that gets code 2.
    pub(super) attempts_when_busy: u64,
}

impl RecipeClient {
    pub(super) fn java(version: &str) -> RecipeClient {
        let jars = from_env(&dir_variable("JARS", version));
        let classes = from_env(&dir_variable("CLASSES", version));
        RecipeClient {
            class_path: format!("{}:{}/*", classes.display(), jars.display()),
            class: "recipes.JavaRecipes",
            attempts_when_busy: if version.starts_with("4.") { 1 } else { 3 },
        }
    }

    pub(super) fn spring() -> RecipeClient {
        let dir = std::env::var("ROCKETMQ_TIMER_PROXY_TEST_CLIENT_SPRING")
            .expect("run this test through tests/run.sh interop, which provides RocketMQ-Spring");
        // The runner is among the classes of every Java version, and uses no client itself.
        let runner = from_env(&dir_variable("CLASSES", "5.3.3"));
        RecipeClient {
            class_path: format!("{dir}:{dir}/jars/*:{}", runner.display()),
            class: "SpringRecipes",
            attempts_when_busy: 3,
        }
    }
}

/// The process exits when its stdin closes, so it never outlives the test process.
pub(super) struct Recipes {
    process: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
    log: PathBuf,
}

impl Recipes {
    /// Returns when the producer has started. Client logs go to `home`.
    pub(super) fn start(client: &RecipeClient, home: &Path, namesrv: &str, topic: &str) -> Recipes {
        let log = home.join("stderr.log");
        let mut process = Command::new("java")
            .args(JVM_FLAGS)
            .arg(format!("-Duser.home={}", home.display()))
            .args(["-cp", client.class_path.as_str(), "recipes.Runner"])
            .args([client.class, namesrv, topic])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(append_to(&log))
            .spawn()
            .expect("java starts");
        let stdin = process.stdin.take().expect("stdin is piped");
        let stdout = BufReader::new(process.stdout.take().expect("stdout is piped"));
        let mut recipes = Recipes { process, stdin, stdout, log };
        assert_eq!(recipes.read_line(), "ready");
        recipes
    }

    /// Runs `METHOD ID [EPOCH_MS]` and returns the reply. The client's timeouts limit the wait.
    pub(super) fn call(&mut self, command: &str) -> String {
        writeln!(self.stdin, "{command}").expect("the runner is running");
        self.read_line()
    }

    /// Calls a recipe that sends a message, and asserts that it succeeds.
    pub(super) fn must_send(&mut self, method: &str, id: &str, time_ms: i64) {
        assert_eq!(self.call(&format!("{method} {id} {time_ms}")), "returned", "{method} {id}");
    }

    fn read_line(&mut self) -> String {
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
