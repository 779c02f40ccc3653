//! Who has changed a message, and by which means.
//!
//! An actor has one text form, which the history, the journal, marks and peer requests all use:
//!
//! ```text
//! {means},{selected by},{IP address},{account},{token name}
//! ```
//!
//! Each field is percent-encoded, and may be empty. The address has no port, so that all
//! connections of a client share one string in a block of the history.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Longer addresses, accounts and token names are truncated.
pub(crate) const MAX_FIELD_BYTES: usize = 64;
/// Exceeds the length of any actor that a constructor returns.
const MAX_BYTES: usize = 512;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Means {
    /// A send with `TIMER_DEL_UNIQKEY`.
    CancellingSend,
    /// A send with `SCHEDULE_NAME`.
    NamedSend,
    /// The commit of a named transactional message.
    Commit,
    Recall,
    Api,
    Cli,
    Console,
    /// A forwarded request whose original actor is not stated, or is not trusted.
    Peer,
    /// An import has given a copy the due time of its original.
    Import,
    /// A returning proxy has applied a change that it had missed.
    Takeover,
}

/// How a request of the admin API has selected its messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SelectedBy {
    Id,
    Key,
    Name,
    List,
    Filter,
}

/// Cheap to clone. The default is an unknown actor.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "String", into = "String")]
pub(crate) struct Actor(Option<Arc<str>>);

/// Who has changed a message, and by which means.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "camelCase")]
pub(crate) struct DescribedActor {
    /// `cancelling-send`, `named-send`, `commit`, `recall`, `api`, `cli`, `console`, `peer`,
    /// `import` or `takeover`. Later releases may add values.
    pub(crate) means: String,
    /// For `api`, `cli` and `console`: `id`, `key`, `name`, `list` or `filter`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) selected_by: Option<String>,
    /// The IP address that the request came from.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) address: Option<String>,
    /// The access key in a client's request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) account: Option<String>,
    /// The name of the admin token.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<String>,
}

impl Means {
    fn as_str(self) -> &'static str {
        match self {
            Self::CancellingSend => "cancelling-send",
            Self::NamedSend => "named-send",
            Self::Commit => "commit",
            Self::Recall => "recall",
            Self::Api => "api",
            Self::Cli => "cli",
            Self::Console => "console",
            Self::Peer => "peer",
            Self::Import => "import",
            Self::Takeover => "takeover",
        }
    }
}

impl SelectedBy {
    fn as_str(self) -> &'static str {
        match self {
            Self::Id => "id",
            Self::Key => "key",
            Self::Name => "name",
            Self::List => "list",
            Self::Filter => "filter",
        }
    }
}

impl Actor {
    /// A RocketMQ client. `account` is empty if its request is not signed.
    pub(crate) fn client(means: Means, address: &str, account: &[u8]) -> Self {
        Self::encode(means, "", address, account, "")
    }

    /// A caller of the admin API. `token` is empty if the proxy has no token file.
    pub(crate) fn caller(
        means: Means,
        selected_by: Option<SelectedBy>,
        address: &str,
        token: &str,
    ) -> Self {
        Self::encode(means, selected_by.map_or("", SelectedBy::as_str), address, b"", token)
    }

    /// For a change that the proxy makes without the request that has caused it.
    pub(crate) fn only_means(means: Means) -> Self {
        Self::encode(means, "", "", b"", "")
    }

    fn encode(means: Means, selected_by: &str, address: &str, account: &[u8], token: &str) -> Self {
        let mut text = means.as_str().to_owned();
        for field in [selected_by.as_bytes(), address.as_bytes(), account, token.as_bytes()] {
            let kept = &field[..field.len().min(MAX_FIELD_BYTES)];
            text.push(',');
            text.extend(form_urlencoded::byte_serialize(kept));
        }
        Self(Some(text.into()))
    }

    /// Reads the text form. Invalid text gives an unknown actor, because it must not fail a change.
    pub(crate) fn parse(text: &[u8]) -> Self {
        if text.is_empty() || text.len() > MAX_BYTES || !text.iter().all(u8::is_ascii_graphic) {
            return Self::default();
        }
        Self(std::str::from_utf8(text).ok().map(Arc::from))
    }

    /// The text form, which is ASCII without spaces. Empty for an unknown actor.
    pub(crate) fn as_str(&self) -> &str {
        self.0.as_deref().unwrap_or_default()
    }

