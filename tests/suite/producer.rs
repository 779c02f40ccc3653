//! A producer that reaches the broker of [`model_cluster`](crate::model_cluster) through a proxy.

use bytes::Bytes;
use rocketmq_timer_proxy::remoting::command::Command;
use rocketmq_timer_proxy::remoting::route::broker_addresses;

use crate::model_cluster::TOPIC;
use crate::support::accounts::Account;
use crate::support::bytes;
use crate::support::client::RawClient;
use crate::support::wire::response::{BUSY, OK, UNCONFIRMED};
use crate::support::wire::{COMMIT, Packet, Record, request, text};

pub(crate) struct Producer {
    client: RawClient,
    /// It signs the requests.
    pub(crate) account: Option<Account>,
}

impl Producer {
    /// `proxy` is the proxy's name server address.
    pub(crate) async fn connect(proxy: &str) -> Self {
        let mut name_server = Self { client: RawClient::connect(proxy).await, account: None };
        let request = Command::request(request::ROUTE, &[("topic", TOPIC)], Bytes::new());
        let route = name_server.call(request).await;
        let address = broker_addresses(&route.body).unwrap().into_values().next().unwrap();
        Self { client: RawClient::connect(address).await, account: None }
    }

    /// Returns the first response, whatever its code.
    pub(crate) async fn call_once(&mut self, mut request: Command) -> Command {
        if let Some(account) = self.account {
            let ext = request.header.ext.iter().map(|(name, value)| (text(name), text(value)));
            let packet = Packet { ext: ext.collect(), ..Packet::default() };
            let signed = account.sign(packet.with_body(request.body.clone()));
            for name in ["AccessKey", "Signature"] {
                request.header.ext.set(bytes(name), bytes(signed.get(name)));
            }
        }
        self.client.call(request, 1).await
    }

    /// Makes one request, and requires success or a slow flush.
    pub(crate) async fn call(&mut self, request: Command) -> Command {
        let response = self.call_once(request.clone()).await;
        assert!(matches!(response.header.code, OK | UNCONFIRMED), "{request:?}: {response:?}");
        response
    }

    /// Commits a half message, or the copy that a check-back has stored.
    pub(crate) async fn commit(&mut self, half: &Record) {
        self.call(commit_request(half)).await;
    }

    /// Commits while a fault keeps the proxy from completing that.
    pub(crate) async fn leave_commit_open(&mut self, half: &Record) {
        let response = self.call_once(commit_request(half)).await;
        assert_eq!(response.header.code, BUSY, "{response:?}");
    }
}

fn commit_request(half: &Record) -> Command {
    let is_check_back = half.number("TRANSACTION_CHECK_TIMES").is_some();
    let ext = [
        ("producerGroup", half.get("PGROUP")),
        ("tranStateTableOffset", &half.queue_offset.to_string()),
        ("commitLogOffset", &half.log_offset.to_string()),
        ("commitOrRollback", COMMIT),
        ("fromTransactionCheck", &is_check_back.to_string()),
        ("msgId", half.key()),
    ];
    Command::request(request::END_TRANSACTION, &ext, Bytes::new())
}
