//! Sends with `--acl probe` to a slow broker. The clock moves only when a test advances it.

use super::overload::stop_the_clock;
use super::*;
use crate::net::stream::MaybeTlsStream;
use crate::remoting::send::SIGNATURE;
use crate::session::relay::watch_for_data;
use crate::upstream::settings::broker_config::BrokerConfig;
use crate::util::slowdown::RequestTimeout;

const VALID_SIGNATURE: &str = "valid";
const DENIAL: &str = "org.apache.rocketmq.acl.common.AclException: denied";

struct SlowBroker {
    harness: Harness,
    client: CommandReader,
    /// The broker's side of the proxy's own connection.
    probes: CommandReader,
    _relayed: TcpStream,
    _clock: std::sync::mpsc::Sender<()>,
}

impl SlowBroker {
    /// The proxy has reconnected to the broker, and is waiting for its configuration.
    async fn new() -> Self {
        let master = loopback().await;
        let address = master.local_addr().unwrap().to_string();
        let probed_master = Some(address.clone());
        let harness = Harness::with_options(HarnessOptions {
            probed_master,
            has_backlog: true,
            ..HarnessOptions::default()
        })
        .await;
        let (client, _relayed) = harness.connect_pair().await;
        let metadata = harness.shared.parts.brokers.get(&harness.endpoint.broker);
        let check = async {
            let pooled = metadata.pool.client(&address).await.unwrap();
            pooled.broker_config(Duration::from_secs(120)).await.unwrap()
        };
        let deny = async {
            let mut probes = CommandReader::new(master.accept().await.unwrap().0);
            let denial = probes.next().await.reply(1, Some(DENIAL));
            probes.stream.write_all(&denial.encode()).await.unwrap();
            probes
        };
        let (config, probes) = tokio::join!(check, deny);
        metadata.assume_last_known(BrokerConfig::clone(&config));
        Self {
            harness,
            client: CommandReader::new(client),
            probes,
            _relayed,
            _clock: stop_the_clock(),
        }
    }

    /// Sends a request, and lets the broker take `millis` for its probes.
    async fn send(&mut self, request: &[u8], millis: u64) {
        self.client.stream.write_all(request).await.unwrap();
        let probes = [self.probes.next().await, self.probes.next().await];
        tokio::time::advance(RequestTimeout::from_millis(millis).get()).await;
        for probe in probes {
            let is_valid = probe.header.ext.get(SIGNATURE).unwrap() == VALID_SIGNATURE;
            let response =
                if is_valid { probe.reply(0, None) } else { probe.reply(1, Some(DENIAL)) };
            self.probes.stream.write_all(&response.encode()).await.unwrap();
        }
    }

    /// The broker gets a send over a new connection, and the client has no response before that.
    async fn expect_relayed(&mut self, body: &str) {
        tokio::time::resume();
        let (forwarded, _) = tokio::select! {
            accepted = self.harness.broker.accept() => accepted.unwrap(),
            response = self.client.next() => panic!("{response:?}"),
        };
        assert_eq!(CommandReader::new(forwarded).next().await.body, body.as_bytes());
    }
}

fn signed_send(signature: &'static str) -> Command {
    let mut command = send(1, &format!("__STARTDELIVERTIME\u{1}{}\u{2}", NOW + 60_000), b"body");
    command.header.ext.set("AccessKey".into(), "shop".into());
    command.header.ext.set(SIGNATURE.into(), signature.into());
    command
}

#[tokio::test]
async fn a_send_is_in_time_if_a_direct_one_would_be() {
    let mut test = SlowBroker::new().await;
    test.send(&signed_send(VALID_SIGNATURE).encode(), 2_000).await;
    tokio::select! {
        (_, callback) = test.harness.next_hold() => callback(Outcome::Held(TimerId(1))),
        response = test.client.next() => panic!("{response:?}"),
    }
    assert_eq!(test.client.next().await.header.code, 0);
}

#[tokio::test]
async fn a_wrong_signature_is_denied_in_time() {
    let mut test = SlowBroker::new().await;
    test.send(&signed_send("wrong").encode(), 2_000).await;
    let response = test.client.next().await;
    assert_eq!((response.header.code, &*response.remark()), (1, DENIAL));
    assert!(test.harness.holds.is_empty());
}

#[tokio::test]
async fn nothing_is_stored_once_the_client_is_about_to_leave() {
    let mut test = SlowBroker::new().await;
    test.send(&signed_send(VALID_SIGNATURE).encode(), 2_750).await;
    let response = test.client.next().await;
    assert_eq!(response.header.code, 2);
    assert!(response.remark().contains("nothing was stored"), "{response:?}");
    assert!(test.harness.holds.is_empty());
}

#[tokio::test]
async fn only_waiting_data_is_charged_for_a_slow_upstream_connection() {
    let listener = loopback().await;
    let mut remote = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let mut client = MaybeTlsStream::from(listener.accept().await.unwrap().0);
    remote.write_all(b"data").await.unwrap();
    client.readable().await;
    let _clock = stop_the_clock();
    let open = || async {
        tokio::task::yield_now().await;
        tokio::time::advance(Duration::from_secs(2)).await;
    };
    let start = tokio::time::Instant::now();
    assert_eq!(watch_for_data(&mut client, open()).await.1, Some(start));

    // The socket still counts as readable, as it does after a PROXY header.
    assert_eq!(client.socket().try_read(&mut [0; 4]).unwrap(), 4);
    assert_eq!(watch_for_data(&mut client, open()).await.1, None);
}

#[tokio::test]
async fn a_one_way_send_has_no_deadline() {
    let mut test = SlowBroker::new().await;
    test.send(&oneway(signed_send(VALID_SIGNATURE)), 2_750).await;
    assert_eq!(test.harness.next_hold().await.0.body, "body");
}

#[tokio::test]
async fn a_due_send_that_runs_out_of_time_behind_another_is_relayed() {
    let mut test = SlowBroker::new().await;
    test.send(&signed_send(VALID_SIGNATURE).encode(), 2_000).await;
    test.harness.next_hold().await.1(Outcome::Held(TimerId(1)));
    assert_eq!(test.client.next().await.header.code, 0);

    let [mut unverified, mut due] = [VALID_SIGNATURE; 2].map(signed_send);
    unverified.header.ext.set("AccessKey".into(), "other".into());
    due.header.ext.set("i".into(), format!("__STARTDELIVERTIME\u{1}{}\u{2}", NOW - 1).into());
    due.body = "due".into();
    test.send(&[oneway(unverified), due.encode()].concat(), 2_750).await;
    assert_eq!(test.harness.next_hold().await.0.body, "body");
    test.expect_relayed("due").await;
}

#[tokio::test]
async fn a_due_send_whose_topic_is_not_claimed_in_time_is_relayed() {
    let mut test = SlowBroker::new().await;
    let claims = &test.harness.shared.parts.requests.timers().claims;
    let mut jobs = claims.enable(Box::new(|_| true), false);
    let mut due = signed_send(VALID_SIGNATURE);
    due.header.ext.set("i".into(), format!("__STARTDELIVERTIME\u{1}{}\u{2}", NOW - 1).into());
    due.body = "due".into();
    test.send(&due.encode(), 2_400).await;
    // The send runs out of time while the claim still waits for this job.
    let _unfinished = with_timeout("the claim", jobs.recv()).await.unwrap();
    tokio::time::advance(RequestTimeout::from_millis(350).get()).await;
    test.expect_relayed("due").await;
    assert!(test.harness.holds.is_empty());
}
