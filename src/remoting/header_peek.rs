//! Extracts the code, opaque and flag from a header without a full parse.
//!
//! Used to match relayed responses to their requests. A miss costs at most a wait or a missing
//! response when the connection closes. Ext fields may have the same names, but their values are
//! strings.

use std::sync::LazyLock;

use memchr::memmem::Finder;

use super::frame::SerializeType;
use super::header::{FLAG_ONEWAY, FLAG_RESPONSE};
use super::json::skip_whitespace;

static CODE: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("\"code\""));
static FLAG: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("\"flag\""));
static OPAQUE: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new("\"opaque\""));
static LANGUAGE: LazyLock<Finder<'static>> = LazyLock::new(|| Finder::new(",\"language\":\""));
/// Java and C++ write the flag, language and opaque within this many bytes of the end.
const TAIL_LEN: usize = 128;

/// The header fields needed to track a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct HeaderPeek {
    pub(crate) code: i32,
    pub(crate) opaque: i32,
    flag: i32,
}

impl HeaderPeek {
    /// Returns `None` if a field is missing or not formatted as stock clients and brokers write it.
    pub(crate) fn parse(serialize: SerializeType, header: &[u8]) -> Option<Self> {
        match serialize {
            SerializeType::Json => parse_sorted(header).or_else(|| {
                let number = |key| key_values(header, key).find_map(|value| Some(number(value)?.0));
                Some(Self { code: number(&CODE)?, opaque: number(&OPAQUE)?, flag: number(&FLAG)? })
            }),
            SerializeType::RocketMq => {
                let [code, code_low, _, _, _, numbers @ ..] = header.first_chunk::<13>()?;
                let [a, b, c, d, flag @ ..] = *numbers;
                Some(Self {
                    code: i16::from_be_bytes([*code, *code_low]).into(),
                    opaque: i32::from_be_bytes([a, b, c, d]),
                    flag: i32::from_be_bytes(flag),
                })
            }
        }
    }

    pub(crate) fn is_response(self) -> bool {
        self.flag & FLAG_RESPONSE != 0
    }

    /// Whether this is a request that expects a response.
    pub(crate) fn expects_response(self) -> bool {
        self.flag & (FLAG_RESPONSE | FLAG_ONEWAY) == 0
    }
}

/// Fast path for members sorted by name without whitespace, as Java and C++ write them.
fn parse_sorted(json: &[u8]) -> Option<HeaderPeek> {
    let (code, _) = number(json.strip_prefix(b"{\"code\":")?)?;
    let tail = json.get(json.len().saturating_sub(TAIL_LEN)..)?;
    let (before, after) = tail.split_at_checked(LANGUAGE.find(tail)?)?;
    let (flag, before) = before.split_last()?;
    let flag = before.ends_with(b"\"flag\":").then(|| flag.wrapping_sub(b'0'))?;
    let language = after.get(LANGUAGE.needle().len()..)?;
    let end = language.iter().position(|byte| *byte == b'"')?;
    let (opaque, _) = number(language.get(end..)?.strip_prefix(b"\",\"opaque\":")?)?;
    Some(HeaderPeek { code, opaque, flag: flag.into() })
}

/// Yields the text after each `key:` in a JSON object.
fn key_values<'a>(json: &'a [u8], key: &'a Finder<'_>) -> impl Iterator<Item = &'a [u8]> {
    key.find_iter(json).filter_map(|at| {
        let rest = skip_whitespace(json.get(at + key.needle().len()..)?);
        Some(skip_whitespace(rest.strip_prefix(b":")?))
    })
}

/// The number at the start of `bytes`, and what follows it.
fn number(bytes: &[u8]) -> Option<(i32, &[u8])> {
    let (sign, digits) = match bytes {
        [b'-', digits @ ..] => (-1, digits),
        digits => (1, digits),
    };
    let len = digits.iter().take_while(|byte| byte.is_ascii_digit()).count();
    let (digits, rest) = digits.split_at_checked(len).filter(|(digits, _)| !digits.is_empty())?;
    let add =
        |sum: i32, digit: &u8| sum.wrapping_mul(10).wrapping_add(sign * i32::from(digit - b'0'));
    Some((digits.iter().fold(0, add), rest))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::remoting::command::Command;

    fn peek_json(bytes: &str) -> Option<(i32, i32, i32)> {
        let peek = HeaderPeek::parse(SerializeType::Json, bytes.as_bytes())?;
        Some((peek.code, peek.opaque, peek.flag))
    }

    #[test]
    fn matches_full_parse_in_both_formats() {
        for serialize in [SerializeType::Json, SerializeType::RocketMq] {
            for (opaque, flag) in [(0, 0), (i32::MAX, 1), (i32::MIN, 2), (-7, 3)] {
                let ext = [("flag", "5"), ("code", "6"), ("opaque", "7"), ("i", "KEYS\u{1}k")];
                let mut command = Command::request(310, &ext, Bytes::new());
                command.serialize = serialize;
                (command.header.opaque, command.header.flag) = (opaque, flag);
                command.header.remark = Some(Bytes::from("\"flag\":9,".repeat(20)));
                let mut header = Vec::new();
                command.header.encode(serialize, &mut header);
                let peek = HeaderPeek::parse(serialize, &header).unwrap();
                assert_eq!(peek, HeaderPeek { code: 310, opaque, flag }, "{serialize:?}");
                assert_eq!(peek.is_response(), flag & 1 == 1);
                assert_eq!(peek.expects_response(), flag == 0);
            }
        }
    }

    #[test]
    fn handles_other_member_order_and_whitespace() {
        let ext = format!(r#""extFields":{{"flag":"8","properties":"{}"}}"#, "x".repeat(200));
        let go =
            format!(r#"{{"code":10,"language":"GO","version":317,"opaque":5,"flag":2,{ext}}}"#);
        assert_eq!(peek_json(&go), Some((10, 5, 2)));
        let blanks = "{ \"code\" : 11 ,\n\"flag\": 0, \"opaque\" :-3}";
        assert_eq!(peek_json(blanks), Some((11, -3, 0)));
        for missing in ["", "{}", r#"{"code":10,"flag":0}"#, r#"{"code":10,"flag":"0","opaque":1}"#]
        {
            assert_eq!(peek_json(missing), None, "{missing}");
        }
        assert_eq!(HeaderPeek::parse(SerializeType::RocketMq, &[0; 12]), None);
    }
}
