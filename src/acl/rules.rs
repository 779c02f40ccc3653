//! Who may send to which topic, by the files that brokers have it from: `conf/plain_acl.yml`, and all below `conf/acl`.
//!
//! Judges as a broker does (`PlainPermissionManager` of 4.9): first the address, then the key, then its signature, then the
//! topic.

use std::collections::HashMap;
use std::fs;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use super::addresses::Addresses;
use super::signature::{ACCESS_KEY, Secret};
use super::yaml::{Node, Value, parse};
use crate::config::Invalid;
use crate::followed::read_text;
use crate::remoting::command::Command;
use crate::remoting::send::{SIGNATURE, Send};

/// Bytes of a file: ten thousand accounts.
const MOST: u64 = 8 << 20;
/// Brokers take no shorter keys and secrets.
const SHORTEST: usize = 7;

/// All that the files say.
#[derive(Debug, Default)]
pub(super) struct Rules {
    everywhere: Vec<Addresses>,
    accounts: HashMap<String, Account>,
}

/// By what a sender was let through.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum By {
    /// An address on a white list: nobody looks at the signature, if there is one.
    Address,
    Signature,
}

#[derive(Debug)]
pub(super) struct Account {
    secret: Secret,
    from: Addresses,
    is_admin: bool,
    /// Whether it may send to topics that are not named.
    may_send: bool,
    topics: HashMap<String, bool>,
    has_groups: bool,
}

/// The files of a broker's `conf` that are there.
pub(super) fn files(conf: &Path) -> Vec<PathBuf> {
    // As brokers do: of a key that stands in two files the first counts, the folder before the file.
    let mut found = Vec::new();
    let mut folders = vec![conf.join("acl")];
    while let Some(folder) = folders.pop() {
        let Ok(entries) = fs::read_dir(&folder) else { continue };
        let mut paths: Vec<_> = entries.filter_map(|entry| Some(entry.ok()?.path())).collect();
        paths.sort_unstable();
        for path in paths {
            let is_yaml = path.extension().is_some_and(|end| end == "yml" || end == "yaml");
            if path.is_dir() {
                folders.push(path);
            } else if is_yaml {
                found.push(path);
            }
        }
    }
    found.extend(Some(conf.join("plain_acl.yml")).filter(|path| path.exists()));
    found
}

impl Rules {
    pub(super) fn read(conf: &Path) -> Result<Self, Invalid> {
        let mut rules = Self::default();
        for file in files(conf) {
            let text = read_text(&file, MOST)?;
            rules.add(&text).map_err(|why| Invalid(format!("{}: {why}", file.display())))?;
        }
        if rules.accounts.is_empty() && rules.everywhere.is_empty() {
            let why = "neither plain_acl.yml nor acl/*.yml says anything: give the folder conf of a broker";
            return Err(Invalid(format!("{}: {why}", conf.display())));
        }
        Ok(rules)
    }

    fn add(&mut self, file: &str) -> Result<(), String> {
        let Some(all) = parse(file)? else { return Ok(()) };
        for address in list(all.get("globalWhiteRemoteAddresses"))? {
            self.everywhere.push(addresses(Some(address))?);
        }
        for account in list(all.get("accounts"))? {
            let need = |name| match account.get(name).map(own_text).transpose()? {
                Some(text) if text.len() >= SHORTEST => Ok(text),
                _ => Err(format!(
                    "line {}: an account without {name}, or with one of less than {SHORTEST} characters",
                    account.line
                )),
            };
            let (key, secret) = (need("accessKey")?, Secret::new(&need("secretKey")?));
            let mut topics = HashMap::new();
            for entry in list(account.get("topicPerms"))? {
                let perm = text(entry)?;
                let (topic, may) = perm.split_once('=').ok_or_else(|| {
                    format!("line {}: {perm} is not TOPIC=PUB, or SUB, PUB|SUB, DENY", entry.line)
                })?;
                topics.insert(topic.trim().to_owned(), may_send(may));
            }
            let is = |name: &str| account.get(name).map(text).transpose();
            let account = Account {
                secret,
                from: addresses(account.get("whiteRemoteAddress"))?,
                is_admin: is("admin")?.is_some_and(|text| text.eq_ignore_ascii_case("true")),
                may_send: is("defaultTopicPerm")?.is_some_and(may_send),
                topics,
                has_groups: !list(account.get("groupPerms"))?.is_empty(),
            };
            self.accounts.entry(key).or_insert(account);
        }
        Ok(())
    }

