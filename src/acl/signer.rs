//! Who signs a held message on delivery, and how a record stores that decision.
//!
//! On disk the decision is a reserved ext field of the stored header. Only [`Signer::encode`]
//! writes it, after removing whatever the client put there, and only [`Signer::decode`] reads it.
//! These fields have no effect in a request from the network.

use bytes::Bytes;

use super::Grant;
use super::signature::remove_fields;
use crate::remoting::header::Header;
use crate::remoting::stored::{self, StoredError};

pub(super) const PROXY_FIELD: &str = "timerProxySigns";
pub(super) const VERBATIM_FIELD: &str = "timerProxyAsSigned";
pub(super) const RESERVED_FIELDS: [&str; 2] = [PROXY_FIELD, VERBATIM_FIELD];

/// The credentials that a message is delivered with.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Signer {
    /// The sender's, if the message has any.
    Sender,
    /// The sender's. The relative delay stays in the message so that the signature remains valid;
    /// 4.x brokers ignore it.
    SenderVerbatim,
    /// The proxy's account.
    Proxy(Grant),
}

impl Signer {
    /// Encodes a header for storage, including this decision.
    pub(crate) fn encode(self, header: &Header) -> Bytes {
        if self == Self::Sender && !has_reserved_field(header) {
            return stored::encode(header);
        }
        let mut header = header.clone();
        remove_fields(&mut header, &RESERVED_FIELDS);
        match self {
            Self::Sender => {}
            Self::SenderVerbatim => header.ext.set(VERBATIM_FIELD.into(), "true".into()),
            Self::Proxy(_) => header.ext.set(PROXY_FIELD.into(), "true".into()),
        }
        stored::encode(&header)
    }

    /// Splits a stored header into the client's header and the decision.
    pub(crate) fn decode(record: &Bytes) -> Result<(Header, Self), StoredError> {
        let mut header = stored::decode(record)?;
        let signer = match RESERVED_FIELDS.map(|name| header.ext.get(name).is_some()) {
            [true, _] => Self::Proxy(Grant(())),
            [false, true] => Self::SenderVerbatim,
            [false, false] => return Ok((header, Self::Sender)),
        };
        remove_fields(&mut header, &RESERVED_FIELDS);
        Ok((header, signer))
    }

    /// Removes a request for the proxy's signature from a stored header that is not trusted.
    pub(crate) fn without_grant(record: Bytes) -> Bytes {
        if memchr::memmem::find(&record, PROXY_FIELD.as_bytes()).is_none() {
            return record;
        }
        match Self::decode(&record) {
            Ok((header, Self::Proxy(_))) => {
                let encoded = Self::Sender.encode(&header);
                if stored::is_for_series(&record) { stored::for_series(&encoded) } else { encoded }
            }
            _ => record,
        }
    }

    pub(crate) fn grant(self) -> Option<Grant> {
        match self {
            Self::Proxy(grant) => Some(grant),
            Self::Sender | Self::SenderVerbatim => None,
        }
    }
}

/// Whether storing the header removes a field from it.
pub(crate) fn has_reserved_field(header: &Header) -> bool {
    RESERVED_FIELDS.iter().any(|name| header.ext.get(name).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::remoting::command::Command;

    #[test]
    fn a_series_keeps_its_version_without_the_grant() {
        let header = Command::request(310, &[("a", "b")], Bytes::new()).header;
        let [granted, plain] = [Signer::Proxy(Grant(())), Signer::Sender]
            .map(|it| stored::for_series(&it.encode(&header)));
        assert_eq!(Signer::without_grant(granted), plain);
    }

    #[test]
    fn fields_written_by_a_client_never_change_the_decision() {
        let header = |ext: &[(&str, &str)]| Command::request(310, ext, Bytes::new()).header;
        let forged = header(&[(PROXY_FIELD, "true"), ("b", "T"), (VERBATIM_FIELD, "true")]);
        for signer in [Signer::Sender, Signer::SenderVerbatim, Signer::Proxy(Grant(()))] {
            let decoded = Signer::decode(&signer.encode(&forged));
            assert_eq!(decoded, Ok((header(&[("b", "T")]), signer)));
        }
    }
}
