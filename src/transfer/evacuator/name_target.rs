//! Records a target that gets named messages, and that the sends of their names do not reach.

use std::sync::Arc;

use anyhow::{Context, anyhow};

use crate::dispatch::override_store::OverrideStore;
use crate::dispatch::overrides::Override;
use crate::peers::Peers;
use crate::store::MessagePage;
use crate::transfer::target::{EvacuationTarget, TargetClient};

/// An entry that the overrides did not have before the current page.
pub(super) struct NewNameTarget {
    store: String,
}

/// Call it before the page is sent. Fails unless every peer has the entry, because this proxy may
/// be lost, or leave them, at any time after that.
pub(super) async fn record(
    page: &MessagePage,
    (to, target): (&EvacuationTarget, &TargetClient),
    overrides: &Arc<OverrideStore>,
    peers: &Arc<Peers>,
) -> anyhow::Result<Option<NewNameTarget>> {
    let store = target.store.clone().unwrap_or_else(|| to.name.clone());
    if page.messages.iter().all(|(_, held)| held.hold.name().is_none()) {
        return Ok(None);
    }
    if !peers.reaches_store(&store) {
        // A peer on a new directory is not a member until it responds.
        peers.fetch_overrides().await;
    }
    if peers.reaches_store(&store) {
        return Ok(None);
    }
    let is_new = !overrides.snapshot().name_targets.contains_key(&store);
    let new = is_new.then(|| NewNameTarget { store: store.clone() });
    // Again for each page, so that no earlier removal at a peer wins.
    let entry = Override::NameTarget(Some(to.name.clone()));
    let now_ms = overrides.now_ms();
    let saved = overrides.change(move |all| all.set(&store, entry, now_ms)).await;
    saved.context("cannot write steering.json")?;
    let Err(cause) = peers.push_overrides(&overrides.current()).await else { return Ok(new) };
    undo(new, overrides).await;
    Err(anyhow!(
        "it is not a peer, so every peer must learn that it has named messages: {cause}. Start \
         that peer, or remove it with `peers --remove`"
    ))
}

/// Call it if the target has got no message. After an error, the entry stays for the operator.
pub(super) async fn undo(new: Option<NewNameTarget>, overrides: &Arc<OverrideStore>) {
    if let Some(new) = new {
        drop(overrides.remove_name_targets(|store, _| store == new.store).await);
    }
}
