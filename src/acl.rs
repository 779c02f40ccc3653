//! Support for clusters with ACL enabled (`aclEnable`): their rules and the proxy's own account.
//!
//! The proxy signs for a client only what the rules allow that client to do. Signing takes a
//! [`Grant`], which cannot be built from anything in a request.

pub(crate) mod export_seal;
#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
mod ip_whitelist;
mod missing_permission;
mod rules;
pub(crate) mod signature;
mod signer;
mod yaml;

use std::collections::HashSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;
use std::sync::Arc;

use anyhow::bail;
use parking_lot::Mutex;

pub(crate) use self::missing_permission::MissingPermission;
use self::rules::AclRules;
pub(crate) use self::rules::AuthMethod;
use self::signature::Secret;
pub(crate) use self::signer::{Signer, has_reserved_field};
use crate::config::Invalid;
use crate::config::acl::AclSettings;
use crate::remoting::code::request::UPDATE_AND_CREATE_TOPIC;
use crate::remoting::code::response::NO_PERMISSION;
use crate::remoting::command::Command;
use crate::remoting::header::Header;
use crate::task::spawn_blocking;
use crate::util::reload::{self, Reloadable, read_text};
use crate::util::text_file::unquote;

/// Size limit of `--secret-key-file`.
const MAX_SECRET_FILE_BYTES: u64 = 4_096;
/// How many different missing permissions are logged.
const MAX_LOGGED_PERMISSIONS: usize = 1_000;

/// Permission to sign with the proxy's account. It comes from [`Acl::authorize`], or from a record
/// or a sealed export line that stores such a decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Grant(());

impl Grant {
    /// For requests to the journal topics, which no client can direct elsewhere.
    pub(crate) fn for_journal() -> Self {
        Self(())
    }

    /// For the requests that identify a broker's store. No client influences them or sees a result.
    pub(crate) fn for_store_probe() -> Self {
        Self(())
    }

    /// For reading a broker's configuration, and for pings. No client influences these.
    pub(crate) fn for_broker_config() -> Self {
        Self(())
    }

    /// For joining and listing the discovery groups.
    pub(crate) fn for_discovery_groups() -> Self {
        Self(())
    }

    /// For the admin API's queries about the consumers of a message that the caller may look up.
    /// They change nothing, and the caller sees no message that they return.
    pub(crate) fn for_consumer_queries() -> Self {
        Self(())
    }

    /// For CLI commands, which sign with credentials that the operator has supplied.
    pub(crate) fn for_operator() -> Self {
        Self(())
    }
}

/// The permission that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AccessRight {
    /// Any valid account or whitelisted address.
    Connect,
    /// Permission on the request's topic: SUB for a query, otherwise PUB.
    Topic,
    /// For a send-back: SUB on its group, and for older brokers PUB on its topic.
    SendBack { needs_topic: bool },
    /// Whatever a broker requires for the request, if it does not check that itself.
    Relay(AclDialect),
}

/// Releases differ in what ACL 1.0 requires for retries and traces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AclDialect {
    Before4_9_4,
    Since4_9_4,
}

/// A request that the rules allow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Authorized {
    pub(crate) method: AuthMethod,
    /// `None` if the proxy has no account.
    pub(crate) grant: Option<Grant>,
}

/// Why the rules deny a request. It is worded like a broker's remark.
#[derive(Debug, thiserror::Error)]
#[error("org.apache.rocketmq.acl.common.AclException: {0}")]
pub(crate) struct Denial(pub(crate) String);

/// The credentials that the proxy signs with.
#[derive(Debug)]
pub(crate) struct ProxyAccount {
    access_key: String,
    secret: Reloadable<Secret>,
    /// The missing permissions that have been logged.
    logged: Mutex<HashSet<String>>,
}

/// The ACL rules and the proxy's account. Clones share state.
#[derive(Debug, Clone, Default)]
pub(crate) struct Acl {
    rules: Option<Arc<Reloadable<AclRules>>>,
    /// Whether brokers are asked to verify each sender's signature (`--acl probe`).
    pub(crate) probes: bool,
    pub(crate) account: Option<Arc<ProxyAccount>>,
}

