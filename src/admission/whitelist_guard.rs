//! Keeps a broker's whitelist from admitting every client of the proxy.
//!
//! A broker sees the proxy's address. If ACL 1.0 has it on the global whitelist, the broker checks
//! no request. If one account has it, the broker checks none that names that account. The proxy
//! then checks those requests itself, unless their client is on the proxy's own host.

use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, timeout};

use super::{Admission, Rejection};
use crate::acl::signature::ACCESS_KEY;
use crate::acl::{AccessRight, AclDialect};
use crate::remoting::command::Command;
use crate::remoting::frame::SerializeType;
use crate::remoting::header::{FLAG_RESPONSE, Header};
use crate::upstream::capabilities::Capability;
use crate::upstream::probe::acl::{KeyVerdict, acl_in_effect};
use crate::upstream::settings::broker_config::{
    BrokerAclMode, BrokerConfig, DelayLevels, WHITE_LIST_WARNING,
};

/// How long a new connection waits for its broker's configuration before it asks the broker itself.
const CONFIG_TIMEOUT: Duration = Duration::from_millis(200);

/// Which requests the broker may admit without a check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Bypass {
    Never,
    /// It depends on the access key.
    ByKey,
    Always,
}

/// What a frame needs before it may be handled or relayed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Screening {
    Nothing,
    /// [`WhitelistGuard::check`], which needs the whole frame.
    Check,
    /// [`WhitelistGuard::probe`] with this access key, and then another screening.
    Probe(Bytes),
}

/// The guard of one connection from another host.
pub(crate) struct WhitelistGuard {
    /// The broker's address.
    address: String,
    bypass: Bypass,
    dialect: AclDialect,
    /// For the latest access key. A connection rarely has several.
    verdict: Option<(Bytes, KeyVerdict)>,
}

impl WhitelistGuard {
    /// For a connection to the broker at `address`. `None` if that does not reveal its ACL.
    pub(crate) async fn open(admission: &Admission, address: &str) -> Option<Self> {
        let mut guard = Self {
            address: address.to_owned(),
            bypass: Bypass::Always,
            dialect: AclDialect::Before4_9_4,
            verdict: None,
        };
        let state = &admission.state;
        let known = match admission.broker.id {
            0 => timeout(CONFIG_TIMEOUT, state.config.get()).await.ok().and(state.config.current()),
            // A slave's clients must not wait for its master.
            _ => state.config.peek().value().cloned(),
        };
        match known.filter(|config| shows_whitelist(config)) {
            Some(config) => guard.follow(admission, &config),
            None => {
                let client = state.pool.client(address).await.ok()?;
                guard.apply(&acl_in_effect(&client).await?);
            }
        }
        Some(guard)
    }

    /// Follows a change of the broker's whitelists or of the rules.
    pub(crate) fn refresh(&mut self, admission: &Admission) {
        if let Some(config) = admission.state.config.current().filter(|it| shows_whitelist(it)) {
            self.follow(admission, &config);
        }
    }

    /// `config` is the master's. A slave has ACL files of its own, so it is probed.
    fn follow(&mut self, admission: &Admission, config: &BrokerConfig) {
        self.apply(config);
        if self.bypass == Bypass::Never || admission.broker.id != 0 {
            return;
        }
        if config.acl == BrokerAclMode::WhiteListed {
            self.bypass = Bypass::Always;
        } else if !admission.acl.may_whitelist_accounts() {
            self.bypass = Bypass::Never;
        }
    }

    fn apply(&mut self, config: &BrokerConfig) {
        let has_whitelists = config.acl != BrokerAclMode::Disabled && !config.has_acl_v2;
        self.bypass = if has_whitelists { Bypass::ByKey } else { Bypass::Never };
        self.dialect = match config.kind.has(Capability::AuthorizesSendBackByGroup) {
            true => AclDialect::Since4_9_4,
            false => AclDialect::Before4_9_4,
        };
    }

    pub(crate) fn screen(
        &self,
        admission: &Admission,
        serialize: SerializeType,
        header: &[u8],
    ) -> Screening {
        match self.bypass {
            Bypass::Never => return Screening::Nothing,
            Bypass::Always => return Screening::Check,
            Bypass::ByKey => {}
        }
        let Ok(header) = Header::decode(serialize, header) else { return Screening::Check };
        if header.flag & FLAG_RESPONSE != 0 {
            return Screening::Nothing;
        }
        // The accounts without a whitelist share the verdict for unsigned requests.
        let key = header.ext.get(ACCESS_KEY).filter(|key| admission.acl.may_whitelist(key));
        let key = key.cloned().unwrap_or_default();
        match &self.verdict {
            Some((probed, verdict)) if *probed == key && Instant::now() < verdict.expires => {
                if verdict.is_whitelisted {
                    Screening::Check
                } else {
                    Screening::Nothing
                }
            }
            _ => Screening::Probe(key),
        }
    }

    /// Returns false if the broker does not tell.
    pub(crate) async fn probe(&mut self, admission: &Admission, key: Bytes) -> bool {
        let state = &admission.state;
        let verdict = state.keys.get(&state.pool, &self.address, &key).await;
        self.verdict = verdict.map(|verdict| (key, verdict));
        self.verdict.is_some()
    }

    /// Decides as the broker would on a direct connection.
    pub(crate) fn check(&self, admission: &Admission, frame: &Command) -> Result<(), Rejection> {
        if frame.is_response() {
            return Ok(());
        }
        match admission.acl.authorize(frame, &admission.client, AccessRight::Relay(self.dialect)) {
            Some(decision) => decision.map(drop).map_err(Rejection::denied),
            None => Err(Rejection::acl_setup(&admission.broker.name, WHITE_LIST_WARNING)),
        }
    }
}

/// Until its configuration is read, a broker that whitelists the proxy looks like one without ACL.
fn shows_whitelist(config: &BrokerConfig) -> bool {
    config.acl != BrokerAclMode::Disabled || config.levels != DelayLevels::NotReadYet
}
