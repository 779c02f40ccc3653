//! The URL of an HTTP address server, which publishes the list of name servers.

use std::fmt;

use super::{Invalid, is_address, parse_name_servers};

const SCHEME: &str = "http://";
const DEFAULT_PORT: u16 = 80;
const MAX_URL_BYTES: usize = 2_048;
pub(crate) const EXAMPLE_URL: &str = "http://10.0.0.1:8080/rocketmq/nsaddr";

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AddressServerUrl {
    /// The host, with the port if the URL has one.
    pub(crate) authority: String,
    /// `HOST:PORT`.
    pub(crate) address: String,
    /// The path and the query.
    pub(crate) target: String,
}

impl AddressServerUrl {
    /// Returns `None` if `text` has no scheme.
    pub(crate) fn parse(text: &str) -> Result<Option<Self>, Invalid> {
        let text = text.trim();
        if !text.contains("://") {
            return Ok(None);
        }
        let invalid =
            |cause| Invalid(format!("{cause}; an address server's URL looks like {EXAMPLE_URL}"));
        if text.contains(';') {
            return Err(invalid("a URL cannot be combined with other addresses"));
        }
        if text.len() > MAX_URL_BYTES {
            return Err(invalid(&format!("the URL has more than {MAX_URL_BYTES} bytes")));
        }
        if !text.bytes().all(|byte| byte.is_ascii_graphic()) || text.contains(['"', '<', '>']) {
            return Err(invalid("the URL has a character that must be percent-encoded"));
        }
        let scheme_and_rest = text.split_at_checked(SCHEME.len());
        let Some((_, rest)) = scheme_and_rest.filter(|(it, _)| it.eq_ignore_ascii_case(SCHEME))
        else {
            return Err(invalid("only http:// is supported, as in RocketMQ"));
        };
        let rest = rest.split_once('#').map_or(rest, |(before, _)| before);
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let candidates = [authority.to_owned(), format!("{authority}:{DEFAULT_PORT}")];
        let Some(address) = candidates.into_iter().find(|it| is_address(it)) else {
            return Err(invalid("the URL needs HOST or HOST:PORT, without a user name"));
        };
        let target = format!("/{}", target.strip_prefix('/').unwrap_or(target));
        Ok(Some(Self { authority: authority.to_owned(), address, target }))
    }

    /// Returns the URL if `namesrv`, the result of [`parse_namesrv`], is one.
    pub(crate) fn of(namesrv: &[String]) -> Result<Option<Self>, Invalid> {
        Self::parse(&namesrv.join(";"))
    }
}

impl fmt::Display for AddressServerUrl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{SCHEME}{}{}", self.authority, self.target)
    }
}

/// Parses `--namesrv`: the name servers' addresses, or the URL of one address server.
pub(crate) fn parse_namesrv(text: &str) -> Result<Vec<String>, Invalid> {
    match AddressServerUrl::parse(text)? {
        Some(url) => Ok(vec![url.to_string()]),
        None => parse_name_servers(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn splits_a_url_into_address_and_target() {
        for (text, address, target) in [
            (EXAMPLE_URL, "10.0.0.1:8080", "/rocketmq/nsaddr"),
            ("HTTP://ns.example/nsaddr-unit?nofix=1#x", "ns.example:80", "/nsaddr-unit?nofix=1"),
            (" http://[::1]:81\r\n", "[::1]:81", "/"),
            ("http://[::1]?a=b", "[::1]:80", "/?a=b"),
        ] {
            let url = AddressServerUrl::parse(text).unwrap().unwrap();
            assert_eq!((&*url.address, &*url.target), (address, target));
            assert_eq!(AddressServerUrl::of(&parse_namesrv(text).unwrap()), Ok(Some(url)));
        }
        assert_eq!(parse_namesrv("a:1;b:2").unwrap(), ["a:1", "b:2"]);
    }

    #[test]
    fn an_invalid_url_is_rejected_with_its_cause() {
        for (text, cause) in [
            ("https://a/b", "only http://"),
            ("a:1;http://b/c", "cannot be combined"),
            ("http://a/b c", "percent-encoded"),
            ("http://ann:secret@a/b", "without a user name"),
            ("http://a:0/b", "HOST:PORT"),
            ("http:///b", "HOST:PORT"),
            (&format!("http://a/{}", "b".repeat(MAX_URL_BYTES)), "more than 2048 bytes"),
        ] {
            let Invalid(message) = parse_namesrv(text).unwrap_err();
            assert!(message.contains(cause), "{text}: {message}");
        }
    }
}
