//! How a proxy is started: its binary, flags, directory and ports.

use std::ffi::OsString;
use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use tempfile::TempDir;

use crate::ports::ReservedPorts;

const ANY_PORT: &str = "127.0.0.1:0";
/// The prefix of the environment variables that the proxy reads.
const ENV_PREFIX: &str = "ROCKETMQ_TIMER_PROXY_";
/// `.cargo/config.toml` sets it.
const SLOWDOWN_VARIABLE: &str = "ROCKETMQ_TIMER_PROXY_TEST_SLOWDOWN";

/// The proxy does not start if every user can read one of their files.
const SECRET_FLAGS: [&str; 5] = [
    "--admin-token-file",
    "--secret-key-file",
    "--journal-old-secrets",
    "--tls-key",
    "--upstream-tls-key",
];

/// Options for starting a proxy.
#[derive(Debug, Clone)]
pub struct Settings {
    pub binary: PathBuf,
    /// The upstream name servers (`--namesrv`).
    pub upstream: String,
    pub listen: String,
    pub admin: String,
    pub broker_ports: String,
    /// For the files of the proxy and its test.
    pub dir: PathBuf,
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
    /// Whether the journal is left to the proxy's default. Otherwise it is off, unless the flags
    /// have `--journal` or `--group`.
    pub has_default_journal: bool,
    /// Replaces the machine's host name, which may not yield a default name.
    pub host_name: Option<&'static str>,
    pub resources: Resources,
}

/// What stays reserved for a proxy until the last copy of its settings is dropped.
#[derive(Debug, Clone, Default)]
pub struct Resources {
    dir: Option<Arc<TempDir>>,
    ports: Vec<Arc<ReservedPorts>>,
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
            dir: dir.to_owned(),
            data_dir: dir.join("data"),
            min_free: "0B".to_owned(),
            log: dir.join("stderr.log"),
            flags: Vec::new(),
            env: Vec::new(),
            open_files: None,
            has_short_timeouts: false,
            has_default_journal: false,
            host_name: None,
            resources: Resources::default(),
        }
    }

    /// Like [`Settings::new`], in a temporary directory.
    pub fn temporary(binary: impl Into<PathBuf>, upstream: impl Into<String>) -> Self {
        let dir = tempfile::Builder::new().prefix("proxy").tempdir().unwrap();
        let mut settings = Self::new(binary, upstream, dir.path());
        settings.resources.dir = Some(Arc::new(dir));
        settings
    }

    pub fn flags(mut self, flags: &[&str]) -> Self {
        self.flags = flags.iter().map(|&flag| flag.to_owned()).collect();
        self
    }

    fn value_of(&self, flag: &str) -> Option<&str> {
        let mut words = self.flags.iter().flat_map(|flag| flag.splitn(2, '='));
        words.find(|word| *word == flag)?;
        words.next()
    }

    fn has_flag(&self, flag: &str) -> bool {
        self.flags.iter().any(|it| it.split('=').next() == Some(flag))
    }

    fn make_secrets_private(&self) {
        let files = SECRET_FLAGS.iter().filter_map(|flag| self.value_of(flag));
        for file in files.filter(|file| Path::new(file).is_file()) {
            std::fs::set_permissions(file, Permissions::from_mode(0o600)).unwrap();
        }
    }

    /// The first token in `--admin-token-file` that may read the status.
    pub(super) fn admin_token(&self) -> Option<String> {
        let tokens = std::fs::read_to_string(self.value_of("--admin-token-file")?).ok()?;
        tokens.lines().find_map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
            [_, "read" | "full", token] => Some(token.to_owned()),
            _ => None,
        })
    }

    /// Replaces a flag that is written as `--flag=value`.
    pub fn set_flag(&mut self, flag: &str, value: &str) {
        self.remove_flag(flag);
        self.flags.push(format!("{flag}={value}"));
    }

    pub fn remove_flag(&mut self, flag: &str) {
        self.flags.retain(|it| it.split('=').next() != Some(flag));
    }

    /// Writes a file in the directory, and makes its path the value of `flag`.
    pub fn set_file_flag(&mut self, flag: &str, name: &str, content: &str) {
        let file = self.dir.join(name);
        std::fs::write(&file, content).unwrap();
        self.set_flag(flag, file.to_str().unwrap());
    }

    /// Gives the proxy an account of its own at the brokers.
    pub fn set_account(&mut self, key: &str, secret: &str) {
        self.set_flag("--access-key", key);
        self.set_file_flag("--secret-key-file", "secret", secret);
    }

    /// Replaces port 0, because any socket can get an ephemeral port during a restart. A start does
    /// this too, so only a test that needs the addresses earlier calls it.
    pub fn reserve_ports(&mut self) {
        for address in [&mut self.listen, &mut self.admin] {
            if address == ANY_PORT {
                let reserved = ReservedPorts::new(1);
                *address = reserved.address();
                self.resources.ports.push(Arc::new(reserved));
            }
        }
    }

    /// Gives the proxy other addresses from its next start on.
    pub fn change_ports(&mut self) {
        self.listen = ANY_PORT.to_owned();
        self.admin = ANY_PORT.to_owned();
    }

    /// Gives the proxy a range of ports for its brokers.
    pub fn reserve_broker_ports(&mut self, count: u16) {
        let ports = ReservedPorts::new(count);
        self.broker_ports = format!("{}-{}", ports.first, ports.first + count - 1);
        self.resources.ports.push(Arc::new(ports));
    }

    /// Whether `port` is in the range for brokers.
    pub fn has_broker_port(&self, port: u16) -> bool {
        let (first, last) = self.broker_ports.split_once('-').expect("a range of ports");
        (first.parse::<u16>().unwrap()..=last.parse().unwrap()).contains(&port)
    }

    /// Builds the command, removing inherited environment variables that would affect the proxy.
    pub fn command(&self) -> Command {
        self.make_secrets_private();
        let mut command = Command::new(&self.binary);
        if let Some(limit) = self.open_files {
            command = Command::new("sh");
            command.arg("-c").arg(format!(r#"ulimit -n {limit} && exec "$0" "$@""#));
            command.arg(&self.binary);
        } else if let Some(name) = self.host_name {
            command = Command::new("unshare");
            command.args(["--map-root-user", "--uts", "sh", "-c"]);
            command.arg(format!(r#"hostname {name} && exec "$0" "$@""#)).arg(&self.binary);
            command.env_remove("KUBERNETES_SERVICE_HOST");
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
        if !(self.has_default_journal || self.has_flag("--journal") || self.has_flag("--group")) {
            command.arg("--journal=false");
        }
        command.arg("--data-dir").arg(&self.data_dir).args(&self.flags);
        command
    }
}
