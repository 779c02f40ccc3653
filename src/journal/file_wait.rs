//! Keeps a new directory from being ready while a peer may have the only copy of a saved file.

use std::io;
use std::sync::atomic::Ordering;

use super::peer_responses::PeerResponses;
use super::service::Journal;

const NO_RESPONSE: &str = "it gives no valid response";

impl Journal {
    /// Records in the journal whether this proxy has saved files.
    pub(crate) async fn record_saved_files(&self, has_files: bool) -> io::Result<()> {
        let overrides = &self.context.parts.overrides;
        let name = self.context.settings.name.clone();
        // A peer may still have the copies from this proxy's former directory.
        let is_premature = !has_files && !self.has_started.load(Ordering::Acquire);
        if is_premature || overrides.snapshot().has_saved_files(&name) == has_files {
            return Ok(());
        }
        let now_ms = overrides.now_ms();
        overrides.change(move |all| all.set_saved_files(&name, has_files, now_ms)).await?;
        self.wake_all();
        Ok(())
    }

    /// Call it after a stop has moved all files. The queues are released by then, so only the peers
    /// can journal that. If that fails, new directories wait for this proxy.
    pub(crate) async fn announce_moved_files(&self) {
        let parts = &self.context.parts;
        if parts.overrides.snapshot().has_had_saved_files(&self.context.settings.name)
            && self.record_saved_files(false).await.is_ok()
            && let Err(cause) = parts.peers.push_overrides(&parts.overrides.current()).await
        {
            tracing::debug!(cause, "cannot tell every peer that the saved files have moved");
        }
    }

    /// Set while a peer may have the only copy of a saved file, and this directory is new.
    pub(crate) fn explain_file_wait(&self) -> Option<String> {
        let name = &self.context.settings.name;
        let skipped = self.skipped_file_waits.lock().clone();
        if !self.is_new() || skipped.contains(name) {
            return None;
        }
        let responses = self.peer_responses.lock();
        let responses = responses.as_ref()?;
        let mut problems = responses.file_problems.iter().filter(|(it, _)| !skipped.contains(*it));
        let problem = problems.find_map(|(peer, cause)| Some((peer.clone(), cause.clone()?)));
        let awaited = || self.awaited_peer(responses).filter(|_| skipped.is_empty());
        let (peer, cause) = problem.or_else(awaited)?;
        Some(format!(
            "the peer {peer} may have the only copy of a saved file: {cause}. Keep its data \
             directory. This new proxy is not ready until that ends, unless \
             you run `journal --force-takeover {name}`"
        ))
    }

    /// A peer that does not respond and may have files or their copies, and the cause of the wait.
    fn awaited_peer(&self, responses: &PeerResponses) -> Option<(String, String)> {
        if let Some(peer) = &responses.unchecked {
            return Some((peer.clone(), NO_RESPONSE.to_owned()));
        }
        let overrides = self.context.parts.overrides.snapshot();
        let has_left = |name: &str| self.context.parts.peers.members.has_departed(name);
        let is_checked = |name: &str| responses.responding.get(name).is_some_and(|it| !it.new);
        let owner =
            overrides.proxies_with_saved_files().find(|it| !is_checked(it) && !has_left(it))?;
        // A host name can resolve to only some of the proxies.
        let is_missing = |name: &&String| {
            **name != self.context.settings.name
                && !responses.responding.contains_key(*name)
                && !has_left(name)
        };
        let peer = overrides.members().find(is_missing).or(responses.absent.as_ref())?;
        Some((peer.clone(), format!("{NO_RESPONSE}, and the journal says that {owner} has files")))
    }

    /// Ends the wait for this peer and for those that do not respond. This proxy's name stands for
    /// all.
    pub(super) fn skip_file_wait(&self, name: &str) -> bool {
        let may_wait_for = |it: &PeerResponses| {
            self.awaited_peer(it).is_some()
                || it.file_problems.get(name).is_some_and(Option::is_some)
        };
        let is_named = name == self.context.settings.name
            || self.peer_responses.lock().as_ref().is_some_and(may_wait_for);
        let is_skipped = is_named && self.explain_file_wait().is_some();
        self.skipped_file_waits.lock().extend(is_skipped.then(|| name.to_owned()));
        is_skipped
    }
}
