//! Completes a suggested command, so that it works in the shell that ran this one.

use crate::util::shell::{flag_with_value, quote, replace_commands};

/// They select the proxy and the token.
const CONNECTION_FLAGS: [&str; 4] = ["--admin", "--token-file", "--admin-ca", "--settings"];
/// These commands do not use the admin API.
const OFFLINE_COMMANDS: [&str; 2] = ["check", "send"];
/// These act on one proxy, not on its group.
const PROXY_COMMANDS: [&str; 4] = ["evacuate", "handoff", "journal", "peers"];

/// Adds the program and the connection flags as the user has typed them.
#[derive(Debug)]
pub(super) struct CommandCompleter {
    program: String,
    flags: Vec<(&'static str, String)>,
    /// The address of the peer that the commands concern.
    peer: Option<String>,
}

impl CommandCompleter {
    pub(super) fn current() -> Self {
        Self::of(std::env::args_os().map(|it| it.to_string_lossy().into_owned()))
    }

    fn of(mut words: impl Iterator<Item = String>) -> Self {
        let program = words.next().unwrap_or_else(|| env!("CARGO_PKG_NAME").to_owned());
        let mut flags = Vec::new();
        while let Some(word) = words.next() {
            let (name, value) = word.split_once('=').unzip();
            let name = name.unwrap_or(&word);
            if let Some(flag) = CONNECTION_FLAGS.into_iter().find(|it| *it == name) {
                let value = value.map(str::to_owned).or_else(|| words.next());
                flags.extend(value.map(|it| (flag, it)));
            }
        }
        Self { program, flags, peer: None }
    }

    pub(super) fn about_peer(self, admin: &str) -> Self {
        Self { peer: Some(admin.to_owned()), ..self }
    }

    /// `command` starts with the name of a subcommand.
    pub(super) fn complete(&self, command: &str) -> String {
        let (name, arguments) = command.split_once(' ').unzip();
        let name = name.unwrap_or(command);
        let mut flags = self.flags.clone();
        if OFFLINE_COMMANDS.contains(&name) {
            flags.retain(|(flag, _)| *flag == "--settings");
        } else if let Some(peer) = self.peer.as_ref().filter(|_| PROXY_COMMANDS.contains(&name)) {
            flags.retain(|(flag, _)| *flag != "--admin");
            flags.push(("--admin", peer.clone()));
        }
        let mut words = vec![quote(&self.program), name.to_owned()];
        words.extend(flags.iter().map(|(flag, value)| flag_with_value(flag, value)));
        if let Some(arguments) = arguments {
            // No flag may follow the separator.
            let at = if command.contains(" -- ") { words.len() } else { 2 };
            words.insert(at, arguments.to_owned());
        }
        words.join(" ")
    }

    /// Completes each backquoted command.
    pub(super) fn complete_all(&self, text: &str) -> String {
        replace_commands(text, |command| self.complete(command))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_reaches_the_same_proxy_with_the_same_token() {
        let words = ["./proxy", "status", "--local", "--admin", "a:1", "--token-file=my token"];
        let completer =
            CommandCompleter::of(words.into_iter().map(str::to_owned)).about_peer("b:2");
        assert_eq!(
            completer.complete_all("Run `resume T`, or `check`."),
            "Run `./proxy resume T --admin a:1 --token-file 'my token'`, or `./proxy check`."
        );
        assert!(completer.complete("redirect -- -x off").ends_with("'my token' -- -x off"));
        assert_eq!(
            completer.complete("handoff"),
            "./proxy handoff --token-file 'my token' --admin b:2"
        );
    }
}
