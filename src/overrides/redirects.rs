//! Keeps redirects pointing to brokers that exist, and formats the command that sets one.

use std::collections::BTreeMap;

use super::{Override, Overrides};
use crate::clock::EpochMs;
use crate::util::shell::ShellCommand;

/// The number of brokers that a suggestion lists.
const MAX_LISTED: usize = 8;

impl Overrides {
    /// Records a rename, and redirects all former names of the broker to the new one.
    pub(crate) fn follow_rename(&mut self, old: &str, new: &str, now_ms: EpochMs) {
        self.record_rename(old, new, now_ms);
        self.replace_target(old, new, now_ms);
        // An operator's choice takes precedence.
        if !self.redirects.contains_key(old) {
            self.set(old, Override::Redirect(Some(new.to_owned())), now_ms);
        }
    }

    /// Changes every redirect target from `old` to `new`. Deliveries do not follow redirect chains.
    pub(crate) fn replace_target(&mut self, old: &str, new: &str, now_ms: EpochMs) {
        let affected = self.redirects.iter().filter(|(_, to)| *to == old);
        for from in affected.map(|(from, _)| from.clone()).collect::<Vec<_>>() {
            let value = if from == new {
                Override::Redirect(None)
            } else if self.is_forced(&from) {
                Override::ForcedRedirect(new.to_owned())
            } else if self.is_permanent(&from) {
                Override::PermanentRedirect(new.to_owned())
            } else {
                Override::Redirect(Some(new.to_owned()))
            };
            self.set(&from, value, now_ms);
        }
    }

    /// Removes a broker's redirect. Its former names are redirected back to the broker if they had
    /// the same target.
    pub(crate) fn remove_redirect(&mut self, broker: &str, now_ms: EpochMs) {
        let target = self.redirects.get(broker).cloned();
        for (former, current) in self.renamed.clone() {
            if current == broker
                && target.is_some()
                && self.redirects.get(&former) == target.as_ref()
            {
                self.set(&former, Override::Redirect(Some(current)), now_ms);
            }
        }
        self.set(broker, Override::Redirect(None), now_ms);
    }
}

/// The subcommand and its arguments, ready to be pasted into a shell.
pub(crate) fn redirect_command(from: &str, to: &str) -> ShellCommand {
    ShellCommand::new("redirect").argument(from).argument(to)
}

/// Picks another master in `cluster`. If `cluster` is `None`, picks one only if all masters are in
/// the same cluster. `masters` maps each master to its cluster.
pub(crate) fn default_target<'a>(
    from: &str,
    cluster: Option<&String>,
    masters: &'a BTreeMap<String, String>,
) -> Option<&'a String> {
    let only = masters.values().next().filter(|first| masters.values().all(|it| it == *first));
    let cluster = cluster.or(only)?;
    masters.iter().find(|(name, its)| *name != from && *its == cluster).map(|(name, _)| name)
}

/// Formats a redirect command in backticks. Without `to`, it uses a placeholder and lists the
/// masters to choose from.
pub(crate) fn suggest_redirect(
    from: &str,
    to: Option<&String>,
    masters: &BTreeMap<String, String>,
) -> String {
    if let Some(to) = to {
        return format!("`{}`", redirect_command(from, to));
    }
    let describe = |(name, cluster)| format!("{name} in cluster {cluster}");
    let listed: Vec<_> = masters.iter().take(MAX_LISTED).map(describe).collect();
    format!("`{}` with a broker such as {}", redirect_command(from, "TARGET"), listed.join(" or "))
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
    fn a_former_name_returns_to_its_broker_when_the_redirect_is_removed() {
        let mut all = Overrides::default();
        all.record_rename("old", "new", 1);
        for from in ["old", "new", "unrelated"] {
            all.set(from, Override::Redirect(Some("other".into())), 2);
        }
        all.remove_redirect("new", 3);
        let redirects: Vec<_> = all.redirects.iter().map(|(a, b)| format!("{a}>{b}")).collect();
        assert_eq!(redirects, ["old>new", "unrelated>other"]);
    }

    #[test]
    fn a_target_in_another_cluster_is_never_suggested() {
        let suggest = |cluster: Option<&str>, masters: &[(&str, &str)]| {
            let masters = masters.iter().map(|&(name, of)| (name.into(), of.into())).collect();
            let to = default_target("x", cluster.map(String::from).as_ref(), &masters);
            suggest_redirect("x", to, &masters)
        };
        let two = [("a", "C"), ("b", "D")];
        let choice = "`redirect x TARGET` with a broker such as a in cluster C or b in cluster D";
        assert_eq!(suggest(Some("D"), &two), "`redirect x b`");
        assert_eq!(suggest(Some("E"), &two), choice);
        assert_eq!(suggest(None, &two), choice);
        assert_eq!(suggest(None, &[("a", "C"), ("b", "C")]), "`redirect x a`");
    }

    #[test]
    fn a_name_cannot_inject_a_shell_command() {
        assert_eq!(
            redirect_command("a'; b", "broker-c").to_string(),
            r"redirect 'a'\''; b' broker-c"
        );
    }
}
