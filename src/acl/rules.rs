//! Authentication and authorization based on a broker's ACL files: `conf/plain_acl.yml` and the
//! files under `conf/acl`.
//!
//! Checks run in the same order as in a broker (`PlainPermissionManager` in 4.9): address, access
//! key, signature, topic.
//!
//! Where brokers from 4.4 to 4.9 read the same text differently, only what all of them grant is
//! granted. A feature that older brokers lack altogether is not such a difference: `conf/acl`
//! (before 4.9.3), IPv6 and `10.*.*.*` (before 4.6), default permissions and `admin` (4.4).

mod account_entry;
mod relayed;

use std::borrow::Cow;
use std::collections::{HashMap, HashSet};
use std::fs;
use std::io::ErrorKind;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use self::account_entry::{AccountDefinition, AclAction, parse_whitelist};
use super::ip_whitelist::IpWhitelist;
use super::signature::ACCESS_KEY;
use super::yaml::{Node, Value, decode, parse};
use super::{AccessRight, AclDialect};
use crate::config::Invalid;
use crate::remoting::code::request::QUERY_MESSAGE;
use crate::remoting::command::Command;
use crate::remoting::send::{RETRY_PREFIX, SIGNATURE, Send, SendField};
use crate::util::text_file::read_limited;

/// Enough for 10,000 accounts.
const MAX_ACL_FILE_BYTES: u64 = 8 << 20;
/// Limits the warnings logged each time a file is read.
const MAX_WARNINGS: usize = 20;

/// The combined contents of all ACL files.
#[derive(Debug, Default)]
pub(super) struct AclRules {
    global_whitelist: Vec<IpWhitelist>,
    accounts: HashMap<String, AclAccount>,
    /// Whether any account has a `whiteRemoteAddress`.
    pub(super) has_account_whitelist: bool,
}

/// How a sender was authenticated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AuthMethod {
    /// By a whitelisted address. Its signature, if any, is not verified.
    Address,
    Signature,
}

/// Every definition of one access key. A request must satisfy all of them, because a broker may
/// use any: the last of a file up to 4.9.2; after that the first at startup, the last after a
/// reload, and across files the one that its file system lists first.
#[derive(Debug)]
pub(super) struct AclAccount {
    /// Never empty.
    definitions: Vec<AccountDefinition>,
    /// File and line of the first one.
    location: String,
}

/// Lists the ACL files in a broker's `conf` directory.
pub(super) fn list_files(conf: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut folders = vec![conf.join("acl")];
    let mut visited = HashSet::new();
    while let Some(folder) = folders.pop() {
        if folder.canonicalize().is_ok_and(|real| !visited.insert(real)) {
            continue;
        }
        let paths = fs::read_dir(&folder)
            .and_then(|entries| entries.map(|entry| Ok(entry?.path())).collect());
        let mut paths: Vec<PathBuf> = match paths {
            Ok(paths) => paths,
            Err(err) => {
                // It may hold a stricter definition. Listing it makes `AclRules::read` fail on it.
                let is_absent =
                    matches!(err.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory);
                if !is_absent {
                    found.push(folder);
                }
                continue;
            }
        };
        paths.sort_unstable();
        for path in paths {
            let is_yaml = [".yml", ".yaml"].iter().any(|end| path.to_string_lossy().ends_with(end));
            match (is_yaml, path.is_dir()) {
                (true, false) => found.push(path),
                (false, true) => folders.push(path),
                // Brokers do not descend into a directory that is named like a YAML file.
                _ => {}
            }
        }
    }
    found.extend(Some(conf.join("plain_acl.yml")).filter(|path| path.exists()));
    // A Kubernetes volume shows each file under several paths.
    let mut seen = HashSet::new();
    found.retain(|path| path.canonicalize().map_or(true, |real| seen.insert(real)));
    found
}

