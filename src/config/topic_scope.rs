//! The topics that a request may access. Messages of other topics are invisible to it.

use std::sync::Arc;

use super::topics::Pattern;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) enum TopicScope {
    #[default]
    All,
    /// Wildcards in this name are not expanded.
    One(Arc<[u8]>),
    /// Case matters, because topics that differ only in case may belong to different teams.
    Only(Arc<[Pattern]>),
}

impl TopicScope {
    pub(crate) fn none() -> Self {
        Self::Only(Arc::default())
    }

    pub(crate) fn one(topic: impl AsRef<[u8]>) -> Self {
        Self::One(topic.as_ref().into())
    }

    /// What remains of the scope for a request that may name a topic.
    pub(crate) fn narrow(&self, topic: Option<impl AsRef<[u8]>>) -> Self {
        match topic {
            None => self.clone(),
            Some(topic) if self.contains(topic.as_ref()) => Self::one(topic),
            Some(_) => Self::none(),
        }
    }

    pub(crate) fn is_limited(&self) -> bool {
        *self != Self::All
    }

    pub(crate) fn contains(&self, topic: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::One(name) => **name == *topic,
            Self::Only(patterns) => patterns.iter().any(|it| it.matches(topic)),
        }
    }

    /// Fails with the reason why a token with this scope may not use the topic.
    pub(crate) fn check(&self, topic: &[u8]) -> Result<(), String> {
        let name = String::from_utf8_lossy(topic);
        // A wildcard also matches text that no topic can have, such as the separator of a key.
        if !self.is_limited() || (Pattern::is_valid(&name) && self.contains(topic)) {
            return Ok(());
        }
        Err(format!("the token is not for the topic {name:?}; add it in --admin-token-file"))
    }

    /// The topics that it names exactly.
    pub(crate) fn names(&self) -> Vec<&[u8]> {
        match self {
            Self::All => Vec::new(),
            Self::One(name) => vec![&**name],
            Self::Only(patterns) => {
                let names = patterns.iter().filter(|it| !it.has_wildcard());
                names.map(|it| it.as_str().as_bytes()).collect()
            }
        }
    }

    /// Whether [`Self::names`] has all of its topics.
    pub(crate) fn has_only_names(&self) -> bool {
        match self {
            Self::All => false,
            Self::One(_) => true,
            Self::Only(patterns) => !patterns.iter().any(Pattern::has_wildcard),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_named_topic_never_widens_a_scope() {
        let shop =
            TopicScope::Only(["Orders", "*-shop"].map(|it| Pattern::new(it).unwrap()).into());
        let topics = ["Orders", "orders", "eu-shop", "*-shop", "Bills"];
        let selected = |topic: Option<&str>| {
            let scope = shop.narrow(topic);
            Vec::from_iter(topics.into_iter().filter(|it| scope.contains(it.as_bytes())))
        };
        assert_eq!(selected(None), ["Orders", "eu-shop", "*-shop"]);
        assert_eq!(selected(Some("eu-shop")), ["eu-shop"]);
        assert_eq!(selected(Some("*-shop")), ["*-shop"]);
        assert!(selected(Some("Bills")).is_empty());
        assert!(shop.check(b"eu-shop").is_ok() && shop.check(b"Bills job-shop").is_err());
        assert_eq!((shop.names(), shop.has_only_names()), (vec![&b"Orders"[..]], false));
    }
}
