//! Removes repeated client ids from a broker's list of a group's consumers.
//!
//! A consumer that moves to another proxy stays registered on its former connection for up to two
//! minutes. Its group would assign queues to that entry, and nobody would consume them.

use std::collections::HashSet;

use serde_json::Value;

use crate::remoting::command::Command;

/// Leaves a response without repeated ids as it is.
pub(crate) fn without_repeated_consumers(mut response: Command) -> Command {
    let Ok(mut body) = serde_json::from_slice::<Value>(&response.body) else { return response };
    let Some(Value::Array(ids)) = body.get_mut("consumerIdList") else { return response };
    let (count, mut seen) = (ids.len(), HashSet::new());
    ids.retain(|id| seen.insert(id.clone()));
    if ids.len() < count {
        response.body = body.to_string().into();
    }
    response
}