impl AclRules {
    pub(super) fn read(conf: &Path) -> Result<Self, Invalid> {
        let mut rules = Self::default();
        let files = list_files(conf);
        for path in &files {
            let file = path.display();
            let warnings = read_limited(path, MAX_ACL_FILE_BYTES)
                .map_err(|err| err.to_string())
                .and_then(|bytes| rules.add(path, &decode(&bytes)?))
                .map_err(|why| Invalid(format!("{file}: {why}")))?;
            for warning in warnings.iter().take(MAX_WARNINGS) {
                tracing::warn!("{file}: {warning}");
            }
            if warnings.len() > MAX_WARNINGS {
                tracing::warn!("{file}: {} more warnings", warnings.len() - MAX_WARNINGS);
            }
        }
        if let Some(file) = files.iter().find(|file| file.starts_with(conf.join("acl"))) {
            tracing::info!(
                file = %file.display(),
                "using ACL files below acl/; remove them if your brokers are older than 4.9.3, \
                 which ignore them"
            );
        }
        if rules.accounts.is_empty() && rules.global_whitelist.is_empty() {
            let why = "no rules found in plain_acl.yml or acl/*.yml; set --acl-dir to a broker's conf \
                 directory";
            return Err(Invalid(format!("{}: {why}", conf.display())));
        }
        Ok(rules)
    }

    /// Adds the rules of one file and returns its warnings. Warnings and errors start with the line
    /// number.
    pub(super) fn add(&mut self, file: &Path, text: &str) -> Result<Vec<String>, String> {
        let mut warnings = Vec::new();
        let Some(root) = parse(text)?.filter(|root| !root.is_null()) else { return Ok(warnings) };
        if !matches!(root.value, Value::Mapping(_)) {
            let line = root.line;
            return Err(format!("line {line}: expected accounts: or globalWhiteRemoteAddresses:"));
        }
        let list = |name| root.get(name).map_or(Ok(&[][..]), Node::list);
        for node in list("globalWhiteRemoteAddresses")? {
            self.global_whitelist.push(parse_whitelist(node, &mut warnings)?);
        }
        for node in list("accounts")? {
            let definition = AccountDefinition::read(node, &mut warnings)?;
            let (key, line) = (&definition.access_key, node.line);
            let account = self.accounts.entry(key.clone()).or_insert_with(|| AclAccount {
                definitions: Vec::new(),
                location: format!("{} line {line}", file.display()),
            });
            if !account.definitions.is_empty() {
                warnings.push(format!(
                    "line {line}: accessKey {key} is also defined in {}. Brokers differ in which \
                     definition they use, so only what all of them allow is granted, and no \
                     signature is accepted if their secrets differ; keep one definition",
                    account.location
                ));
            }
            self.has_account_whitelist |= definition.whitelist != IpWhitelist::Empty;
            account.definitions.push(definition);
        }
        Ok(warnings)
    }

    /// Authorizes a request; a denial is worded like a broker's.
    pub(super) fn authorize(
        &self,
        request: &Command,
        client_ip: IpAddr,
        right: AccessRight,
    ) -> Result<AuthMethod, String> {
        let Some(account) = self.identify(request, client_ip)? else {
            return Ok(AuthMethod::Address);
        };
        let ext = |name| String::from_utf8_lossy(request.header.ext.get(name).map_or(&[], |it| it));
        let denied = match right {
            AccessRight::Connect => None,
            AccessRight::Topic if permits(account, request) => None,
            AccessRight::Topic => Some(topic_name(request)),
            AccessRight::SendBack { needs_topic } => {
                let group =
                    (AclAction::Subscribe, format!("{RETRY_PREFIX}{}", ext("group")).into());
                let topic = needs_topic.then(|| (AclAction::Publish, ext("originTopic")));
                let mut needed = [group].into_iter().chain(topic);
                needed.find(|(action, name)| !account.allows(*action, name)).map(|(_, name)| name)
            }
            AccessRight::Relay(dialect) => {
                return account.check_relayed(request, dialect).map(|()| AuthMethod::Signature);
            }
        };
        denied
            .map_or(Ok(AuthMethod::Signature), |it| Err(format!("No default permission for {it}")))
    }

    /// Whether the account's permissions would allow this send, whitelists aside. `None` if the
    /// access key is not listed.
    pub(super) fn may_send(&self, access_key: &str, send: &Command) -> Option<bool> {
        Some(permits(self.accounts.get(access_key)?, send))
    }

    /// Whether the account is listed, and has no `whiteRemoteAddress`.
    pub(super) fn lacks_whitelist(&self, access_key: &str) -> bool {
        self.accounts.get(access_key).is_some_and(|account| {
            account.definitions.iter().all(|it| it.whitelist == IpWhitelist::Empty)
        })
    }

