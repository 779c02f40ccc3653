//! The web console in a real browser, in front of two peers with journals and two model brokers.

mod access;
mod actions;
mod audit_log;
mod conditions;
mod consumption;
mod display;
mod faults;
mod fields;
mod findings;
mod messages;
mod overrides;
mod parked;
mod refresh;
mod remedies;
mod reverse_proxy;
mod search;
mod selection;
mod series;
mod team;
mod translations;

use serde_json::{Value, json};

use crate::backend::Backend;
use crate::browser::Browser;
use crate::child_guard::{now_ms, poll_until};
use crate::client::{Client, Transactions};
use crate::endpoint::Endpoint;
use crate::http::{Request, Response};
use crate::model::Model;
use crate::process::{ProxyProcess, Settings};
use crate::producer::{record, send_request};
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, Kind, Message, Property, Send, Setup};
use crate::wire::Record;
use crate::wire::response::{NO_SLAVE, OK};

const ORDERS: &str = "Orders";
const BILLS: &str = "Bills";
const FULL_TOKEN: &str = "full-0123456789abcdef";
const READ_TOKEN: &str = "read-0123456789abcdef";
const APP_TOKEN: &str = "app-0123456789abcdef";
const TEAM_TOKEN: &str = "team-0123456789abcdef";
const ENTER: &str = "\u{e007}";
const ROWS: &str = "#messages tbody tr";
const BANNERS: &str = ".condition, .notice";
const VIEWS: [&str; 5] = ["", "messages", "topics", "cluster", "audit"];

/// The browser is at the first proxy.
struct Console {
    page: Browser,
    proxies: Vec<ProxyProcess>,
    brokers: [Model; 2],
}

impl Console {
    /// Signs in with the full token.
    fn start(proxies: usize, flags: &[&str]) -> Self {
        let this = Self::start_signed_out("en", proxies, flags);
        this.sign_in(FULL_TOKEN);
        this
    }

    fn start_signed_out(language: &str, count: usize, flags: &[&str]) -> Self {
        Self::launch(language, count, flags, true)
    }

    fn start_without_tokens() -> Self {
        Self::launch("en", 1, &[], false)
    }

    /// `NAME` in a flag becomes the proxy's name, `a` or `b`.
    fn launch(language: &str, count: usize, flags: &[&str], has_tokens: bool) -> Self {
        let brokers = [(); 2].map(|()| Model::start(Setup::default()));
        brokers[0].add_broker(&brokers[1]);
        for broker in &brokers {
            [ORDERS, BILLS].into_iter().for_each(|topic| broker.create_topic(topic));
        }
        let mut all = Vec::new();
        for name in &["a", "b"][..count] {
            let mut settings = Settings::temporary(crate::BINARY, brokers[0].namesrv());
            settings.reserve_ports();
            settings.flags.extend(flags.iter().map(|flag| flag.replace("NAME", name)));
            if has_tokens {
                let tokens = format!(
                    "ops full {FULL_TOKEN}\nguest read {READ_TOKEN}\nshop app {APP_TOKEN} {ORDERS}\n\
                     orders team {TEAM_TOKEN} {ORDERS}\n"
                );
                settings.set_file_flag("--admin-token-file", "tokens", &tokens);
            }
            all.push(settings);
        }
        let admins: Vec<_> = all.iter().map(|settings| settings.admin.clone()).collect();
        if count > 1 {
            all.iter_mut().for_each(|settings| settings.set_flag("--peers", &admins.join(",")));
        }
        let proxies = all.into_iter().map(ProxyProcess::start).collect();
        let page = Browser::open_in(language, &format!("http://{}/", admins[0]));
        let this = Self { page, proxies, brokers };
        // The key indexes open after the ready line.
        let is_open = || (this.api("GET", "timers?key=none", "").status == 404).then_some(());
        poll_until(TIMEOUT, || "the key indexes".into(), is_open);
        this
    }

    fn sign_in(&self, token: &str) {
        self.page.type_into("[name=token]", &format!("{token}{ENTER}"));
        self.page.wait_for_count("#status .summary", 1);
    }

