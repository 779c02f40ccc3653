//! Decides when a proxy without a token file requires its generated token.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;

use super::{App, AppContext};
use crate::task::{JoinSetExt, spawn_blocking};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const NO_TOKEN: &str = "cannot generate an admin token; set --admin-token-file";

impl App {
    /// Call it before the admin port is served.
    pub(super) fn start_generated_token(&mut self) -> anyhow::Result<()> {
        let context = Arc::clone(&self.context);
        let AppContext { settings, credentials, store, .. } = &*self.context;
        let token = Arc::clone(&credentials.generated_token);
        if credentials.tokens.is_some() {
            return Ok(());
        }
        if token.is_saved() || !settings.admin.ip().is_loopback() || settings.tls_or_acl_restricts()
        {
            return token.require(store.disk()).context(NO_TOKEN);
        }
        // A peer may require it before this proxy does.
        if settings.has_only_local_peers() {
            token.load().context(NO_TOKEN)?;
        }
        self.tasks.spawn_long_lived(async move {
            while !context.serves_broker_with_acl() {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
            spawn_blocking(move || token.require(context.store.disk())).await?.context(NO_TOKEN)
        });
        Ok(())
    }
}

impl AppContext {
    /// The name servers may also list other teams' clusters, whose ACL does not count. A peer may
    /// have clients of any cluster.
    fn serves_broker_with_acl(&self) -> bool {
        let masters = self.brokers.health(None);
        let may_be_used = !self.settings.peers.is_empty() || masters.values().all(|it| it.has_acl);
        masters.values().any(|it| it.has_acl && (it.has_clients || may_be_used))
    }
}
