//! The accounts of the ACL mode, and the settings that enable them at a broker and at a proxy.

use std::fs;

use serde_json::{Value, json};

use crate::combination::Combination;
use crate::process::Settings;
use crate::stock::JOURNAL_TOPIC;

const CLIENT_KEY: &str = "client-key";
const CLIENT_SECRET: &str = "client-secret";
const PROXY_KEY: &str = "proxy-key";
const PROXY_SECRET: &str = "proxy-secret";

/// The fields of a driver command that sign as the clients' account.
pub(crate) fn client_credentials() -> Value {
    json!({ "accessKey": CLIENT_KEY, "secretKey": CLIENT_SECRET })
}

/// A `plain_acl.yml` without an administrator. It lists every topic and group, because 4.4.0 does
/// not apply default permissions.
pub(crate) fn accounts(topics: &[&str]) -> String {
    let topics: Vec<_> = topics.iter().map(|topic| format!("{topic}=PUB|SUB")).collect();
    let mut text = "accounts:\n".to_owned();
    for (key, secret) in [(CLIENT_KEY, CLIENT_SECRET), (PROXY_KEY, PROXY_SECRET)] {
        text += &format!(
            "  - accessKey: {key}\n    secretKey: {secret}\n    admin: false\n    \
             topicPerms: [{}]\n    groupPerms: [readers=SUB, TOOLS_CONSUMER=SUB]\n",
            topics.join(", "),
        );
    }
    text
}

/// The broker's copy of the accounts. With ACL 2.0, a journal also needs the action `Get` to ask
/// for its offsets, and the import grants that only for `ANY`.
pub(crate) fn at_broker(combination: Combination, accounts: &str) -> String {
    if combination.has_plain_acl() {
        return accounts.to_owned();
    }
    accounts.replace(&format!("{JOURNAL_TOPIC}=PUB|SUB"), &format!("{JOURNAL_TOPIC}=ANY"))
}

/// The lines of `broker.conf`. ACL 2.0 imports the accounts from `plain_acl.yml`.
pub(crate) fn broker_settings(combination: Combination) -> String {
    if combination.has_plain_acl() {
        return "aclEnable=true\n".to_owned();
    }
    let mut text = "migrateAuthFromV1Enabled=true\n".to_owned();
    for (step, class) in [("authentication", "Authentication"), ("authorization", "Authorization")]
    {
        let package = format!("org.apache.rocketmq.auth.{step}.provider");
        text += &format!(
            "{step}Enabled=true\n{step}Provider={package}.Default{class}Provider\n\
             {step}MetadataProvider={package}.Local{class}MetadataProvider\n"
        );
    }
    text
}

/// Gives a proxy its copy of the accounts, and its own account.
pub(crate) fn configure_proxy(settings: &mut Settings, accounts: &str) {
    let conf = settings.dir.join("conf");
    fs::create_dir(&conf).unwrap();
    fs::write(conf.join("plain_acl.yml"), accounts).unwrap();
    settings.set_flag("--acl", "file");
    settings.set_flag("--acl-dir", conf.to_str().unwrap());
    settings.set_account(PROXY_KEY, PROXY_SECRET);
}
