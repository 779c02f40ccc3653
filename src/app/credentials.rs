//! Loads admin tokens, TLS certificates and ACL accounts, and reloads them when their files change.

use std::sync::Arc;

use anyhow::Context;

use super::{App, Common};
use crate::acl::Acl;
use crate::admin::tokens::Tokens;
use crate::config::Settings;
use crate::net::tls::Tls;
use crate::session;
use crate::upstream::broker_metadata::Brokers;
use crate::upstream::config_poller::PollSettings;
use crate::upstream::connect_options::Line;

/// Credentials for inbound and outbound connections. Clones share the same state.
#[derive(Clone)]
pub(super) struct Access {
    pub(super) tokens: Option<Arc<Tokens>>,
    pub(super) tls: Tls,
    pub(super) acl: Acl,
}

impl Access {
    pub(super) fn read(settings: &Settings) -> anyhow::Result<Self> {
        let tokens = settings.admin_token_file.as_deref().map(Tokens::read).transpose();
        Ok(Self {
            tokens: tokens.context("--admin-token-file")?.map(Arc::new),
            tls: Tls::read(&settings.tls)?,
            acl: Acl::read(&settings.acl)?,
        })
    }

    /// Has no account, because name servers do not check ACL.
    pub(super) fn to_name_servers(&self) -> Line {
        Line { tls: self.tls.upstream.clone(), account: None }
    }

    pub(super) fn to_brokers(&self) -> Line {
        Line { account: self.acl.own.clone(), ..self.to_name_servers() }
    }
}

impl Common {
    pub(super) fn broker_states(&self) -> Arc<Brokers> {
        let (nameservers, cluster) = (self.nameservers.clone(), self.cluster.clone());
        let data_dir = &self.settings.config.data_dir;
        Arc::new(Brokers::new(nameservers, cluster, self.brokers.clone(), data_dir))
    }

    pub(super) fn for_sessions(&self) -> session::More {
        session::More {
            tls: self.access.tls.clone(),
            acl: self.access.acl.clone(),
            adoption: self.settings.adoption.clone(),
            observed: self.observed.clone(),
        }
    }
}

impl App {
    /// Keeps certificates, ACL files and the brokers' configurations up to date.
    pub(super) fn follow(&mut self, common: &Common, brokers: Arc<Brokers>) {
        let access = &common.access;
        self.tasks.spawn(access.tls.clone().follow(self.metrics.clone()));
        self.tasks.spawn(access.acl.clone().follow());
        let levels = common.settings.config.policy.delay_levels_ms[..].into();
        self.tasks.spawn(brokers.poll(PollSettings { acl: access.acl.clone(), levels }));
    }
}
