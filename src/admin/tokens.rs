//! The admin API tokens of `--admin-token-file`. The file is reloaded when it changes, so a token
//! can be revoked without a restart.
//!
//! ```text
//! dashboard read 6f1c0a0e5d7b4f0f
//! operators full 9b2d4e8c7a615f30
//! payments  app  c41e7a09d3b85f26 Orders,Refunds
//! shipping  team 5e08b7d2a9c4f613 ship-*,%RETRY%ship-*
//! ```

use std::path::Path;
use std::sync::Arc;

use subtle::ConstantTimeEq;

use crate::config::Invalid;
use crate::config::topic_scope::TopicScope;
use crate::config::topics::Pattern;
use crate::task::spawn_blocking;
use crate::util::reload::{self, Reloadable, read_text};
use crate::util::text_file::unquote;

/// Enough for about 1,000 tokens.
const MAX_FILE_BYTES: u64 = 128 << 10;
/// Shorter tokens could be guessed.
const MIN_TOKEN_LEN: usize = 16;
/// How the tokens in the shipped deployment files begin, in any release.
const EXAMPLE_PREFIXES: [&str; 2] = ["example-", "change-me"];
/// The maximum number of topic patterns per token.
const MAX_TOPICS: usize = 32;
const SYNTAX: &str = "expected NAME read TOKEN, NAME full TOKEN, NAME team TOKEN TOPIC,TOPIC or \
                      NAME app TOKEN TOPIC,TOPIC";

/// What a token allows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Permission {
    Read,
    Full,
    /// To find, cancel and reschedule the messages of these topics.
    Application(Arc<[Pattern]>),
    /// What `Full` allows within these topics, except to raise a quota.
    Team(Arc<[Pattern]>),
}

impl Permission {
    /// Whether it allows everything that `other` does.
    pub(crate) fn includes(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Full, _) | (Self::Read, Self::Read) => true,
            (Self::Application(own) | Self::Team(own), Self::Application(topics))
            | (Self::Team(own), Self::Team(topics)) => {
                topics.iter().all(|topic| own.iter().any(|it| it.includes(topic)))
            }
            (Self::Read | Self::Application(_) | Self::Team(_), _) => false,
        }
    }

    pub(super) fn scope(&self) -> TopicScope {
        match self {
            Self::Read | Self::Full => TopicScope::All,
            Self::Application(topics) | Self::Team(topics) => TopicScope::Only(Arc::clone(topics)),
        }
    }
}

pub(crate) struct Tokens {
    entries: Arc<Reloadable<Vec<Token>>>,
}

/// It has no `Debug`, so that its secret cannot reach a log.
pub(crate) struct Token {
    pub(crate) name: Arc<str>,
    pub(crate) permission: Permission,
    /// Includes any quotes, because a peer derives the same proof from them.
    pub(crate) secret: String,
}

impl Token {
    fn is_example(&self) -> bool {
        EXAMPLE_PREFIXES.iter().any(|it| without_quotes(&self.secret).starts_with(it))
    }
}

impl Tokens {
    pub(crate) fn read(file: &Path) -> Result<Self, Invalid> {
        let (paths, file) = (vec![file.to_owned()], file.to_owned());
        let load = move || read(&file).map(Arc::new);
        let entries = Reloadable::read("--admin-token-file", move || paths.clone(), load)?;
        Ok(Self { entries: Arc::new(entries) })
    }

    /// Returns the token's name and permission. Runs in constant time for a given secret length.
    pub(super) fn authenticate(&self, secret: &str) -> Option<(Arc<str>, Permission)> {
        let mut found = None;
        // No early exit: the timing must not reveal which token matched.
        for token in self.entries.load().iter() {
            if without_quotes(&token.secret)
                .as_bytes()
                .ct_eq(without_quotes(secret).as_bytes())
                .into()
            {
                found = Some((Arc::clone(&token.name), token.permission.clone()));
            }
        }
        found
    }

    /// Whether a token is one that the deployment examples have published.
    pub(crate) fn has_example(&self) -> bool {
        self.entries.load().iter().any(Token::is_example)
    }

    pub(super) fn has_team(&self) -> bool {
        self.entries.load().iter().any(|it| matches!(it.permission, Permission::Team(_)))
    }

    pub(crate) fn all(&self) -> Arc<Vec<Token>> {
        self.entries.load()
    }

    /// A token with full permission, for requests to peers that use the same token file.
    pub(crate) fn peer_token(&self) -> Option<String> {
        let tokens = self.entries.load();
        let full = tokens.iter().find(|token| token.permission == Permission::Full);
        full.map(|token| token.secret.clone())
    }

    /// Reloads the file when it changes. While it is invalid, the previous tokens stay in effect.
    pub(crate) async fn watch(&self) {
        let mut poll = reload::PollTimer::default();
        loop {
            poll.wait().await;
            let entries = Arc::clone(&self.entries);
            // Fails only while the runtime shuts down.
            drop(spawn_blocking(move || entries.reload_if_changed()).await);
        }
    }
}