    pub(crate) fn is_known(&self) -> bool {
        self.0.is_some()
    }

    /// Whether its cancel is an operator's decision, as opposed to an application's. A cancel by name
    /// never is, because its floor has no actor.
    pub(crate) fn is_operator(&self) -> bool {
        let mut fields = self.as_str().split(',');
        let (means, by) = (fields.next().unwrap_or_default(), fields.next().unwrap_or_default());
        let is_manual = [Means::Cli, Means::Console].map(Means::as_str).contains(&means);
        let is_single = [SelectedBy::Id, SelectedBy::Key].map(SelectedBy::as_str).contains(&by);
        by == SelectedBy::Filter.as_str() || (is_manual && is_single)
    }

    /// `None` for an unknown actor.
    pub(crate) fn describe(&self) -> Option<Box<DescribedActor>> {
        let mut fields = self.as_str().split(',');
        let mut next = || decode_field(fields.next()?);
        Some(Box::new(DescribedActor {
            means: next()?,
            selected_by: next(),
            address: next(),
            account: next(),
            token: next(),
        }))
    }
}

/// `None` if the field is empty.
fn decode_field(field: &str) -> Option<String> {
    let (text, _) = form_urlencoded::parse(field.as_bytes()).next()?;
    Some(text.into_owned())
}

impl From<String> for Actor {
    fn from(text: String) -> Self {
        Self::parse(text.as_bytes())
    }
}

impl From<Actor> for String {
    fn from(actor: Actor) -> Self {
        actor.as_str().to_owned()
    }
}

impl fmt::Display for DescribedActor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.means)?;
        for (label, value) in [
            (" by", &self.selected_by),
            (" from", &self.address),
            (", account", &self.account),
            (", token", &self.token),
        ] {
            if let Some(value) = value {
                write!(f, "{label} {value}")?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shown(actor: &Actor) -> String {
        actor.describe().unwrap().to_string()
    }

    #[test]
    fn the_stored_text_is_stable() {
        let client = Actor::client(Means::NamedSend, "10.0.0.7", b"orders");
        assert_eq!(client.as_str(), "named-send,,10.0.0.7,orders,");
        assert_eq!(shown(&client), "named-send from 10.0.0.7, account orders");
        let caller = Actor::caller(Means::Console, Some(SelectedBy::Id), "::1", "ann");
        assert_eq!(caller.as_str(), "console,id,%3A%3A1,,ann");
        assert_eq!(shown(&caller), "console by id from ::1, token ann");
        assert_eq!(shown(&Actor::only_means(Means::Import)), "import");
    }

    #[test]
    fn any_account_round_trips_and_a_long_one_is_truncated() {
        let account = "订单 a,b&c=d+%\u{1}";
        let actor = Actor::client(Means::Recall, "", account.as_bytes());
        let json = serde_json::to_string(&actor).unwrap();
        let read: Actor = serde_json::from_str(&json).unwrap();
        assert_eq!(read.describe().unwrap().account.as_deref(), Some(account));

        let long = " ,".repeat(1_000);
        let actor = Actor::client(Means::CancellingSend, &":".repeat(1_000), long.as_bytes());
        let read = Actor::parse(actor.as_str().as_bytes());
        assert_eq!(read.describe().unwrap().account.as_deref(), Some(&long[..MAX_FIELD_BYTES]));
    }

    #[test]
    fn an_operator_selects_by_filter_or_by_hand() {
        for (text, expected) in [
            ("api,filter,,,", true),
            ("cli,id,,,", true),
            ("console,key,,,", true),
            ("cli,name,,,", false),
            ("api,id,,,", false),
            ("api,list,,,", false),
            ("cancelling-send,,,filter,", false),
            ("", false),
        ] {
            assert_eq!(Actor::parse(text.as_bytes()).is_operator(), expected, "{text}");
        }
    }

    #[test]
    fn invalid_text_is_unknown_and_a_later_form_is_read() {
        for text in ["", "api,id,a b", "api,\u{1}", "é", &"a".repeat(MAX_BYTES + 1)] {
            assert_eq!(Actor::parse(text.as_bytes()).describe(), None, "{text}");
        }
        assert_eq!(shown(&Actor::parse(b"grpc,,10.0.0.7,,,more")), "grpc from 10.0.0.7");
    }
}