    /// Returns the account that signed the request, or `None` if the address is whitelisted and no
    /// signature is needed.
    pub(super) fn identify(
        &self,
        request: &Command,
        client_ip: IpAddr,
    ) -> Result<Option<&AclAccount>, String> {
        if self.global_whitelist.iter().any(|addresses| addresses.contains(client_ip)) {
            return Ok(None);
        }
        let ext = |name| request.header.ext.get(name).map(|value| String::from_utf8_lossy(value));
        let key = ext(ACCESS_KEY).ok_or("No accessKey is configured")?;
        let account = self.accounts.get(&*key).ok_or_else(|| format!("No acl config for {key}"))?;
        if account.definitions.iter().all(|it| it.whitelist.contains(client_ip)) {
            return Ok(None);
        }
        let signature = ext(SIGNATURE).unwrap_or_default();
        if !account.definitions.iter().all(|it| it.secret.verify(request, signature.as_bytes())) {
            return Err(format!("Check signature failed for accessKey={key}"));
        }
        Ok(Some(account))
    }
}

impl AclAccount {
    /// Call it only after [`AclRules::identify`], which has shown that all secrets are the same.
    pub(super) fn sign(&self, request: &mut Command) {
        let AccountDefinition { access_key, secret, .. } = &self.definitions[0];
        secret.sign(access_key, request);
    }

    fn check_relayed(&self, request: &Command, dialect: AclDialect) -> Result<(), String> {
        let (code, key) = (request.header.code, &self.definitions[0].access_key);
        if relayed::ADMIN_CODES.contains(&code) && !self.definitions.iter().all(|it| it.is_admin) {
            return Err(format!(
                "Need admin permission for request code={code}, but accessKey={key} is not"
            ));
        }
        let mut needed = relayed::needed(request, dialect)?.into_iter();
        let Some((action, name)) = needed.find(|(action, name)| !self.allows(*action, name)) else {
            return Ok(());
        };
        let permission = if action == AclAction::Publish { "PUB" } else { "SUB" };
        let resource = match name.strip_prefix(RETRY_PREFIX) {
            Some(group) => format!("group:{group}"),
            None => format!("topic:{name}"),
        };
        Err(format!("No default permission for {resource}; the account {key} needs {permission}"))
    }

    fn allows(&self, action: AclAction, resource: &str) -> bool {
        self.definitions.iter().all(|definition| definition.allows(action, resource))
    }
}

/// The topic of a send or of another request.
fn topic_name(request: &Command) -> Cow<'_, str> {
    let ext_topic = || request.header.ext.get("topic").map_or(&[][..], |topic| topic);
    String::from_utf8_lossy(Send::of(&request.header).map_or_else(ext_topic, |view| view.topic()))
}

fn permits(account: &AclAccount, request: &Command) -> bool {
    let topic = topic_name(request);
    let code = request.header.code;
    let action = if code == QUERY_MESSAGE { AclAction::Subscribe } else { AclAction::Publish };
    // For a send to a retry topic, brokers from 4.9.4 on check SUB on the sender's group.
    let allows_group = || {
        request.header.ext.get(SendField::ProducerGroup.key(code)).is_none_or(|group| {
            let group = format!("{RETRY_PREFIX}{}", String::from_utf8_lossy(group));
            account.allows(AclAction::Subscribe, &group)
        })
    };
    account.allows(action, &topic) && (!topic.starts_with(RETRY_PREFIX) || allows_group())
}

/// What [`permits`] requires for a send, in the terms of the ACL file. That file has no entries
/// for retry topics: their permissions are those of the consumer group.
pub(super) fn needed_for(send: &Command) -> String {
    let topic = topic_name(send);
    let Some(group) = topic.strip_prefix(RETRY_PREFIX) else {
        return format!("PUB on the topic {topic}");
    };
    let sender = send.header.ext.get(SendField::ProducerGroup.key(send.header.code));
    match sender.map(|it| String::from_utf8_lossy(it)) {
        Some(sender) if sender == group => format!("PUB|SUB on the group {group}"),
        Some(sender) => format!("PUB on the group {group} and SUB on the group {sender}"),
        None => format!("PUB on the group {group}"),
    }
}

#[cfg(test)]
mod tests;
