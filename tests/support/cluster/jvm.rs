//! Runs a stock server from the jars that tests/run.sh provides.

use std::fs;
use std::path::{Path, PathBuf};

use super::broker_config::{LONG_TIMEOUTS, QUICK_CHECK_BACKS};
use crate::child_guard::ChildGuard;

/// A small heap, fast startup, and the module access that a 4.x broker needs on a modern JDK.
pub const JVM_FLAGS: &[&str] = &[
    "-Xms256m",
    "-Xmx768m",
    "-XX:+UseSerialGC",
    "-XX:TieredStopAtLevel=1",
    "-XX:+UnlockDiagnosticVMOptions",
    "-XX:-BytecodeVerificationRemote",
    "-XX:-UsePerfData",
    "--add-exports=java.base/sun.nio.ch=ALL-UNNAMED",
    "--add-exports=java.base/jdk.internal.ref=ALL-UNNAMED",
    "--add-opens=java.base/java.nio=ALL-UNNAMED",
    "--add-opens=java.base/sun.nio.ch=ALL-UNNAMED",
];

/// Relative to a server's home directory.
pub(super) const ACCOUNTS_FILE: &str = "conf/plain_acl.yml";

/// Startup options for a stock name server or broker.
#[derive(Debug, Clone)]
pub struct StockOptions {
    /// Selects the jars, such as `4.9.7` or `5.3.3_broker`.
    pub release: String,
    /// Additional JVM flags, which take precedence.
    pub flags: Vec<String>,
    /// The content of `plain_acl.yml`.
    pub accounts: Option<String>,
    /// Lines of `broker.conf`.
    pub settings: String,
    /// Whether the servers also accept TLS, as they do by default. Generating their keys takes
    /// three quarters of their startup time.
    pub has_tls: bool,
}

impl StockOptions {
    pub fn new(release: &str) -> Self {
        Self {
            release: release.to_owned(),
            flags: Vec::new(),
            accounts: None,
            settings: LONG_TIMEOUTS.into(),
            has_tls: false,
        }
    }

    pub fn with_quick_check_backs(mut self) -> Self {
        self.settings += QUICK_CHECK_BACKS;
        self
    }

    /// Enables ACL. `accounts` is the content of `plain_acl.yml`.
    pub fn with_acl(mut self, accounts: &str) -> Self {
        self.accounts = Some(accounts.to_owned());
        self.settings += "aclEnable=true\n";
        self
    }
}

/// The environment variable that tests/run.sh sets to a version's `JARS` or `CLASSES` directory.
pub fn dir_variable(kind: &str, version: &str) -> String {
    format!("ROCKETMQ_TIMER_PROXY_TEST_{kind}_{}", version.replace('.', "_"))
}

/// Reads a path set by tests/run.sh. Panics if it is unset, so that no test is silently skipped.
pub fn from_env(name: &str) -> PathBuf {
    let value = std::env::var_os(name)
        .unwrap_or_else(|| panic!("{name} is not set: run ./tests/run.sh, which sets it"));
    PathBuf::from(value)
}

/// Creates a scratch directory that the caller must remove.
pub fn scratch_dir(prefix: &str) -> PathBuf {
    tempfile::Builder::new().prefix(prefix).tempdir().expect("a scratch directory").keep()
}

/// Runs a main class with this configuration, in a new home directory.
pub(super) fn spawn(options: &StockOptions, class: &str, config: &str) -> ChildGuard {
    let dir = scratch_dir("stock-server");
    let conf = dir.join("server.conf");
    fs::write(&conf, config).expect("server.conf is written");
    fs::create_dir_all(dir.join("conf")).expect("the conf directory is created");
    if let Some(accounts) = &options.accounts {
        fs::write(dir.join(ACCOUNTS_FILE), accounts).expect("plain_acl.yml is written");
    }
    for role in ["namesrv", "broker"] {
        let text = log_config(&dir.join(format!("{role}.log")));
        fs::write(dir.join(format!("conf/logback_{role}.xml")), text)
            .expect("logback file is written");
    }
    // Since 5.1, RocketMQ has its own copy of Logback, which by default opens dozens of files.
    let shaded_config = dir.join("conf/logback_shaded.xml");
    let text = log_config(&dir.join("server.log"));
    fs::write(&shaded_config, text.replace("ch.qos", "org.apache.rocketmq.logging.ch.qos"))
        .expect("logback file is written");
    // The guard ignores SIGTERM, and a JVM that inherits that cannot be shut down gracefully.
    let mut command = ["env", "--default-signal=TERM", "java"].map(String::from).to_vec();
    command.extend(JVM_FLAGS.iter().map(|&flag| flag.to_owned()));
    command.extend([
        format!("-Duser.home={}", dir.display()),
        format!("-Drmq.logback.configurationFile={}", shaded_config.display()),
    ]);
    if !options.has_tls {
        command.push("-Dtls.server.mode=disabled".to_owned());
    }
    command.extend(options.flags.iter().cloned());
    command.extend([
        "-cp".to_owned(),
        format!("{}/*", from_env(&dir_variable("JARS", &options.release)).display()),
        class.to_owned(),
        "-c".to_owned(),
        conf.display().to_string(),
    ]);
    let home = dir.display().to_string();
    ChildGuard::spawn(&command, &[("ROCKETMQ_HOME", &home)], dir)
}

pub fn log_config(log: &Path) -> String {
    format!(
        "<configuration><appender name=\"file\" class=\"ch.qos.logback.core.FileAppender\">\
         <file>{}</file><encoder><pattern>%d %p %t %m%n</pattern></encoder></appender>\
         <root level=\"WARN\"><appender-ref ref=\"file\"/></root></configuration>",
        log.display()
    )
}
