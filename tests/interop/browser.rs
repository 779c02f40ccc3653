//! A headless Chromium, controlled through the WebDriver protocol.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};

use crate::child_guard::poll_until;
use crate::http::blocking_request;

/// Long enough for a page to render on a busy machine.
const BROWSER_TIMEOUT: Duration = Duration::from_secs(30);

/// A browser with one open page. Dropping it closes the browser.
pub(crate) struct Browser {
    driver: Child,
    port: u16,
    session: String,
}

impl Browser {
    /// Opens `url` with console logging enabled.
    pub(crate) fn open(url: &str) -> Self {
        let program = std::env::var("ROCKETMQ_TIMER_PROXY_TEST_CHROMEDRIVER")
            .expect("run this test through tests/run.sh, which provides a browser");
        let mut driver = Command::new(program)
            .arg("--port=0")
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .expect("chromedriver starts");
        let mut lines = BufReader::new(driver.stdout.take().expect("stdout is piped")).lines();
        let port = lines.find_map(|line| {
            let line = line.ok()?;
            line.rsplit_once("successfully on port ")?.1.trim_end_matches('.').parse().ok()
        });
        // Keep draining stdout so that chromedriver can write to it.
        std::thread::spawn(move || lines.for_each(drop));
        let mut browser = Self { driver, port: port.expect("a port"), session: String::new() };
        let options = json!({"args": [
            "--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage", "--window-size=1100,1400",
        ]});
        let capabilities = json!({"capabilities": {"alwaysMatch": {
            "goog:chromeOptions": options, "goog:loggingPrefs": {"browser": "ALL"},
        }}});
        let session = browser.request("POST", "/session", &capabilities).expect("a session");
        browser.session =
            format!("/session/{}", session["sessionId"].as_str().expect("a session id"));
        browser.post("/url", &json!({ "url": url }));
        browser
    }

    fn request(&self, method: &str, path: &str, body: &Value) -> Result<Value, Value> {
        let body = if method == "POST" { body.to_string() } else { String::new() };
        let response = blocking_request(&format!("127.0.0.1:{}", self.port), method, path, &body);
        let value = response.json()["value"].clone();
        if response.status == 200 { Ok(value) } else { Err(value) }
    }

    fn post(&self, path: &str, body: &Value) -> Value {
        let response = self.request("POST", &format!("{}{path}", self.session), body);
        response.unwrap_or_else(|error| panic!("{path} {body}: {error}"))
    }

    /// Runs JavaScript in the page and returns the result.
    pub(crate) fn run(&self, script: &str) -> Value {
        self.post("/execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Waits until the visible text of the selected element contains `text`.
    pub(crate) fn wait_for_text(&self, selector: &str, text: &str) {
        let script =
            "const e = document.querySelector(arguments[0]); return e ? e.innerText : null";
        let read_text =
            || self.post("/execute/sync", &json!({ "script": script, "args": [selector] }));
        let has_text =
            || read_text().as_str().is_some_and(|found| found.contains(text)).then_some(());
        poll_until(
            BROWSER_TIMEOUT,
            || format!("{text:?} in {selector}; found {}", read_text()),
            has_text,
        );
    }

    fn element(&self, selector: &str) -> String {
        let found = self.post("/element", &json!({ "using": "css selector", "value": selector }));
        let id = found.as_object().and_then(|found| found.values().next()?.as_str());
        format!("/element/{}", id.expect("an element"))
    }

    pub(crate) fn click(&self, selector: &str) {
        self.post(&format!("{}/click", self.element(selector)), &json!({}));
    }

    pub(crate) fn clear(&self, selector: &str) {
        self.post(&format!("{}/clear", self.element(selector)), &json!({}));
    }

    /// Focuses the element and types `text`.
    pub(crate) fn type_into(&self, selector: &str, text: &str) {
        self.post(&format!("{}/value", self.element(selector)), &json!({ "text": text }));
    }

    pub(crate) fn resize(&self, width: u32, height: u32) {
        self.post("/window/rect", &json!({ "width": width, "height": height }));
    }

    /// Returns the errors logged to the browser console.
    pub(crate) fn errors(&self) -> Value {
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
