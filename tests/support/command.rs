//! Runs commands of the proxy's binary, such as `status`.

use std::path::PathBuf;
use std::process::Command;

use crate::process::{ProxyProcess, Settings};

/// The binary in `ROCKETMQ_TIMER_PROXY_TEST_BINARY`, or else that of this build.
pub fn binary_under_test(built: &str) -> PathBuf {
    crate::variable("BINARY").unwrap_or_else(|| built.into())
}

/// The result of a command.
#[derive(Debug)]
pub struct Output {
    /// `None` if a signal has ended the command.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Output {
    /// Runs a command to its end.
    pub fn of(command: &mut Command) -> Self {
        let output = command.output().expect("the command starts");
        let text = |bytes| String::from_utf8(bytes).expect("the output is text");
        Self {
            code: output.status.code(),
            stdout: text(output.stdout),
            stderr: text(output.stderr),
        }
    }

    pub fn succeeded(&self) -> bool {
        self.code == Some(0)
    }

    /// Standard output, followed by standard error.
    pub fn text(&self) -> String {
        format!("{}{}", self.stdout, self.stderr)
    }
}

impl Settings {
    /// Runs an admin command of the proxy's binary against its admin address.
    pub fn run(&self, arguments: &[&str]) -> Output {
        Output::of(Command::new(&self.binary).args(arguments).args(["--admin", &self.admin]))
    }
}

impl ProxyProcess {
    /// See [`Settings::run`].
    pub fn run(&self, arguments: &[&str]) -> Output {
        self.settings.run(arguments)
    }
}
