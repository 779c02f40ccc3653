//! What tells one broker process from another.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::remoting::command::Command;
use crate::upstream::settings::store_settings::ConfigText;

/// What a broker's configuration says about its identity. Empty if that is not readable.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub(crate) struct Fingerprint {
    /// The configuration's `DataVersion`: when the process started, or last changed a setting.
    pub(crate) process: Option<String>,
    /// `brokerIP1:listenPort`, the address that it registers.
    pub(crate) address: Option<String>,
    /// `namesrvAddr`.
    pub(crate) name_servers: BTreeSet<String>,
}

impl Fingerprint {
    /// `response` has a broker's configuration.
    pub(in crate::upstream) fn of(response: &Command) -> Self {
        let to_text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let value = |name| ConfigText(&response.body).value(name).map(to_text);
        let name_servers = value("namesrvAddr").unwrap_or_default();
        let name_servers = name_servers.split(';').map(str::trim).filter(|it| !it.is_empty());
        Self {
            process: response.header.ext.get("version").map(|it| to_text(it)),
            address: value("brokerIP1").zip(value("listenPort")).map(|(ip, port)| ip + ":" + &port),
            name_servers: name_servers.map(str::to_owned).collect(),
        }
    }

    pub(in crate::upstream) fn is_same_process(&self, other: &Self) -> bool {
        self.process.is_some() && self.process == other.process
    }

    /// Whether the name servers list this broker at its own address. A proxy lists other ones.
    pub(in crate::upstream) fn registers_as(&self, listed: &str) -> bool {
        self.address.as_deref() == Some(listed)
    }

    /// Why this broker has not registered `listed`.
    pub(in crate::upstream) fn other_address(&self, listed: &str) -> Option<String> {
        let address = self.address.as_ref().filter(|it| *it != listed)?;
        Some(format!("it is another broker, which registers as {address}"))
    }

    /// Why this broker has not registered where `earlier` did.
    pub(in crate::upstream) fn other_name_server(
        &self,
        earlier: &Self,
        ours: &[String],
    ) -> Option<String> {
        let is_expected = |it: &String| earlier.name_servers.contains(it) || ours.contains(it);
        let first = self.name_servers.first().filter(|_| !earlier.name_servers.is_empty())?;
        (!self.name_servers.iter().any(is_expected))
            .then(|| format!("it is another broker, which registers with the name server {first}"))
    }
}
