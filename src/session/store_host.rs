//! Makes this proxy the store host of pulled messages, for the pulls that [`super::consumer`]
//! selects.

mod patcher;

use std::net::{IpAddr, SocketAddr};

use self::patcher::{Patcher, PullResponse};
use super::connection::Session;
use super::consumer::{ClientKind, Consumer};
use crate::api::status::ConditionCode;
use crate::net::dns;
use crate::remoting::route::BrokerId;

/// The state of one stream from a broker.
#[derive(Default)]
pub(super) struct StoreHostRewriter {
    patcher: Patcher,
    /// The advertised address, resolved once for the connection.
    ip: Option<IpAddr>,
    /// Of the latest response.
    group: Vec<u8>,
}

impl StoreHostRewriter {
    /// `body` has the offsets in the stream of a response's messages.
    pub(super) async fn add_response(
        &mut self,
        session: &Session,
        group: Vec<u8>,
        body: (u64, u64),
    ) {
        let Some(consumer) = &session.consumer else { return };
        self.group = group;
        let reads_ipv6 = consumer.kind() == Some(ClientKind::EarlyJava5);
        match self.address(consumer, &session.port.broker).await {
            Ok(host) => {
                self.patcher.add(PullResponse { messages: body.0..body.1, host, reads_ipv6 })
            }
            Err(cause) => consumer.report(ConditionCode::SendBackAddress, &self.group, cause),
        }
    }

    /// Must get every byte of the stream.
    pub(super) fn rewrite(&mut self, session: &Session, bytes: &mut [u8]) {
        if !self.patcher.patch(bytes)
            && let Some(consumer) = &session.consumer
        {
            let cause = "the broker or the advertised host has an IPv6 address";
            consumer.report(ConditionCode::SendBackAddress, &self.group, cause);
        }
    }

    /// The master's main port, also on a slave's connection: Go takes a slave's refusal for a
    /// success.
    async fn address(
        &mut self,
        consumer: &Consumer,
        broker: &BrokerId,
    ) -> Result<SocketAddr, &'static str> {
        let address = consumer.advertised_address(&BrokerId { id: 0, ..broker.clone() });
        let (host, port) = address.ok_or("the broker has no master")?;
        self.ip = self.ip.or_else(|| host.parse().ok());
        if self.ip.is_none() {
            let found = dns::resolve(&format!("{host}:{port}"), dns::REFRESH_WAIT).await;
            // Many machines map their own name to a loopback address.
            let is_local = host == "localhost" || consumer.peer.ip().to_canonical().is_loopback();
            let ips = found.iter().flatten().map(SocketAddr::ip);
            let usable = ips.filter(|ip| is_local || !ip.is_loopback());
            self.ip = usable.min_by_key(|ip| (ip.is_ipv6(), *ip != consumer.local.ip()));
        }
        let ip = self.ip.ok_or("the advertised host does not resolve to a usable address")?;
        Ok(SocketAddr::new(ip, port))
    }
}
