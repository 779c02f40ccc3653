//! A proxy's host: a directory with a settings file, in front of a scripted cluster.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use tokio::runtime::Runtime;

use super::{ENV_PREFIX, proxy};
use crate::support::command::Output;
use crate::support::peer::ScriptedPeer;
use crate::support::process::{ProxyProcess, Settings};
use crate::support::route::Routes;
use crate::support::settle::{AdminServer, Goal, await_proxies};

pub(super) const TOKEN: &str = "9b2d4e8c7a615f30";

pub(super) struct Host {
    dir: tempfile::TempDir,
    pub(super) namesrv: ScriptedPeer,
    pub(super) broker: ScriptedPeer,
    pub(super) runtime: Runtime,
    upstream: String,
}

impl Host {
    pub(super) fn new() -> Self {
        let runtime = Runtime::new().unwrap();
        let broker = runtime.block_on(ScriptedPeer::broker());
        let namesrv = runtime.block_on(Routes::single(&broker.address()).serve());
        let upstream = namesrv.address();
        let host = Self { dir: tempfile::tempdir().unwrap(), namesrv, broker, runtime, upstream };
        // It gets the secrets.
        std::fs::set_permissions(&host.dir, Permissions::from_mode(0o700)).unwrap();
        host.write("settings", "");
        host.set("NAMESRV", &host.namesrv.address());
        host.set_path("DATA_DIR", "data");
        host.set("LISTEN", "127.0.0.1:0");
        host.set("ADMIN", "127.0.0.1:0");
        host.set("BROKER_PORTS", "0");
        host.set("MIN_FREE", "0B");
        host.set("JOURNAL", "false");
        host
    }

    /// Makes this host use the cluster of another one.
    pub(super) fn beside(mut self, other: &Self) -> Self {
        self.upstream = other.upstream.clone();
        self.set("NAMESRV", &self.upstream);
        self
    }

    pub(super) fn with_tokens() -> Self {
        let host = Self::new();
        host.write("tokens", format!("viewer read 6f1c0a0e5d7b4f0f\noperators full {TOKEN}\n"));
        host.set_path("ADMIN_TOKEN_FILE", "tokens");
        host
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub(super) fn write(&self, name: &str, contents: impl AsRef<[u8]>) {
        std::fs::write(self.path(name), contents).unwrap();
    }

    pub(super) fn set(&self, name: &str, value: &str) {
        let start = format!("{ENV_PREFIX}{name}=");
        let old = std::fs::read_to_string(self.path("settings")).unwrap();
        let kept: String =
            old.split_inclusive('\n').filter(|line| !line.starts_with(&start)).collect();
        self.write("settings", format!("{kept}{start}'{value}'\n"));
    }

    pub(super) fn set_path(&self, name: &str, file: &str) {
        self.set(name, self.path(file).to_str().unwrap());
    }

    /// Starts a proxy on free ports, writes them to the settings, and waits until it has settled.
    pub(super) fn start(&self) -> ProxyProcess {
        let proxy = self.start_unsettled();
        // A proxy without tokens ignores it.
        let admin = AdminServer { address: proxy.admin.clone(), token: Some(TOKEN.to_owned()) };
        await_proxies(&[admin], Goal::Settled);
        proxy
    }

    /// For a proxy whose status needs TLS or another token.
    pub(super) fn start_unsettled(&self) -> ProxyProcess {
        let settings = Settings::new(crate::BINARY, &self.upstream, self.dir.path());
        let proxy = ProxyProcess::start_unsettled(
            settings.flags(&["--settings", self.path("settings").to_str().unwrap()]),
        );
        self.set("LISTEN", &proxy.namesrv);
        self.set("ADMIN", &proxy.admin);
        proxy
    }

    /// `line` has arguments that are separated by spaces.
    pub(super) fn command(&self, line: &str) -> Command {
        let mut command = proxy(&line.split(' ').collect::<Vec<_>>());
        command.current_dir(&self.dir).env(format!("{ENV_PREFIX}SETTINGS"), "settings");
        command
    }

    #[track_caller]
    pub(super) fn expect(&self, line: &str, code: i32, expected: &str) -> String {
        expect(&mut self.command(line), code, expected)
    }
}

/// Asserts the exit code and a part of the output, and returns stdout followed by stderr.
#[track_caller]
pub(super) fn expect(command: &mut Command, code: i32, expected: &str) -> String {
    let output = Output::of(command);
    let printed = output.text();
    assert_eq!(output.code, Some(code), "{command:?}: {printed}");
    assert!(printed.contains(expected), "{command:?}: expected {expected:?} in {printed}");
    printed
}

pub(super) fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect()
}