    /// Opens a view, such as `messages?topic=Orders`, and waits until it has loaded.
    fn open(&self, route: &str) {
        self.page.run("document.querySelector('main').replaceChildren()");
        let target = json!(format!("#/{route}"));
        self.page.run(&format!(
            "history.pushState(null, '', {target}); dispatchEvent(new HashChangeEvent('hashchange'))"
        ));
        self.page.wait_for_count("[data-state=loading]", 0);
    }

    /// Opens a view until it shows `text`, which is faster than its own refresh.
    fn open_until(&self, route: &str, selector: &str, text: &str) {
        let has_text = || {
            self.open(route);
            self.page.text(selector).contains(text).then_some(())
        };
        let describe = || format!("{text:?} in {selector}; found {}", self.page.text("main"));
        poll_until(TIMEOUT, describe, has_text);
    }

    fn switch_to_chinese(&self) {
        self.page.click("[name=language] [value=zh-CN]");
    }

    fn api(&self, method: &str, path: &str, body: &str) -> Response {
        self.api_as(FULL_TOKEN, method, path, body)
    }

    fn api_as(&self, token: &str, method: &str, path: &str, body: &str) -> Response {
        let request = Request::api(method, path).token(token).body(body).timeout(TIMEOUT);
        request.blocking_send(&self.proxies[0].admin).unwrap_or_default()
    }

    /// The first message with this key, as the API reports it.
    fn find(&self, key: &str) -> Value {
        self.api("GET", &format!("timers?key={key}"), "").json()["messages"][0].take()
    }

    /// Sends one message per key to `broker-a`, each due after the previous one.
    fn hold(&self, proxy: usize, topic: &str, keys: &[impl AsRef<str>], delay_ms: i64) {
        self.hold_with(proxy, topic, keys, delay_ms, &[]);
    }

    /// Like `hold`, and adds `properties` to each message.
    fn hold_with(
        &self,
        proxy: usize,
        topic: &str,
        keys: &[impl AsRef<str>],
        delay_ms: i64,
        properties: &[(&str, &str)],
    ) {
        let address = || Endpoint::of(&self.proxies[proxy]).broker_address(topic, None);
        let address = poll_until(TIMEOUT, || "a route".into(), address);
        let mut client = Client::connect(&address, Transactions::default()).unwrap();
        let (send, now) = (Send::new(Kind::Single, &[]), now_ms());
        // A near due time could pass before the message arrives, which is then not held.
        let property = match delay_ms {
            0..HOUR => Property::DelayMs,
            _ => Property::StartDeliverTime,
        };
        for (index, key) in keys.iter().map(AsRef::as_ref).enumerate() {
            let message = Message::Delayed(property, delay_ms + index as i64);
            let body = format!("the body of {key}").into();
            let mut sent = Record { body, ..record("shop", topic, &send, 0, message, now) };
            sent.set("KEYS", key);
            sent.set("UNIQ_KEY", format!("unique-{key}"));
            for &(name, value) in properties {
                sent.set(name, value);
            }
            let response = client.call(send_request("shop", &send, &[sent]), TIMEOUT).unwrap();
            assert!([OK, NO_SLAVE].contains(&response.code), "{response:?}");
        }
    }

    fn await_deliveries(&self, broker: usize, topic: &str, count: usize) {
        let is_done = || (self.brokers[broker].read_topic(topic).len() == count).then_some(());
        poll_until(TIMEOUT, || format!("{count} deliveries"), is_done);
    }

    /// Clicks the first button for `action` in the element `within`.
    fn press(&self, within: &str, action: &str) {
        self.page.click(&format!("{within} [data-action={action}]"));
    }

    fn submit(&self) {
        self.press("dialog:last-of-type", "submit");
    }

    /// Waits for the result of a dialog, and closes it.
    fn expect_result(&self, text: &str) {
        self.page.wait_for_text("dialog:last-of-type", text);
        self.press("dialog:last-of-type", "close");
    }

    fn search(&self, key: &str) {
        self.page.type_into("[name=key]", &format!("{key}{ENTER}"));
    }

    fn finish(self) {
        assert_eq!(self.page.errors(), json!([]));
    }
}

fn keys(count: usize) -> Vec<String> {
    (0..count).map(|number| format!("order-{number}")).collect()
}
