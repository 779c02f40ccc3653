//! Carries a [`Signer`] through an export file. Anyone can edit such a file, so a message that the
//! proxy signs is authenticated with the account's secret.
//!
//! The seal is the value of the reserved field, and covers the code, every field name and value
//! with its length, and the body. Release 0.1.0 uses a legacy seal, a RocketMQ signature, which
//! covers only the concatenated values and so does not fix where the topic begins. That seal is
//! accepted only on lines that never had the stronger one.

use memchr::memmem;
use subtle::ConstantTimeEq;

use super::signature::{remove_fields, signed_content};
use super::signer::{PROXY_FIELD, RESERVED_FIELDS, VERBATIM_FIELD};
use super::{Grant, ProxyAccount, Signer};
use crate::remoting::command::Command;
use crate::remoting::header::Header;
use crate::remoting::stored;

const SEAL_PREFIX: &str = "timerProxySeal2:";

/// Seals a send that was decoded from a record, if the proxy signs it.
pub(crate) fn apply(send: &mut Command, account: &ProxyAccount) {
    if send.header.ext.get(PROXY_FIELD).is_some() {
        let seal = compute(send, account);
        send.header.ext.set(PROXY_FIELD.into(), seal.into());
    }
}

/// Removes the reserved fields from an imported send and returns its signer. `None`: it asks for
/// the proxy's signature without a valid seal.
pub(crate) fn verify(
    send: &mut Command,
    legacy_seal: Option<&str>,
    account: Option<&ProxyAccount>,
) -> Option<Signer> {
    let is_valid = |seal: &[u8], account: &ProxyAccount| match contains(send, SEAL_PREFIX) {
        true => compute(send, account).as_bytes().ct_eq(seal).into(),
        false => {
            legacy_seal.is_some_and(|seal| account.secret.load().verify(send, seal.as_bytes()))
        }
    };
    let signer = match send.header.ext.get(PROXY_FIELD) {
        Some(seal) => account.filter(|own| is_valid(seal, own)).map(|_| Signer::Proxy(Grant(()))),
        None if send.header.ext.get(VERBATIM_FIELD).is_some() => Some(Signer::SenderVerbatim),
        None => return Some(Signer::Sender),
    };
    remove_fields(&mut send.header, &RESERVED_FIELDS);
    signer
}

fn compute(send: &Command, account: &ProxyAccount) -> String {
    // An export file holds text, and JSON editors may reorder fields.
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned().into();
    let fields = send.header.ext.iter().filter(|(name, _)| *name != PROXY_FIELD);
    let mut fields: Vec<_> = fields.map(|(name, value)| (text(name), text(value))).collect();
    fields.sort_unstable();
    let ext = fields.into_iter().collect();
    let header = Header { code: send.header.code, ext, ..Default::default() };
    let content = [stored::encode(&header), send.body.clone()].concat();
    format!("{SEAL_PREFIX}{}", account.secret.load().derived_mac(SEAL_PREFIX, &content))
}

fn contains(send: &Command, text: &str) -> bool {
    memmem::find(&signed_content(send), text.as_bytes()).is_some()
}
