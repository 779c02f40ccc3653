//! Compares admin calls through the proxy with direct calls, for a held, a delivered and a relayed
//! message. The expected differences are those in docs/reference/admin-tools.md.

use serde_json::{Value, json};

use super::{row_with, run};
use crate::child_guard::poll_until;
use crate::cluster::BROKER_NAME;
use crate::driver::{Client, Consumer, Driver, Send, SendResult};
use crate::harness::{self, Harness, RECEIVE_TIMEOUT};

/// A `DefaultMQAdminExt` that is asked about one topic and one consumer group.
#[derive(Clone, Copy)]
struct Admin<'a> {
    driver: &'a Driver,
    namesrv: &'a str,
    topic: &'a str,
    group: &'a str,
}

impl Admin<'_> {
    fn call(&self, method: &str, args: &str) -> Value {
        let command =
            json!({"cmd": "admin.call", "namesrv": self.namesrv, "method": method, "args": args});
        self.driver.finish(self.driver.begin(&command))
    }

    fn result(&self, method: &str, args: &str) -> Value {
        let reply = self.call(method, args);
        let text = reply["result"].as_str().unwrap_or_else(|| panic!("{method} {args}: {reply}"));
        serde_json::from_str(text).unwrap_or_else(|_| json!(text))
    }

    /// Looks up an offset id or a unique key.
    fn view(&self, id: &str) -> Value {
        self.call("viewMessage", &format!("{} {id}", self.topic))
    }

    fn track(&self, id: &str) -> String {
        let view = self.view(id);
        view["tracks"][self.group].as_str().map_or_else(|| view.to_string(), str::to_owned)
    }

    fn client_id(&self) -> String {
        let connections = self.result("examineConsumerConnectionInfo", self.group);
        connections["connectionSet"][0]["clientId"].as_str().expect("a client id").to_owned()
    }
}

struct Scene<'a> {
    harness: &'a Harness,
    direct: Admin<'a>,
    proxied: Admin<'a>,
    consumer: &'a Consumer<'a>,
    held: SendResult,
    delivered: SendResult,
    relayed: SendResult,
}

#[test]
fn admin_calls_agree_with_direct_calls() {
    let harness = harness::lock();
    let java_5 = harness.driver(Client::JAVA_5_3_3);
    let topic = &harness.topic("Tracked", 1);
    let proxy = harness.proxy();
    let consumer = &Consumer::start(&harness.driver, &proxy.namesrv, topic);
    let producer = harness.producer(&proxy.namesrv);
    let send = |body: &str, delay_ms: i64| {
        let send = Send::new(topic, body).with("keys", body).property("TIMER_DELAY_MS", delay_ms);
        producer.must_send(&send).result().clone()
    };
    let (relayed, delivered) = (send("relayed", 0), send("delivered", 100));
    let held = send("held", 3_600_000);
    consumer.messages(2, RECEIVE_TIMEOUT);

    let (driver, group) = (&harness.driver, &consumer.group());
    let direct = Admin { driver, namesrv: &harness.cluster.namesrv, topic, group };
    let proxied = Admin { namesrv: &proxy.namesrv, ..direct };
    // A consumer reports its offset with its next pull, which a new message triggers.
    poll_until(
        RECEIVE_TIMEOUT,
        || format!("the consumer's offset: {}", direct.track(&delivered.msg_id)),
        || {
            send("filler", 0);
            (direct.track(&delivered.msg_id) == "CONSUMED").then_some(())
        },
    );

    let scene = Scene { harness: &harness, direct, proxied, consumer, held, delivered, relayed };
    scene.compare_views();
    scene.compare_tracks();
    scene.compare_pushes(proxied);
    scene.compare_pushes(Admin { driver: &java_5, ..proxied });
    for admin in [direct, proxied] {
        // The 5.x tools need a request that 4.x brokers lack.
        assert_eq!(Admin { driver: &java_5, ..admin }.track(&scene.delivered.msg_id), "UNKNOWN");
    }
    scene.compare_commands();
    scene.compare_broker_calls();

    let resend = |id: &str| {
        let printed = run(&harness, &format!("queryMsgById -n {} -i {id} -s true", proxy.namesrv));
        assert!(printed.contains("SEND_OK"), "{printed}");
    };
    let before = scene.received("delivered");
    resend(&scene.delivered.offset_msg_id);
    scene.await_received("delivered", before + 1);
    resend(&scene.held.offset_msg_id);
    poll_until(
        RECEIVE_TIMEOUT,
        || "a second held message".to_owned(),
        || (proxy.metric("store_pending") == 2).then_some(()),
    );
    assert_eq!(scene.received("held"), 0);
}