    /// Why the sender may send that, or not, in the words of a broker.
    pub(super) fn judge(&self, send: &Command, from: IpAddr) -> Result<By, String> {
        let Some(account) = self.identify(send, from)? else { return Ok(By::Address) };
        // What is no send may name a topic, too.
        let named = || send.header.ext.get("topic").map_or(&[][..], |topic| topic);
        let topic = Send::of(&send.header).map_or_else(named, |view| view.topic());
        let topic = String::from_utf8_lossy(topic);
        if account.may_send_to(&topic) {
            Ok(By::Signature)
        } else {
            Err(format!("No default permission for {topic}"))
        }
    }

    /// Whether the account's permissions allow publishing to `topic`, white lists aside.
    /// `None` if the access key is not listed.
    pub(super) fn may_publish(&self, access_key: &str, topic: &[u8]) -> Option<bool> {
        Some(self.accounts.get(access_key)?.may_send_to(&String::from_utf8_lossy(topic)))
    }

    /// Whose request that is; `None`: nobody looks at that, since its address is on a white list.
    pub(super) fn identify(
        &self,
        request: &Command,
        from: IpAddr,
    ) -> Result<Option<&Account>, String> {
        if self.everywhere.iter().any(|addresses| addresses.has(from)) {
            return Ok(None);
        }
        let ext = |name| request.header.ext.get(name).map(|value| String::from_utf8_lossy(value));
        let key = ext(ACCESS_KEY).ok_or("No accessKey is configured")?;
        let account = self.accounts.get(&*key).ok_or_else(|| format!("No acl config for {key}"))?;
        if account.from.has(from) {
            return Ok(None);
        }
        if !account.secret.has_signed(request, ext(SIGNATURE).unwrap_or_default().as_bytes()) {
            return Err(format!("Check signature failed for accessKey={key}"));
        }
        Ok(Some(account))
    }
}

impl Account {
    fn may_send_to(&self, topic: &str) -> bool {
        let is_free = self.is_admin && self.topics.is_empty() && !self.has_groups;
        is_free || self.topics.get(topic).copied().unwrap_or(self.may_send)
    }
}

/// Everything else is denied.
fn may_send(text: &str) -> bool {
    ["PUB", "PUB|SUB", "SUB|PUB"].contains(&text.trim())
}

fn list(node: Option<&Node>) -> Result<&[Node], String> {
    match node {
        None => Ok(&[]),
        Some(node) if node.is_nothing() => Ok(&[]),
        Some(Node { value: Value::List(all), .. }) => Ok(all),
        Some(node) => {
            Err(format!("line {}: a list is wanted here, each entry behind a -", node.line))
        }
    }
}

fn text(node: &Node) -> Result<&str, String> {
    match &node.value {
        _ if node.is_nothing() => Ok(""),
        Value::Text { text, .. } => Ok(text),
        _ => Err(format!("line {}: a text is wanted here", node.line)),
    }
}

/// A text that a broker reads as it stands. Without quotes some are numbers, and become other texts: `0123` is 83.
fn own_text(node: &Node) -> Result<String, String> {
    let text = text(node)?;
    let is_plain = matches!(node.value, Value::Text { is_quoted: false, .. });
    let is_whole = text.bytes().all(|byte| byte.is_ascii_digit()) && !text.starts_with('0');
    let is_number = text.starts_with("0x")
        || text.starts_with("0b")
        || text.bytes().all(|byte| byte.is_ascii_digit() || b"_.:eE+-".contains(&byte));
    if is_plain && is_number && !is_whole {
        let line = node.line;
        return Err(format!(
            "line {line}: put this key in quotes: without them YAML takes it for a number, and brokers for another key"
        ));
    }
    Ok(text.to_owned())
}

fn addresses(node: Option<&Node>) -> Result<Addresses, String> {
    let Some(node) = node else { return Ok(Addresses::Nobody) };
    let text = text(node)?;
    let wrong = || format!("line {}: {text} is no address, nor a list or range of them", node.line);
    Addresses::parse(text).ok_or_else(wrong)
}

#[cfg(test)]
mod tests;