impl Acl {
    /// Loads the rule files and the secret key file named in `settings`.
    pub(crate) fn read(settings: &AclSettings) -> Result<Self, Invalid> {
        settings.check()?;
        let rules = settings.rules.clone().map(|conf| {
            let (watched, conf) = (conf.clone(), conf);
            let paths = move || {
                let folders = [watched.clone(), watched.join("acl")];
                rules::list_files(&watched).into_iter().chain(folders).collect()
            };
            Reloadable::read("--acl-dir", paths, move || AclRules::read(&conf).map(Arc::new))
        });
        let own = settings.own.as_ref().map(|(key, file)| ProxyAccount::read(key, file));
        Ok(Self {
            rules: rules.transpose()?.map(Arc::new),
            probes: settings.probes,
            account: own.transpose()?.map(Arc::new),
        })
    }

    /// Whether the proxy authenticates senders.
    pub(crate) fn authenticates_senders(&self) -> bool {
        self.probes || self.has_rules()
    }

    /// Whether it has `--acl file`.
    pub(crate) fn has_rules(&self) -> bool {
        self.rules.is_some()
    }

    /// False if the rules show that no account has a whitelist of its own.
    pub(crate) fn may_whitelist_accounts(&self) -> bool {
        self.rules.as_ref().is_none_or(|rules| rules.load().has_account_whitelist)
    }

    /// False if the rules show that this account has no whitelist of its own.
    pub(crate) fn may_whitelist(&self, access_key: &[u8]) -> bool {
        let key = String::from_utf8_lossy(access_key);
        self.rules.as_ref().is_none_or(|rules| !rules.load().lacks_whitelist(&key))
    }

    /// Reloads the files whenever they change, and never returns. While a file is invalid, its
    /// previous contents stay in effect.
    pub(crate) async fn watch_files(self) -> anyhow::Result<()> {
        let mut poll = reload::PollTimer::default();
        loop {
            poll.wait().await;
            let (rules, own) = (self.rules.clone(), self.account.clone());
            let reload_changed = move || {
                rules.is_some_and(|rules| rules.reload_if_changed())
                    | own.is_some_and(|own| own.secret.reload_if_changed())
            };
            // Cancellation during runtime shutdown is harmless.
            drop(spawn_blocking(reload_changed).await);
        }
    }

    /// Applies the rules to a request from `client` (`ip:port`). Returns `None` if there are none.
    pub(crate) fn authorize(
        &self,
        request: &Command,
        client: &str,
        right: AccessRight,
    ) -> Option<Result<Authorized, Denial>> {
        let rules = self.rules.as_ref()?.load();
        let method = rules.authorize(request, client_ip(client), right);
        let grant = self.account.as_ref().map(|_| Grant(()));
        Some(method.map(|method| Authorized { method, grant }).map_err(Denial))
    }

    /// Whether the rules have verified the signature of this request.
    pub(crate) fn has_verified(&self, request: &Command, client: &str) -> bool {
        let authorized = self.authorize(request, client, AccessRight::Connect);
        matches!(authorized, Some(Ok(Authorized { method: AuthMethod::Signature, .. })))
    }

    /// Signs `probe` as the sender of `request`, if the rules have verified that sender's signature.
    pub(crate) fn sign_as_sender(
        &self,
        mut probe: Command,
        request: &Command,
        client: &str,
    ) -> Option<Command> {
        let rules = self.rules.as_ref()?.load();
        rules.identify(request, client_ip(client)).ok()??.sign(&mut probe);
        Some(probe)
    }

    /// Fails like a broker if the account that signed this send may no longer publish to its topic.
    pub(crate) fn check_sender(&self, header: Header) -> anyhow::Result<()> {
        let rules = match (&self.rules, &self.account) {
            (Some(rules), _) => rules,
            // The proxy signs nothing, so the broker decides.
            (None, None) => return Ok(()),
            (None, Some(_)) => bail!(
                "this series was registered under --acl file; set it, or register the series again"
            ),
        };
        let send = Command { header, ..Command::request(0, &[], Default::default()) };
        let key = send.header.ext.get(signature::ACCESS_KEY).map_or(&[][..], |key| key);
        let key = String::from_utf8_lossy(key);
        match rules.load().may_send(&key, &send) {
            Some(true) => Ok(()),
            Some(false) | None => bail!(Denial(format!(
                "the account {key}, which registered this series, needs {} in --acl-dir",
                rules::needed_for(&send)
            ))),
        }
    }

