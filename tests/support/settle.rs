//! Waits until proxies have finished their background work, by the list `unfinished` of their
//! status.

use std::cell::RefCell;

use serde_json::Value;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::TEST_TIMEOUT;
use crate::child_guard::poll_until;
use crate::http::{Request, Response};

/// What a wait ends with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Goal {
    /// Nothing is listed, except work that a fault blocks.
    Settled,
    /// Nothing is listed. After a fault, work stays listed as blocked until its next attempt.
    Recovered,
}

/// The admin server of a running proxy.
#[derive(Debug, Clone)]
pub struct AdminServer {
    pub address: String,
    pub token: Option<String>,
}

/// One proxy's report about itself.
struct Report {
    unfinished: Vec<Value>,
    queues: Vec<Value>,
}

impl AdminServer {
    /// Waits on another thread, because the proxy and its mock servers may need this one.
    pub async fn settle(self) {
        let (done, settled) = tokio::sync::oneshot::channel();
        std::thread::spawn(move || {
            await_proxies(&[self], Goal::Settled);
            done.send(())
        });
        settled.await.expect("the proxy settles");
    }

    fn get(&self, path: &str) -> Result<Response, String> {
        let mut request = Request::get(path).local();
        if let Some(token) = &self.token {
            request = request.token(token);
        }
        // A proxy whose fence is raised closes the connection.
        let response = request.blocking_send(&self.address).map_err(|err| format!("{err:#}"))?;
        assert_ne!(response.status, 401, "no token may read the status: {response:?}");
        Ok(response)
    }

    fn report(&self) -> Result<Report, String> {
        let response = self.get("/api/v1/status")?;
        if response.status != 200 {
            return Err(format!("{}: {response:?}", self.address));
        }
        let status = response.json();
        let queues = status["journals"].as_array().cloned().unwrap_or_default();
        let unfinished =
            status["unfinished"].as_array().expect("a list of unfinished work").clone();
        Ok(Report { unfinished, queues })
    }

    /// Returns the proxy's journal queues, or why it has not reached the goal.
    fn check(&self, goal: Goal) -> Result<Vec<Value>, String> {
        let Report { mut unfinished, queues } = self.report()?;
        if goal == Goal::Settled {
            unfinished.retain(|it| it["blockedBy"].is_null());
        }
        if unfinished.is_empty() {
            Ok(queues)
        } else {
            Err(format!("{} lists {}", self.address, Value::Array(unfinished)))
        }
    }
}

/// Waits until each proxy has reached the goal, and has applied the entries that the owners of its
/// journal queues had written by then.
#[track_caller]
pub fn await_proxies(proxies: &[AdminServer], goal: Goal) {
    let flavor = Handle::try_current().map(|it| it.runtime_flavor()).ok();
    assert_ne!(flavor, Some(RuntimeFlavor::CurrentThread), "the wait would stop the mock servers");
    let caller = std::panic::Location::caller();
    let obstacle = RefCell::new(String::new());
    // The owners' rows are kept between attempts, because under load a standby is always behind
    // the latest ones.
    let mut owned = Vec::new();
    let attempt = || {
        let result = check_group(proxies, goal, &mut owned);
        result.map_err(|why| obstacle.replace(why)).ok()
    };
    poll_until(TEST_TIMEOUT, || format!("{goal:?} at {caller}: {}", obstacle.borrow()), attempt);
}

fn check_group(proxies: &[AdminServer], goal: Goal, owned: &mut Vec<Value>) -> Result<(), String> {
    let queues = check_each(proxies, goal)?;
    let owners = Vec::from_iter(queues.iter().filter(|it| it["role"] == "owner"));
    owned.retain(|old| owners.iter().any(|it| is_same_row(it, old)));
    for owner in owners {
        if !owned.iter().any(|old| is_same_row(owner, old)) {
            owned.push(owner.clone());
        }
    }
    let mut has_standbys = false;
    for owner in owned.iter() {
        let is_other = |it: &&Value| is_same_queue(it, owner) && it["name"] != owner["name"];
        for standby in queues.iter().filter(is_other) {
            if !has_applied(standby, owner) {
                return Err(format!("{standby} is behind {owner}"));
            }
            has_standbys = true;
        }
    }
    if has_standbys {
        // Their last entries may have caused more work since the lists were read.
        check_each(proxies, goal)?;
    }
    Ok(())
}

fn check_each(proxies: &[AdminServer], goal: Goal) -> Result<Vec<Value>, String> {
    let mut queues = Vec::new();
    for proxy in proxies {
        queues.extend(proxy.check(goal)?);
    }
    Ok(queues)
}

fn has_applied(standby: &Value, owner: &Value) -> bool {
    standby["role"] == "standby"
        && standby["owner"] == owner["name"]
        && standby["appliedOffset"].as_u64() >= owner["appliedOffset"].as_u64()
}

fn is_same_queue(a: &Value, b: &Value) -> bool {
    a["journal"] == b["journal"] && a["broker"] == b["broker"]
}

fn is_same_row(a: &Value, b: &Value) -> bool {
    is_same_queue(a, b) && a["name"] == b["name"]
}
