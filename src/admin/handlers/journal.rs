//! Handlers that show the journal queues and run the operator's commands on this proxy.

use axum::Json;
use axum::extract::State;

use super::extract::ApiCall;
use super::{AdminServices, Api, Reply};
use crate::api::journal::{JournalQuery, Journals, QueueQuery};
use crate::api::problem::Problem;
use crate::journal::Journal;
use crate::task::spawn_boxed;

type CommandReply = Result<Json<Journals>, Problem>;

pub(crate) async fn list(State(api): Api, mut call: ApiCall) -> Reply<Journals> {
    call.run_on_all(async { Ok(Journals { journals: api.status.journals() }) }).await
}

pub(crate) async fn retire(State(api): Api, call: ApiCall) -> CommandReply {
    let JournalQuery { name } = call.query()?;
    // The command must finish even if the caller gives up.
    let retire = async move { change_roster(&api, journal(&api)?.retire(&name)).await };
    spawn_boxed(retire).await.map_err(Problem::internal)?
}

pub(crate) async fn drop_queue(State(api): Api, call: ApiCall) -> CommandReply {
    let QueueQuery { name, broker } = call.query()?;
    change_roster(&api, journal(&api)?.drop_queue(&name, &broker)).await
}

pub(crate) async fn compact(State(api): Api, call: ApiCall) -> CommandReply {
    let JournalQuery { name } = call.query()?;
    respond(&api, journal(&api)?.compact(&name))
}

pub(crate) async fn force_takeover(State(api): Api, call: ApiCall) -> CommandReply {
    let JournalQuery { name } = call.query()?;
    respond(&api, journal(&api)?.force_takeover(&name))
}

pub(crate) async fn acknowledge_loss(State(api): Api, call: ApiCall) -> CommandReply {
    let JournalQuery { name } = call.query()?;
    change_roster(&api, journal(&api)?.acknowledge_loss(&name)).await
}

fn journal(api: &AdminServices) -> Result<&Journal, Problem> {
    let disabled = || Problem::conflict("this proxy runs without a journal");
    api.status.journal.as_deref().ok_or_else(disabled)
}

/// Runs a command and tells the peers what it has changed, because the operator's next command may
/// go to one of them. A command that fails may have changed the roster too.
async fn change_roster(
    api: &AdminServices,
    command: impl Future<Output = anyhow::Result<()>>,
) -> CommandReply {
    let overrides = &api.status.overrides;
    let version = overrides.version();
    let result = command.await;
    if overrides.version() != version {
        // A peer that misses this catches up in its next synchronization.
        drop(api.peers.push_overrides(&overrides.current()).await);
    }
    respond(api, result)
}

fn respond(api: &AdminServices, result: anyhow::Result<()>) -> CommandReply {
    result.map_err(|err| Problem::conflict(err.to_string()))?;
    Ok(Json(Journals { journals: api.status.journals() }))
}
