//! `--group`: derives the flags of one proxy from the list of all that stand by for each other.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::value_parsers::address;
use crate::config::journal::parse_name;
use crate::config::{DEFAULT_ADMIN, DEFAULT_LISTEN, Invalid, is_address, parse_advertise};

const MAX_MEMBERS: usize = 16;
/// Each followed journal costs a database for each broker.
const MAX_FOLLOWED: usize = 2;

/// Values by flag name.
pub(super) type FlagValues = BTreeMap<String, String>;

struct Member {
    name: String,
    host: String,
    admin_port: u16,
}

impl Member {
    fn parse(text: &str, default_port: u16) -> Result<Self, Invalid> {
        let expected = || Invalid("expected NAME=HOST, as in a=10.0.0.7,b=10.0.0.8".to_owned());
        let (name, location) = text.split_once('=').ok_or_else(expected)?;
        let mut host = location.trim();
        let mut admin_port = default_port;
        if let Some((before, port)) = host.rsplit_once(':').filter(|_| is_address(host)) {
            host = before;
            admin_port = port.parse().map_err(|_| expected())?;
        }
        Ok(Self { name: parse_name(name.trim())?, host: parse_advertise(host)?, admin_port })
    }

    fn admin(&self) -> String {
        match self.host.parse() {
            Ok(ip) => SocketAddr::new(ip, self.admin_port).to_string(),
            Err(_) => format!("{}:{}", self.host.to_ascii_lowercase(), self.admin_port),
        }
    }
}

fn parse_members(text: &str, default_port: u16) -> Result<Vec<Member>, Invalid> {
    let entries = text.split([',', ';']).map(str::trim);
    let entries: Vec<_> = entries.filter(|entry| !entry.is_empty()).collect();
    if !(1..=MAX_MEMBERS).contains(&entries.len()) {
        return Err(Invalid(format!(
            "--group lists 1 to {MAX_MEMBERS} proxies, this one included, as in a=10.0.0.7,b=10.0.0.8"
        )));
    }
    let mut members: Vec<Member> = Vec::new();
    for entry in entries {
        let member = Member::parse(entry, default_port)
            .map_err(|why| Invalid(format!("--group entry {entry:?}: {why}")))?;
        if members.iter().any(|it| it.name == member.name || it.admin() == member.admin()) {
            return Err(Invalid(format!("--group entry {entry:?} repeats a name or an address")));
        }
        members.push(member);
    }
    Ok(members)
}

/// This proxy and its successors in alphabetical order, wrapping around at the end.
fn followed_names(members: &[Member], own: &Member) -> String {
    let mut ring: Vec<_> = members.iter().map(|it| it.name.as_str()).collect();
    ring.sort_by_key(|name| (*name < own.name.as_str(), *name));
    ring.truncate(1 + MAX_FOLLOWED);
    let followed = members.iter().map(|it| it.name.as_str()).filter(|name| ring.contains(name));
    followed.collect::<Vec<_>>().join(",")
}

/// Adds the values derived from `--group`, if it is set. Explicit values take precedence.
pub(super) fn with_derived(mut values: FlagValues) -> Result<FlagValues, Invalid> {
    let Some(group) = values.get("group") else { return Ok(values) };
    let admin = values.get("admin").and_then(|admin| address(admin).ok());
    let members = parse_members(group, admin.unwrap_or(address(DEFAULT_ADMIN)?).port())?;
    let names = members.iter().map(|it| it.name.as_str()).collect::<Vec<_>>().join(",");
    let Some(own) = members.iter().find(|it| Some(&it.name) == values.get("name")) else {
        return Err(Invalid(format!("--group requires --name, set to one of {names}")));
    };
    if !values.contains_key("admin-token-file") {
        let why = "--group requires --admin-token-file, because it opens the admin port to other \
                   hosts; give every proxy the same file, with a line NAME full TOKEN";
        return Err(Invalid(why.to_owned()));
    }
    // With another host's --name, binding its address fails before the journal is touched.
    let ip = own.host.parse().unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED));
    // Without any --peers, a group of one would ignore the introduction of a second proxy.
    let is_listed = |member: &&Member| member.name != own.name || members.len() == 1;
    let peers = members.iter().filter(is_listed).map(Member::admin);
    let has_journal = values.get("journal").is_none_or(|journal| journal != "false");
    for (flag, value) in [
        ("listen", SocketAddr::new(ip, address(DEFAULT_LISTEN)?.port()).to_string()),
        ("admin", SocketAddr::new(ip, own.admin_port).to_string()),
        ("advertise", own.host.clone()),
        ("peers", peers.collect::<Vec<_>>().join(",")),
        ("standby-for", if has_journal { followed_names(&members, own) } else { String::new() }),
        ("lame-duck", "40s".to_owned()),
        ("on-store-failure", "exit".to_owned()),
    ] {
        values.entry(flag.to_owned()).or_insert(value);
    }
    Ok(values)
}
