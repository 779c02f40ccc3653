//! Asks a running proxy for its settings.

use std::collections::BTreeMap;

use serde::Deserialize;

use super::findings::REQUEST_TIMEOUT;
use crate::api::client::{AdminClient, Request};
use crate::api::{header, path};

/// A part of `/api/v1/stats`.
#[derive(Deserialize)]
pub(crate) struct ProxyStats {
    /// With teams, it needs an operator's token.
    pending: Option<u64>,
    /// Empty unless the proxy has accepted the token.
    #[serde(default)]
    pub(crate) config: BTreeMap<String, String>,
    #[serde(skip)]
    pub(crate) store: Option<String>,
    #[serde(skip)]
    pub(crate) process: Option<String>,
}

impl ProxyStats {
    pub(crate) async fn fetch(client: &AdminClient, token: Option<&str>) -> anyhow::Result<Self> {
        let request = Request::get(path::STATS).token(token).max_response_bytes(1 << 20);
        let response = client.send(&request, REQUEST_TIMEOUT).await?;
        let store = response.header(header::STORE);
        Ok(Self { store, process: response.header(header::PROCESS), ..response.json()? })
    }

    pub(crate) fn may_have_messages(&self) -> bool {
        self.pending != Some(0)
    }

    pub(crate) fn flag(&self, name: &str) -> &str {
        self.config.get(name).map_or("", String::as_str)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_proxy_that_hides_its_count_may_have_messages() {
        for (json, expected) in
            [(r#"{"pending": 0}"#, false), (r#"{"pending": 1}"#, true), ("{}", true)]
        {
            let stats: ProxyStats = serde_json::from_str(json).unwrap();
            assert_eq!(stats.may_have_messages(), expected, "{json}");
        }
    }
}
