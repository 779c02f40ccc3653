//! A headless Chromium, controlled through the WebDriver protocol.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::child_guard::poll_until;
use crate::http::blocking_request;
use crate::ports::ReservedPorts;

/// Long enough for a page to render on a busy machine.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(120);

/// A browser with one open page. Dropping it closes the browser.
pub struct Browser {
    driver: Child,
    port: ReservedPorts,
    session: String,
}

impl Browser {
    /// Opens `url` with console logging enabled.
    pub fn open(url: &str) -> Self {
        Self::open_in("en", url)
    }

    /// `language` is the browser's preferred one. Its zone is UTC+8, which has no daylight saving.
    pub fn open_in(language: &str, url: &str) -> Self {
        let program = std::env::var("ROCKETMQ_TIMER_PROXY_TEST_CHROMEDRIVER")
            .expect("run this test through tests/run.sh, which provides a browser");
        // With port 0, it takes a free IPv6 port and exits if the same IPv4 port is in use.
        let port = ReservedPorts::new(1);
        let mut driver = Command::new(program)
            .arg(format!("--port={}", port.first))
            .env("TZ", "Asia/Shanghai")
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("chromedriver starts");
        let mut lines = BufReader::new(driver.stdout.take().expect("stdout is piped")).lines();
        let mut output = String::new();
        while !output.contains("started successfully") {
            let line = lines.next().unwrap_or_else(|| panic!("chromedriver exited: {output}"));
            output += &line.expect("chromedriver's output");
        }
        // Keep draining stdout so that chromedriver can write to it.
        std::thread::spawn(move || lines.for_each(drop));
        let mut browser = Self { driver, port, session: String::new() };
        let options = json!({"args": [
            "--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--window-size=1100,1400",
            format!("--accept-lang={language}"),
        ]});
        let capabilities = json!({"capabilities": {"alwaysMatch": {
            "goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "ALL"},
        }}});
        let session = browser.request("POST", "/session", &capabilities).expect("a session");
        browser.session =
            format!("/session/{}", session["sessionId"].as_str().expect("a session id"));
        browser.go(url);
        browser
    }

    pub fn go(&self, url: &str) {
        self.post("/url", &json!({ "url": url }));
    }

    pub fn set_zone(&self, zone: &str) {
        let command =
            json!({"cmd": "Emulation.setTimezoneOverride", "params": {"timezoneId": zone}});
        self.post("/goog/cdp/execute", &command);
    }

    pub fn reload(&self) {
        self.post("/refresh", &json!({}));
    }

    fn request(&self, method: &str, path: &str, body: &Value) -> Result<Value, Value> {
        let body = if method == "POST" { body.to_string() } else { String::new() };
        let response = blocking_request(&self.port.address(), method, path, &body);
        let value = response.json()["value"].clone();
        if response.status == 200 { Ok(value) } else { Err(value) }
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        let response = self.request("POST", &format!("{}{path}", self.session), body);
        response.unwrap_or_else(|error| panic!("{path} {body}: {error}"))
    }

    /// Runs JavaScript in the page and returns the result.
    pub fn run(&self, script: &str) -> Value {
        self.post("/execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// The visible text of the selected element, or nothing if there is no such element.
    pub fn text(&self, selector: &str) -> String {
        let script = "return document.querySelector(arguments[0])?.innerText";
        let text = self.post("/execute/sync", &json!({ "script": script, "args": [selector] }));
        text.as_str().unwrap_or_default().to_owned()
    }

    /// Waits until the visible text of the selected element contains `text`.
    pub fn wait_for_text(&self, selector: &str, text: &str) {
        let describe = || format!("{text:?} in {selector}; found {:?}", self.text(selector));
        poll_until(BROWSER_TIMEOUT, describe, || self.text(selector).contains(text).then_some(()));
    }

    /// Waits until `count` elements match.
    pub fn wait_for_count(&self, selector: &str, count: usize) {
        let script = "return document.querySelectorAll(arguments[0]).length";
        let read = || self.post("/execute/sync", &json!({ "script": script, "args": [selector] }));
        let page = || self.run("return document.body.innerText");
        let describe = || format!("{count} of {selector}; found {} in {}", read(), page());
        poll_until(BROWSER_TIMEOUT, describe, || (read() == count).then_some(()));
    }

    /// Retries until the element exists and accepts the command: a refresh may replace it.
    fn command(&self, selector: &str, command: &str, body: &Value) {
        let attempt = || {
            let query = json!({ "using": "css selector", "value": selector });
            let found = self.request("POST", &format!("{}/element", self.session), &query)?;
            let id = found.as_object().and_then(|found| found.values().next()?.as_str());
            let path = format!("{}/element/{}/{command}", self.session, id.expect("an element"));
            self.request("POST", &path, body)
        };
        let describe = || format!("{command} on {selector}: {:?}", attempt().err());
        poll_until(BROWSER_TIMEOUT, describe, || attempt().ok());
    }

    /// Waits until the element is enabled.
    pub fn click(&self, selector: &str) {
        self.command(&format!("{selector}:not(:disabled)"), "click", &json!({}));
    }

    /// Focuses the element, and replaces its text by typing.
    pub fn type_into(&self, selector: &str, text: &str) {
        self.command(selector, "clear", &json!({}));
        self.command(selector, "value", &json!({ "text": text }));
    }

    /// A window cannot be as narrow as a phone, so the viewport is emulated.
    pub fn resize(&self, width: u32, height: u32) {
        let params =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        let command = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": params });
        self.post("/goog/cdp/execute", &command);
    }

    /// Returns the errors logged to the browser console.
    pub fn errors(&self) -> Value {
        let all = self.post("/se/log", &json!({ "type": "browser" }));
        let severe = all.as_array().into_iter().flatten().filter(|line| {
            // Network errors are expected: the page also tries a key as a message id.
            line["level"] == "SEVERE" && line["source"] != "network"
        });
        severe.cloned().collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Deleting the session closes the browser. Cleanup errors are ignored.
        drop(self.request("DELETE", &self.session, &Value::Null));
        drop(self.driver.kill());
        drop(self.driver.wait());
    }
}