impl Scene<'_> {
    fn compare_views(&self) {
        let Self { direct, proxied, held, delivered, relayed, .. } = self;
        for id in [&relayed.offset_msg_id, &relayed.msg_id] {
            let (expected, found) = (direct.view(id), proxied.view(id));
            assert_eq!(found["message"], expected["message"]);
            assert_eq!(found["storeHost"], json!(self.harness.cluster.broker()));
        }
        let mut expected = direct.view(&delivered.msg_id)["message"].take();
        let broker_id = expected["offsetMsgId"].as_str().expect("an id");
        expected["offsetMsgId"] =
            json!(format!("{}{}", &delivered.offset_msg_id[..16], &broker_id[16..]));
        let shown_id = expected["offsetMsgId"].as_str().expect("an id");
        for id in [&delivered.offset_msg_id, &delivered.msg_id] {
            let found = proxied.view(id);
            assert_eq!(found["message"], expected);
            assert_eq!(found["storeHost"], json!(delivered.offset_id.address));
        }
        assert_eq!(proxied.view(shown_id)["message"]["body"], "delivered");
        assert_eq!(direct.view(&held.msg_id)["ok"], false);
        assert_eq!(proxied.view(&held.msg_id)["message"]["body"], "held");

        let resumed = proxied.result("resumeCheckHalfMessage", &held.offset_msg_id);
        assert_eq!(resumed, false);
    }

    fn compare_tracks(&self) {
        for (sent, expected) in [
            (&self.held, "NOT_CONSUME_YET"),
            (&self.delivered, "CONSUMED"),
            // Its store host is not in the proxy's cluster info.
            (&self.relayed, "NOT_CONSUME_YET"),
        ] {
            for id in [&sent.offset_msg_id, &sent.msg_id] {
                assert_eq!(self.proxied.track(id), expected, "{id} of {sent:?}");
            }
        }
        assert_eq!(self.direct.track(&self.relayed.offset_msg_id), "CONSUMED");
    }

    fn compare_pushes(&self, admin: Admin<'_>) {
        let target = format!("{} {}", admin.group, self.direct.client_id());
        let forms = |sent: &SendResult| {
            let by_id = format!("{target} {} {}", admin.topic, sent.offset_msg_id);
            let by_key = format!("{target} {} {}", admin.topic, sent.msg_id);
            // Only 4.x has the form without a topic, which sends the id as it is.
            let is_v4 = std::ptr::eq(admin.driver, self.direct.driver);
            let without_topic = is_v4.then(|| format!("{target} {}", sent.offset_msg_id));
            [by_id, by_key].into_iter().chain(without_topic)
        };
        for (body, sent) in [("delivered", &self.delivered), ("relayed", &self.relayed)] {
            for args in forms(sent) {
                let before = self.received(body);
                let result = admin.result("consumeMessageDirectly", &args);
                assert_eq!(result["consumeResult"], "CR_SUCCESS", "{args}: {result}");
                self.await_received(body, before + 1);
            }
        }
        for args in forms(&self.held) {
            let reply = admin.call("consumeMessageDirectly", &args);
            assert!(reply["text"].as_str().is_some_and(|it| it.contains("held until")), "{reply}");
        }
    }

    fn compare_commands(&self) {
        let Admin { topic, group, .. } = self.direct;
        for line in [
            format!("topicStatus -t {topic}"),
            format!("queryMsgByKey -t {topic} -k delivered"),
            format!("queryMsgByKey -t {topic} -k relayed"),
        ] {
            assert_eq!(self.run(self.proxied, &line), self.run(self.direct, &line));
        }
        let line = format!("queryMsgById -i {}", self.held.offset_msg_id);
        let printed = self.run(self.proxied, &line);
        assert!(row_with(&printed, group).contains(&"trackType=NOT_CONSUME_YET,"), "{printed}");

        let line = format!("queryMsgByOffset -t {topic} -b {BROKER_NAME} -i 0 -o 1");
        let expected = self.run(self.direct, &line);
        assert!(expected.contains("=CONSUMED"), "{expected}");
        let expected = expected.replace("=CONSUMED", "=NOT_CONSUME_YET");
        assert_eq!(self.run(self.proxied, &line), expected);
    }

    fn compare_broker_calls(&self) {
        let Self { direct, proxied, .. } = self;
        let (real, port) = (&self.harness.cluster.broker(), &self.held.offset_id.address);
        let config = direct.result("getBrokerConfig", real);
        assert_eq!(config["brokerName"], BROKER_NAME);
        assert_eq!(proxied.result("getBrokerConfig", port), config);
        for (method, args) in [
            ("examineConsumerConnectionInfo", direct.group),
            ("queryTopicConsumeByWho", direct.topic),
            ("getTopicClusterList", direct.topic),
        ] {
            assert_eq!(proxied.result(method, args), direct.result(method, args), "{method}");
        }
        let route = direct.result("examineTopicRouteInfo", direct.topic).to_string();
        let found = proxied.result("examineTopicRouteInfo", direct.topic).to_string();
        assert_eq!(found, route.replace(real, port));
    }

    /// Runs an mqadmin command, and deletes the file in which it saved a message body.
    fn run(&self, admin: Admin<'_>, line: &str) -> String {
        let printed = run(self.harness, &format!("{line} -n {}", admin.namesrv));
        for path in printed.lines().filter_map(|line| line.strip_prefix("Message Body Path:")) {
            std::fs::remove_file(path.trim()).expect("the file is deleted");
        }
        printed
    }

    fn received(&self, body: &str) -> usize {
        self.consumer.received().iter().filter(|it| it.body.as_deref() == Some(body)).count()
    }

    fn await_received(&self, body: &str, count: usize) {
        poll_until(
            RECEIVE_TIMEOUT,
            || format!("{count} copies of {body}"),
            || (self.received(body) == count).then_some(()),
        );
    }
}
