//! Records an evacuation target that receives named messages but is not a peer. Later sends with
//! those names cannot reach it.

use std::sync::Arc;

use anyhow::{Context, anyhow};

use crate::overrides::store::OverrideStore;
use crate::overrides::{Override, explain_name_target};
use crate::peers::Peers;
use crate::store::MessagePage;
use crate::transfer::target::{EvacuationTarget, TargetClient};

/// Adds the target to the overrides. Call this before the page is sent.
///
/// Fails unless every peer has the entry, because this proxy may fail or leave the group
/// afterwards. The entry stays even if the target rejects the page, because a peer may be
/// evacuating to it too.
pub(super) async fn record(
    page: &MessagePage,
    (to, target): (&EvacuationTarget, &TargetClient),
    overrides: &Arc<OverrideStore>,
    peers: &Arc<Peers>,
) -> anyhow::Result<()> {
    let store = target.store.clone();
    let has_names = page.messages.iter().any(|(_, held)| held.hold.name().is_some());
    if !has_names || peers.is_store_in_group(&store) {
        return Ok(());
    }
    // A peer on a new directory is not a member until it responds.
    let responses = peers.fetch_overrides().await;
    if peers.is_store_in_group(&store) {
        return Ok(());
    }
    responses.into_complete().map_err(explain_missing_peer)?;
    // Set the entry for every page, so that it supersedes an earlier removal at a peer.
    let entry = Override::NameTarget(Some(to.name.clone()));
    let now_ms = overrides.now_ms();
    let saved = overrides.change(move |all| all.set(&store, entry, now_ms)).await;
    saved.context("cannot write steering.json")?;
    let pushed = peers.push_overrides(&overrides.current()).await.into_complete();
    pushed.map(drop).map_err(|cause| mention_entry(explain_missing_peer(cause), to, overrides))
}

/// Adds to `err` how to remove the target's entry, which remains after a failed page.
pub(super) fn mention_entry(
    err: anyhow::Error,
    to: &EvacuationTarget,
    overrides: &OverrideStore,
) -> anyhow::Error {
    if overrides.snapshot().name_targets.values().any(|address| *address == to.name) {
        return anyhow!("{err:#}; {}", explain_name_target(&to.name));
    }
    err
}

fn explain_missing_peer(cause: anyhow::Error) -> anyhow::Error {
    anyhow!(
        "it is not a peer, so every peer must learn that it has named messages: {cause}. Start \
         that peer. If it is gone permanently, restart the other proxies without it in --peers or \
         --group, and run `peers --remove`"
    )
}
