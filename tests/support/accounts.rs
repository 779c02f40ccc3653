//! ACL accounts, the clients that use them, and request signatures.

use aws_lc_rs::hmac;
use base64::prelude::{BASE64_STANDARD, Engine};

use crate::wire::Packet;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Account {
    Publisher,
    /// A second publisher, whose secret scenarios change.
    Partner,
    Subscriber,
    Proxy,
    /// Creates topics and reads them back at stock brokers.
    Operator,
    /// Has signed the messages in the recorded data directories, so its credentials are fixed.
    Shop,
    /// Has sealed the messages in those directories, so its credentials are fixed too.
    ShopProxy,
}

impl Account {
    pub const ALL: [Self; 7] = [
        Self::Publisher,
        Self::Partner,
        Self::Subscriber,
        Self::Proxy,
        Self::Operator,
        Self::Shop,
        Self::ShopProxy,
    ];

    pub fn key(self) -> String {
        match self {
            Self::Shop => "shop-orders".to_owned(),
            Self::ShopProxy => "timer-proxy".to_owned(),
            _ => format!("{self:?}-key"),
        }
    }

    pub fn secret(self) -> String {
        match self {
            Self::Shop => "secret-of-the-shop".to_owned(),
            Self::ShopProxy => "secret-of-the-proxy".to_owned(),
            _ => format!("{self:?}-secret"),
        }
    }

    pub fn topic_rights(self) -> &'static str {
        match self {
            Self::Subscriber => "SUB",
            Self::Partner | Self::Shop | Self::ShopProxy => "PUB",
            _ => "PUB|SUB",
        }
    }

    pub fn sign(self, request: Packet) -> Packet {
        sign(request, &self.key(), &self.secret())
    }
}

/// The credentials that a client presents.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Sender {
    /// Signs even where no broker checks, as Python, C++ and ONS clients do.
    #[default]
    Publisher,
    Partner,
    Subscriber,
    /// The publisher's access key with another secret.
    WrongSecret,
    UnknownKey,
    Unsigned,
}

impl Sender {
    pub const UNAUTHENTICATED: [Self; 3] = [Self::WrongSecret, Self::UnknownKey, Self::Unsigned];

    /// The account that this sender can prove to own.
    pub fn account(self) -> Option<Account> {
        match self {
            Self::Publisher => Some(Account::Publisher),
            Self::Partner => Some(Account::Partner),
            Self::Subscriber => Some(Account::Subscriber),
            Self::WrongSecret | Self::UnknownKey | Self::Unsigned => None,
        }
    }

    /// `right` is `PUB` or `SUB`.
    pub fn has(self, right: &str) -> bool {
        self.account().is_some_and(|account| account.topic_rights().contains(right))
    }

    pub fn sign(self, request: Packet) -> Packet {
        match (self.account(), self) {
            (Some(account), _) => account.sign(request),
            (_, Self::WrongSecret) => sign(request, &Account::Publisher.key(), "wrong-secret"),
            (_, Self::UnknownKey) => sign(request, "Unknown-key", "unknown-secret"),
            _ => request,
        }
    }
}

fn sign(mut request: Packet, key: &str, secret: &str) -> Packet {
    request.ext.insert("AccessKey".into(), key.into());
    request.ext.insert("Signature".into(), signature(&request, secret));
    request
}

/// HMAC-SHA1 over the header values in key order, followed by the body.
pub fn signature(request: &Packet, secret: &str) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, secret.as_bytes());
    let mut context = hmac::Context::with_key(&key);
    for (name, value) in &request.ext {
        if name != "Signature" && name != "_UNIQUE_KEY_QUERY" {
            context.update(value.as_bytes());
        }
    }
    context.update(&request.body);
    BASE64_STANDARD.encode(context.sign())
}

/// All accounts as a `plain_acl.yml`.
pub fn acl_file() -> String {
    let accounts = Account::ALL.map(|account| {
        format!(
            "  - accessKey: {}\n    secretKey: {}\n    admin: {}\n    defaultTopicPerm: {}\n    \
             defaultGroupPerm: SUB\n",
            account.key(),
            account.secret(),
            account == Account::Operator,
            account.topic_rights(),
        )
    });
    format!("accounts:\n{}", accounts.concat())
}
