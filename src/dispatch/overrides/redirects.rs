//! Keeps redirects pointing to brokers that exist, and formats the command that sets one.

use super::{Override, Overrides};
use crate::clock::EpochMs;

impl Overrides {
    /// Points the redirects that lead to `old` to `new`, because deliveries follow only one.
    pub(crate) fn replace_target(&mut self, old: &str, new: &str, now_ms: EpochMs) {
        let affected = self.redirects.iter().filter(|(_, to)| *to == old);
        for from in affected.map(|(from, _)| from.clone()).collect::<Vec<_>>() {
            let value = if from == new {
                Override::Redirect(None)
            } else if self.is_forced(&from) {
                Override::ForcedRedirect(new.to_owned())
            } else {
                Override::Redirect(Some(new.to_owned()))
            };
            self.set(&from, value, now_ms);
        }
    }
}

/// The subcommand and its arguments, ready to be pasted into a shell.
pub(crate) fn redirect_command(from: &str, to: &str) -> String {
    format!("redirect {} {}", shell_word(from), shell_word(to))
}

fn shell_word(text: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.:@%/".contains(&byte);
    match !text.is_empty() && text.bytes().all(is_plain) {
        true => text.to_owned(),
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_target_leaves_no_chain_or_loop() {
        let mut all = Overrides::default();
        all.set("plain", Override::Redirect(Some("old".into())), 1);
        all.set("forced", Override::ForcedRedirect("old".into()), 1);
        all.set("new", Override::Redirect(Some("old".into())), 1);
        all.set("other", Override::Redirect(Some("x".into())), 1);
        all.replace_target("old", "new", 2);
        let redirects: Vec<_> = all.redirects.iter().map(|(a, b)| format!("{a}>{b}")).collect();
        assert_eq!(redirects, ["forced>new", "other>x", "plain>new"]);
        assert!(all.is_forced("forced") && !all.is_forced("plain"));
    }

    #[test]
    fn a_name_cannot_inject_a_shell_command() {
        assert_eq!(redirect_command("a'; b", "broker-c"), r"redirect 'a'\''; b' broker-c");
    }
}
