//! Copies the cancel records of an evacuating proxy to its target, so that importing an older
//! export there restores no cancelled message. Each line of a request is one record in Base64.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::TransferError;
use super::target::{EvacuationTarget, TargetClient};
use crate::peers::Peers;
use crate::store::CancelRecord;
use crate::timers::TimerService;

const MAX_RECORDS_PER_REQUEST: usize = 50_000;

pub(super) async fn send(timers: &TimerService, target: &TargetClient) -> anyhow::Result<()> {
    // Cancels that are still queued count too.
    timers.store.sync().await?;
    let now_ms = timers.now_ms();
    let mut unsent = vec![CancelRecord::forgotten(now_ms)];
    // Transactions cancelled before the upgrade are only in the history, which is not transferred.
    let unrecorded =
        timers.settings.attempts.upgraded_ms().map(CancelRecord::unrecorded_transactions);
    unsent.extend(unrecorded.filter(|it| it.latest_due_ms > now_ms));
    let mut cursor = Some(now_ms);
    while let Some(from_ms) = cursor {
        let (records, next_ms) = timers.store.list_cancels(None, from_ms).await?;
        unsent.extend(records);
        for chunk in unsent.chunks(MAX_RECORDS_PER_REQUEST) {
            let lines: String =
                chunk.iter().map(|it| STANDARD.encode(it.export()) + "\n").collect();
            target.import_cancels(lines).await?;
        }
        unsent.clear();
        cursor = next_ms;
    }
    Ok(())
}

/// Sends this proxy's cancel records to one peer before it leaves the group, so that imports and
/// check-backs still find them. Sync the store first.
pub(crate) async fn send_to_any_peer(timers: &TimerService, peers: &Peers) -> anyhow::Result<()> {
    if !has_records(timers).await? {
        return Ok(());
    }
    let mut result = Ok(());
    for (store, member) in peers.table().members.all().clone() {
        let to = EvacuationTarget { name: member.name, token: None };
        let sent =
            async { send(timers, &TargetClient::connect(peers, &to, Some(&store)).await?).await };
        match sent.await {
            Ok(()) => return Ok(()),
            Err(err) => result = Err(err),
        }
    }
    result
}

/// Whether there is any cancel record, including markers for lost or unrecorded cancels.
async fn has_records(timers: &TimerService) -> anyhow::Result<bool> {
    let mut cursor = Some(timers.now_ms());
    while let Some(from_ms) = cursor {
        let (records, next_ms) = timers.store.list_cancels(None, from_ms).await?;
        if !records.is_empty() {
            return Ok(true);
        }
        cursor = next_ms;
    }
    Ok(false)
}

/// Reads the body of one request.
pub(super) fn parse(body: &[u8]) -> Result<Vec<CancelRecord>, TransferError> {
    let lines = body.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let parse = |line| CancelRecord::import(&STANDARD.decode(line).ok()?);
    let records: Option<Vec<_>> = lines.take(MAX_RECORDS_PER_REQUEST + 1).map(parse).collect();
    records.filter(|records| records.len() <= MAX_RECORDS_PER_REQUEST).ok_or(
        TransferError::Conflict(
            "expected at most 50000 cancel records, as an evacuation sends them",
        ),
    )
}