    /// The permissions for this send, if the rules list the proxy's account without them.
    pub(crate) fn own_account_needs(&self, send: &Command) -> Option<String> {
        let (rules, own) = (self.rules.as_ref()?, self.account.as_ref()?);
        let is_allowed = rules.load().may_send(&own.access_key, send)?;
        if is_allowed { None } else { Some(rules::needed_for(send)) }
    }
}

/// Whether a broker's response denies a request for its credentials or permissions.
pub(crate) fn is_denial(code: i32, remark: &str) -> bool {
    code == NO_PERMISSION || remark.starts_with("org.apache.rocketmq.acl.")
}

/// The IP address in `ip:port`, or 0.0.0.0 if it cannot be parsed.
fn client_ip(client: &str) -> IpAddr {
    client.parse().map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |client: SocketAddr| client.ip())
}

impl ProxyAccount {
    pub(crate) fn read(key: &str, file: &Path) -> Result<Self, Invalid> {
        let (path, file) = (file.to_owned(), file.to_owned());
        let secret = Reloadable::read(
            "--secret-key-file",
            move || vec![path.clone()],
            move || read_secret(&file).map(Arc::new),
        );
        Ok(Self { access_key: key.to_owned(), secret: secret?, logged: Mutex::default() })
    }

    /// For a command's `--access-key` and `--secret-key-file`, which require each other.
    pub(crate) fn read_if_given(
        key: Option<&str>,
        file: Option<&Path>,
    ) -> Result<Option<Arc<Self>>, Invalid> {
        key.zip(file).map(|(key, file)| Self::read(key, file).map(Arc::new)).transpose()
    }

    /// Builds a request signed by the proxy. It has no fields, so nothing in it comes from a
    /// client.
    pub(crate) fn request(&self, code: i32) -> Command {
        let mut request = Command::request(code, &[], Default::default());
        self.sign(&mut request, Grant(()));
        request
    }

    /// Like [`derive_key`], with this account's current secret.
    pub(crate) fn derive_key(&self, purpose: &str) -> String {
        self.secret.load().derived_mac(purpose, &[])
    }

    /// Whether the request names this account.
    pub(crate) fn is_sender_of(&self, request: &Header) -> bool {
        request.ext.get(signature::ACCESS_KEY).is_some_and(|key| *key == self.access_key)
    }

    /// If `response` denies this account's request with this code, adds the missing permission to
    /// its remark. Logs each permission once, because some callers can do without their response.
    pub(crate) fn explain_denial(&self, code: i32, response: &mut Header) {
        let remark = response.remark.as_deref().unwrap_or_default();
        let remark = String::from_utf8_lossy(remark).into_owned();
        let Some(missing) = MissingPermission::of(code, &remark) else { return };
        response.remark = Some(missing.reword(&remark).into());
        let mut logged = self.logged.lock();
        // A journal has another way to create its topic.
        if code != UPDATE_AND_CREATE_TOPIC
            && logged.len() < MAX_LOGGED_PERMISSIONS
            && logged.insert(missing.to_string())
        {
            tracing::warn!("the account {} lacks a permission; grant {missing}", self.access_key);
        }
    }

    /// Replaces the request's credentials with this account's.
    pub(crate) fn sign(&self, request: &mut Command, _: Grant) {
        self.secret.load().sign(&self.access_key, request);
    }
}

/// Key material for `purpose` that reveals nothing about the secret.
pub(crate) fn derive_key(secret: &str, purpose: &str) -> String {
    Secret::new(secret).derived_mac(purpose, &[])
}

fn read_secret(file: &Path) -> Result<Secret, Invalid> {
    let with_flag = |Invalid(why)| Invalid(format!("--secret-key-file {why}"));
    let text = read_text(file, MAX_SECRET_FILE_BYTES).map_err(with_flag)?;
    let secret = text.trim();
    if secret.is_empty() || secret.contains(char::is_whitespace) {
        let why = format!("{}: the file must contain only the secret key", file.display());
        return Err(with_flag(Invalid(why)));
    }
    // Only warn: a secret may contain any character, and journal keys are derived from it.
    let has_name = secret.to_ascii_lowercase().replace('_', "").starts_with("secretkey");
    if has_name || unquote(secret) != secret || !secret.bytes().all(|it| it.is_ascii_graphic()) {
        tracing::warn!(
            "--secret-key-file {}: quotes, a name, and invisible or non-ASCII characters count as \
             part of the secret key; remove them unless the broker's secret has them too",
            file.display()
        );
    }
    reload::warn_if_world_readable(file);
    Ok(Secret::new(secret))
}