/// Reads a client's token. The file has either just the token, or the server's format.
pub(crate) fn read_client_token(file: &Path) -> Result<String, Invalid> {
    let invalid = |why: &str| Invalid(format!("{}: {why}", file.display()));
    let text = read_text(file, MAX_FILE_BYTES)?;
    let mut words: Vec<_> = text.split_whitespace().collect();
    // A single word is the token, even if it starts like a comment.
    if words.len() > 1 {
        let lines = text.lines().map(str::split_whitespace);
        words = lines.flat_map(|line| line.take_while(|word| !word.starts_with('#'))).collect();
    }
    let token = match words[..] {
        [] => String::new(),
        [token] => token.to_owned(),
        [scheme, token] if scheme.eq_ignore_ascii_case("bearer") => token.to_owned(),
        _ => {
            let tokens = parse(&text).map_err(|Invalid(why)| invalid(&why))?;
            let rank = |it: &Token| match it.permission {
                Permission::Full => 0,
                Permission::Read => 1,
                Permission::Team(_) => 2,
                Permission::Application(_) => 3,
            };
            tokens.into_iter().min_by_key(rank).map(|it| it.secret).unwrap_or_default()
        }
    };
    if !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(invalid("the token has invisible or non-ASCII characters; remove them"));
    }
    Ok(token)
}

fn read(file: &Path) -> Result<Vec<Token>, Invalid> {
    let text = read_text(file, MAX_FILE_BYTES)?;
    reload::warn_if_world_readable(file);
    parse(&text).map_err(|why| Invalid(format!("{}: {why}", file.display())))
}

fn parse(text: &str) -> Result<Vec<Token>, Invalid> {
    let mut tokens: Vec<Token> = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if line.is_empty() || line.starts_with('#') {
            continue;
        }
        let token = parse_line(line).map_err(|why| Invalid(format!("line {number}: {why}")))?;
        if tokens.iter().any(|other| without_quotes(&other.secret) == without_quotes(&token.secret))
        {
            return Err(Invalid(format!("line {number}: duplicate token")));
        }
        if !token.secret.bytes().all(|byte| byte.is_ascii_graphic()) {
            tracing::warn!(
                "--admin-token-file: line {number}: no request can have this token; remove its \
                 invisible or non-ASCII characters"
            );
        }
        if token.is_example() {
            tracing::warn!(
                "--admin-token-file: line {number}: anybody can know this example token; replace \
                 it with the output of `openssl rand -hex 16`"
            );
        }
        tokens.push(token);
    }
    if tokens.is_empty() { Err(Invalid("the file has no tokens".to_owned())) } else { Ok(tokens) }
}

/// Errors do not quote the line, because any of its words may be a secret.
fn parse_line(line: &str) -> Result<Token, String> {
    let words: Vec<_> = line.split_whitespace().collect();
    let [name, kind, secret, ref rest @ ..] = words[..] else { return Err(SYNTAX.to_owned()) };
    let rest: Vec<_> = rest.iter().copied().take_while(|word| !word.starts_with('#')).collect();
    let permission = match kind.to_ascii_lowercase().as_str() {
        "read" if rest.is_empty() => Permission::Read,
        "full" if rest.is_empty() => Permission::Full,
        "app" => Permission::Application(parse_topics(&rest.join(" "))?),
        "team" => Permission::Team(parse_topics(&rest.join(" "))?),
        _ => return Err(SYNTAX.to_owned()),
    };
    if secret.len() < MIN_TOKEN_LEN {
        return Err(format!("the token has fewer than {MIN_TOKEN_LEN} characters"));
    }
    Ok(Token { name: name.into(), permission, secret: secret.to_owned() })
}

/// The quotes stay part of a token that would be too short without them.
fn without_quotes(secret: &str) -> &str {
    let unquoted = unquote(secret);
    if unquoted.len() < MIN_TOKEN_LEN { secret } else { unquoted }
}

