//! One entry of `accounts` in an ACL file, read as brokers read it.

use std::collections::HashMap;

use crate::acl::ip_whitelist::{IpWhitelist, java_trim};
use crate::acl::signature::Secret;
use crate::acl::yaml::{Node, Value};
use crate::remoting::send::RETRY_PREFIX;

/// Brokers reject keys and secrets with fewer UTF-16 code units.
const MIN_CREDENTIAL_LEN: usize = 7;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum AclAction {
    Publish,
    Subscribe,
}

type AllowedActions = &'static [AclAction];

#[derive(Debug)]
pub(super) struct AccountDefinition {
    pub(super) access_key: String,
    pub(super) secret: Secret,
    pub(super) whitelist: IpWhitelist,
    pub(super) is_admin: bool,
    default_topic: AllowedActions,
    default_group: AllowedActions,
    resources: HashMap<String, AllowedActions>,
}

impl AccountDefinition {
    /// Errors and warnings begin with the line number.
    pub(super) fn read(account: &Node, warnings: &mut Vec<String>) -> Result<Self, String> {
        let access_key = credential(account, "accessKey")?;
        let secret = Secret::new(&credential(account, "secretKey")?);
        let mut resources = HashMap::new();
        // A consumer group and its retry topic are one resource.
        for (list, prefix) in [("groupPerms", RETRY_PREFIX), ("topicPerms", "")] {
            for entry in field(account, list)?.map_or(Ok(&[][..]), Node::list)? {
                let (text, line) = (entry.text()?, entry.line);
                let parts: Vec<_> = text.split('=').filter(|part| !part.is_empty()).collect();
                let [name, value] = parts[..] else {
                    return Err(format!(
                        "line {line}: {text:?} is not NAME=PUB, SUB, PUB|SUB or DENY"
                    ));
                };
                let (name, granted) = (java_trim(name), parse_permission(value, line, warnings));
                let earlier = resources.insert(format!("{prefix}{name}"), granted);
                if earlier.is_some_and(|earlier| earlier != granted) {
                    warnings.push(format!(
                        "line {line}: {name} is listed twice and only the last entry applies; \
                         keep one, with PUB|SUB if both are meant"
                    ));
                }
            }
        }
        let mut default = |name| match field(account, name)? {
            Some(node) => node.text().map(|text| parse_permission(text, node.line, warnings)),
            None => Ok(AllowedActions::default()),
        };
        Ok(Self {
            access_key,
            secret,
            default_topic: default("defaultTopicPerm")?,
            default_group: default("defaultGroupPerm")?,
            is_admin: field(account, "admin")?.map_or(Ok(false), parse_bool)?,
            whitelist: field(account, "whiteRemoteAddress")?
                .map_or(Ok(IpWhitelist::Empty), |node| parse_whitelist(node, warnings))?,
            resources,
        })
    }

    pub(super) fn allows(&self, action: AclAction, resource: &str) -> bool {
        // An admin with any topicPerms or groupPerms is checked like every other account.
        if self.is_admin && self.resources.is_empty() {
            return true;
        }
        let is_group = resource.starts_with(RETRY_PREFIX);
        let default = if is_group { self.default_group } else { self.default_topic };
        self.resources.get(resource).unwrap_or(&default).contains(&action)
    }
}

/// Brokers bind accounts with fastjson, which ignores case, `_` and `-` in field names.
fn field<'a>(account: &'a Node, name: &str) -> Result<Option<&'a Node>, String> {
    let Value::Mapping(members) = &account.value else { return Ok(None) };
    let mut matches = members.iter().rev().filter(|(spelling, _)| {
        let bare = spelling.strip_prefix("is").filter(|_| name == "admin").unwrap_or(spelling);
        bare.replace(['_', '-'], "").eq_ignore_ascii_case(name)
    });
    let Some((spelling, node)) = matches.next() else { return Ok(None) };
    match matches.find(|(other, _)| other != spelling) {
        Some((other, _)) => {
            Err(format!("line {}: {other} and {spelling} are the same field; keep one", node.line))
        }
        None => Ok(Some(node)),
    }
}

/// Errors never contain the value, which may be a secret.
fn credential(account: &Node, name: &str) -> Result<String, String> {
    let node = field(account, name)?;
    if let Some(Node { line, .. }) = node.filter(|node| node.is_converted()) {
        return Err(format!(
            "line {line}: put this {name} in quotes: brokers read it as a number or date, \
             which changes it"
        ));
    }
    match node.map(Node::text).transpose()? {
        Some(text) if text.encode_utf16().count() >= MIN_CREDENTIAL_LEN => Ok(text.to_owned()),
        _ => Err(format!(
            "line {}: {name} is missing or shorter than {MIN_CREDENTIAL_LEN} characters",
            account.line
        )),
    }
}

fn parse_permission(text: &str, line: usize, warnings: &mut Vec<String>) -> AllowedActions {
    match java_trim(text) {
        "PUB" => &[AclAction::Publish],
        "SUB" => &[AclAction::Subscribe],
        "PUB|SUB" | "SUB|PUB" => &[AclAction::Publish, AclAction::Subscribe],
        "DENY" | "" => &[],
        other => {
            warnings.push(format!(
                "line {line}: unknown permission {other:?} means DENY; write PUB, SUB, \
                 PUB|SUB or DENY"
            ));
            &[]
        }
    }
}

/// Returns true for any value that YAML 1.1 or fastjson treats as true.
fn parse_bool(node: &Node) -> Result<bool, String> {
    let text = node.text()?;
    let is_plain = matches!(node.value, Value::Text { is_quoted: false, .. });
    Ok(text.eq_ignore_ascii_case("true")
        || ["1", "y", "Y", "T"].contains(&text)
        || (is_plain && ["yes", "Yes", "YES", "on", "On", "ON"].contains(&text)))
}

pub(super) fn parse_whitelist(
    node: &Node,
    warnings: &mut Vec<String>,
) -> Result<IpWhitelist, String> {
    let (text, line) = (node.text()?, node.line);
    let (mut addresses, mut warning) = IpWhitelist::parse(text).ok_or_else(|| {
        format!(
            "line {line}: {text:?} is not an address, list or range; brokers accept forms such as \
             10.0.0.1, 10.0.0.{{1,2}}, 10.0.0.1-20 and 10.0.*.*, but no host names or CIDR"
        )
    })?;
    if node.is_converted() {
        addresses = IpWhitelist::Empty;
        warning = Some("is ignored because brokers read it as a base-60 number; put it in quotes");
    }
    warnings.extend(warning.map(|warning| format!("line {line}: whitelist {text:?} {warning}")));
    Ok(addresses)
}
