//! Loads admin tokens, TLS certificates and ACL accounts, and reloads them when their files change.

use std::sync::Arc;

use anyhow::Context;
use futures_util::FutureExt;

use super::{App, AppContext};
use crate::acl::Acl;
use crate::admin::generated_token::GeneratedToken;
use crate::admin::tokens::Tokens;
use crate::config::{Invalid, Settings};
use crate::net::handshake::Handshake;
use crate::net::tls::{ClientAcceptor, Tls};
use crate::peers::TokenSource;
use crate::task::JoinSetExt;

use crate::upstream::connect_options::ConnectOptions;
use crate::upstream::settings::config_poller::PollSettings;

/// Credentials for inbound and outbound connections. Clones share the same state.
#[derive(Clone)]
pub(super) struct AppCredentials {
    pub(super) tokens: Option<Arc<Tokens>>,
    /// Used only without `tokens`.
    pub(super) generated_token: Arc<GeneratedToken>,
    pub(super) tls: Tls,
    pub(super) acl: Acl,
}

/// The result for each kind of file, so that `check` can report all failures.
pub(crate) struct LoadedCredentials {
    pub(crate) tokens: anyhow::Result<Option<Tokens>>,
    pub(crate) tls: Result<Tls, Invalid>,
    pub(crate) acl: Result<Acl, Invalid>,
}

impl AppCredentials {
    pub(super) fn read(settings: &Settings) -> anyhow::Result<Self> {
        let LoadedCredentials { tokens, tls, acl } = App::load_credentials(settings);
        let generated_token = Arc::new(GeneratedToken::new(&settings.data_dir));
        Ok(Self { tokens: tokens?.map(Arc::new), generated_token, tls: tls?, acl: acl? })
    }

    /// The token of the proxy's own requests to its peers. No other host has the generated one.
    pub(super) fn peer_token_source(&self, settings: &Settings) -> TokenSource {
        let generated = Arc::clone(&self.generated_token);
        match self.tokens.clone() {
            Some(tokens) => Box::new(move || tokens.peer_token()),
            None if settings.has_only_local_peers() => Box::new(move || generated.secret()),
            None => Box::new(|| None),
        }
    }

    /// Has no account, because name servers do not check ACL.
    pub(super) fn namesrv_options(&self) -> ConnectOptions {
        ConnectOptions { tls: self.tls.upstream.clone(), account: None }
    }

    pub(super) fn broker_options(&self) -> ConnectOptions {
        ConnectOptions { account: self.acl.account.clone(), ..self.namesrv_options() }
    }
}

impl AppContext {
    pub(super) fn handshake(&self, tls: &Option<Arc<ClientAcceptor>>) -> Handshake {
        let balancers = self.settings.proxy_protocol_from.clone();
        Handshake { tls: tls.clone(), balancers, requires_header: false }
    }
}

fn read_tokens(settings: &Settings) -> anyhow::Result<Option<Tokens>> {
    let tokens = settings.admin_token_file.as_deref().map(Tokens::read).transpose()?;
    anyhow::ensure!(
        !(settings.tls_or_acl_restricts() && tokens.as_ref().is_some_and(Tokens::has_example)),
        "it has an example token, with which anybody could bypass ACL or client certificates; \
         replace it with the output of `openssl rand -hex 16`"
    );
    Ok(tokens)
}

impl App {
    pub(crate) fn load_credentials(settings: &Settings) -> LoadedCredentials {
        LoadedCredentials {
            tokens: read_tokens(settings).context("--admin-token-file"),
            tls: Tls::read(&settings.tls),
            acl: Acl::read(&settings.acl),
        }
    }

    /// Keeps certificates, ACL files and the brokers' configurations up to date.
    pub(super) fn spawn_reloaders(&mut self) {
        let AppContext { settings, brokers, credentials, .. } = &*self.context;
        self.tasks.spawn_long_lived(credentials.tls.clone().watch_files(self.metrics.clone()));
        self.tasks.spawn_long_lived(credentials.acl.clone().watch_files());
        let new_topics = brokers.new_topics.clone();
        self.tasks.spawn_long_lived(new_topics.maintain(brokers.nameservers.clone()).map(Ok));
        let own_levels = settings.own_levels().map(Arc::from);
        let poll_settings = PollSettings { acl: credentials.acl.clone(), own_levels };
        self.tasks.spawn_long_lived(Arc::clone(brokers).poll(poll_settings));
    }
}