/// Spaces do not separate topics, so that a comment without `#` cannot grant access.
pub(crate) fn parse_topics(list: &str) -> Result<Arc<[Pattern]>, String> {
    let names = list.split([',', '，']).map(|name| name.trim_matches([' ', '"', '\'']));
    let names: Vec<_> = names.filter(|it| !it.is_empty()).collect();
    if !(1..=MAX_TOPICS).contains(&names.len()) {
        return Err(format!("a team or app token must be followed by 1 to {MAX_TOPICS} topics"));
    }
    let parse = |(number, name): (usize, &str)| {
        Pattern::new(name).map_err(|_| {
            format!(
                "topic {number} is not a topic name or a pattern such as orders-*; separate them \
                 with commas"
            )
        })
    };
    (1..).zip(names).map(parse).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removing_quotes_never_gives_a_short_token() {
        assert_eq!(without_quotes("'0123456789abcdef'"), "0123456789abcdef");
        assert_eq!(without_quotes("'0123456789abcd'"), "'0123456789abcd'");
    }

    #[test]
    fn accepts_bom_comments_and_crlf() {
        let text = "\u{feff}# ours\r\n\r\ndashboard read 6f1c0a0e5d7b4f0f\r\n\tpayments  full 9b2d4e8c7a615f30 ";
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let tokens = Tokens::read(file.path()).unwrap();
        let authenticate = |secret| {
            tokens.authenticate(secret).map(|(name, permission)| (name.to_string(), permission))
        };
        assert_eq!(
            authenticate("6f1c0a0e5d7b4f0f"),
            Some(("dashboard".to_owned(), Permission::Read))
        );
        assert_eq!(
            authenticate("9b2d4e8c7a615f30"),
            Some(("payments".to_owned(), Permission::Full))
        );
        for wrong in ["", "6f1c0a0e5d7b4f0", "6f1c0a0e5d7b4f0f0", "6F1C0A0E5D7B4F0F"] {
            assert_eq!(authenticate(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn an_application_token_names_its_topics() {
        let permission = |topics| {
            parse_line(&format!("shop App c41e7a09d3b85f26 {topics}")).map(|it| it.permission)
        };
        let expected = Permission::Application(
            ["Orders", "ns%Refunds"].map(|it| Pattern::new(it).unwrap()).into(),
        );
        for topics in ["Orders,ns%Refunds", "Orders, ns%Refunds, # Rides", "\"Orders，ns%Refunds\""]
        {
            assert_eq!(permission(topics), Ok(expected.clone()), "{topics}");
        }
        for topics in ["", "# Orders", "Orders.*", "Orders not Rides"] {
            assert!(permission(topics).is_err(), "{topics}");
        }
        assert!(parse_topics(&"a,".repeat(MAX_TOPICS + 1)).is_err());
        assert!(parse_line("shop full c41e7a09d3b85f26 Orders").is_err());
    }

    #[test]
    fn a_permission_includes_no_wider_pattern_or_role() {
        let permission = |text: &str| {
            let (role, topics) = text.split_once(' ').unwrap_or((text, ""));
            parse_line(&format!("shop {role} c41e7a09d3b85f26 {topics}")).unwrap().permission
        };
        for (own, other, expected) in [
            ("full", "team *", true),
            ("team shop-*,Orders", "team Orders,shop-eu,shop-us-*,shop-?", true),
            ("team shop-*", "app shop-*", true),
            ("team shop-?", "team shop-?", true),
            ("team shop-?", "team shop-*", false),
            ("team shop-eu", "team shop-e?", false),
            ("team shop-*", "team shop*", false),
            ("team shop-*", "team Shop-eu", false),
            ("app shop-*", "team shop-*", false),
            ("team *", "read", false),
            ("read", "team Orders", false),
        ] {
            assert_eq!(permission(own).includes(&permission(other)), expected, "{own}: {other}");
        }
    }

    #[test]
    fn a_client_reads_a_bare_token_or_the_strongest_of_a_server_file() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, expected) in [
            ("\n", ""),
            ("#secret", "#secret"),
            ("\u{feff}#ours\r\nbearer secret # Ann\r\n", "secret"),
            ("a read 6f1c0a0e5d7b4f0f\nb full 9b2d4e8c7a615f30", "9b2d4e8c7a615f30"),
            ("a app c41e7a09d3b85f26 Orders\nb read 6f1c0a0e5d7b4f0f", "6f1c0a0e5d7b4f0f"),
        ] {
            std::fs::write(&file, text).unwrap();
            assert_eq!(read_client_token(file.path()).unwrap(), expected);
        }
    }

    #[test]
    fn errors_name_the_line_without_quoting_it() {
        for (text, why) in [
            ("", "the file has no tokens"),
            ("# a full 9b2d4e8c7a615f30", "the file has no tokens"),
            ("\na full short", "line 2: the token has fewer than 16 characters"),
            ("a admin 9b2d4e8c7a615f30", &format!("line 1: {SYNTAX}")),
            ("9b2d4e8c7a615f30", &format!("line 1: {SYNTAX}")),
            ("a full 9b2d4e8c7a615f30\nb read 9b2d4e8c7a615f30", "line 2: duplicate token"),
        ] {
            assert_eq!(parse(text).err().unwrap().0, why);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_is_revoked_even_if_the_file_keeps_its_time_and_length() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let write = |secret| {
            std::fs::write(&file, format!("payments full {secret}")).unwrap();
            file.as_file().set_modified(std::time::UNIX_EPOCH).unwrap();
        };
        let (old, new) = ("6f1c0a0e5d7b4f0f", "9b2d4e8c7a615f30");
        write(old);
        let tokens = Tokens::read(file.path()).unwrap();
        write(new);
        // Paused time does not advance while the blocking reload runs.
        let one_poll = std::time::Duration::from_secs(6);
        tokio::time::timeout(one_poll, tokens.watch()).await.unwrap_err();
        assert!(tokens.authenticate(old).is_none() && tokens.authenticate(new).is_some());
    }
}
