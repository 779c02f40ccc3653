//! Reads an address server's response: status 200, and `HOST:PORT;HOST:PORT` on the first line.
//!
//! Stock brokers ignore further lines, so they do not register with name servers listed there.

use anyhow::{bail, ensure};
use hyper::StatusCode;

use crate::api::client::Response;
use crate::config::address_server::EXAMPLE_URL;
use crate::config::is_address;
use crate::util::text_file;

const MAX_ADDRESSES: usize = 64;
const MAX_QUOTED_CHARS: usize = 80;

pub(super) fn parse(response: &Response) -> anyhow::Result<Vec<String>> {
    let status = response.0.status();
    if let Some(location) = response.header("location").filter(|_| status.is_redirection()) {
        bail!("it redirects to {}; set --namesrv to the final URL", quote(&location));
    }
    ensure!(status != StatusCode::NOT_FOUND, "status {status}; the usual URL is {EXAMPLE_URL}");
    ensure!(status == StatusCode::OK, "status {status}");
    parse_list(response.0.body())
}

fn parse_list(body: &[u8]) -> anyhow::Result<Vec<String>> {
    let text = text_file::decode_lossy(body)?;
    let text = text.trim();
    ensure!(!text.starts_with('<'), "the response is an HTML or XML page, not a list of addresses");
    let line = text.split(['\r', '\n']).next().unwrap_or_default();
    let mut addresses = Vec::<String>::new();
    for address in line.split(';').map(str::trim).filter(|it| !it.is_empty()) {
        ensure!(
            is_address(address),
            "{} is not HOST:PORT; the first line must look like 10.0.0.1:9876;10.0.0.2:9876",
            quote(address)
        );
        if !addresses.iter().any(|known| known.eq_ignore_ascii_case(address)) {
            addresses.push(address.to_owned());
        }
        ensure!(addresses.len() <= MAX_ADDRESSES, "it lists more than {MAX_ADDRESSES} addresses");
    }
    ensure!(!addresses.is_empty(), "the list is empty");
    Ok(addresses)
}

fn quote(text: &str) -> String {
    format!("{:?}", text.chars().take(MAX_QUOTED_CHARS).collect::<String>())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_a_list_as_editors_save_it() {
        for body in [
            "a:1;b:2",
            "a:1;b:2;\n",
            "\u{feff}a:1;b:2\r\n",
            "\r\n a:1 ;\tb:2 ; ;A:1\r\n\r\n",
            "a:1;b:2\rc:3",
            "a:1;b:2\n# the old list\nc:3\n",
        ] {
            assert_eq!(parse_list(body.as_bytes()).unwrap(), ["a:1", "b:2"], "{body:?}");
        }
    }

    #[test]
    fn names_the_cause_of_an_invalid_list() {
        let many: String = (1..=65).map(|port| format!("a:{port};")).collect();
        for (body, cause) in [
            (&b""[..], "is empty"),
            (b" ;\r\n", "is empty"),
            (b"\n<!DOCTYPE html>", "HTML"),
            (b"a\0:\x001\0", "UTF-16"),
            (b"a:1,b:2", "\"a:1,b:2\" is not HOST:PORT"),
            (b"a:1;b", "\"b\" is not HOST:PORT"),
            (b"a:1;\xff:2", "is not HOST:PORT"),
            (many.as_bytes(), "more than 64"),
        ] {
            let message = parse_list(body).unwrap_err().to_string();
            assert!(message.contains(cause), "{message}");
        }
    }
}
