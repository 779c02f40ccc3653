//! Evacuation, export and import.

use std::thread::spawn;

use super::step::{Evacuation, Fault};
use super::{A, B, Pair, Peers, Side, other};
use crate::endpoint::Endpoint;
use crate::fault::Exchange;
use crate::http::{Request, Response};
use crate::report::Violation;

/// More than the messages of any scenario fill.
const MAX_PAGES: usize = 100;

impl Pair {
    /// Runs an evacuation to its end or its first error, and returns the last status.
    pub(super) fn evacuate_while(
        &mut self,
        evacuation: Evacuation,
        meanwhile: impl FnOnce(&mut Self),
    ) -> u16 {
        let Evacuation { from, page_size, fault } = evacuation;
        let to = other(from);
        self.nodes[from].start();
        self.nodes[to].start();
        self.expect_pause_to_move(from);
        if let Some((_, mode)) = fault {
            self.nodes[to].interceptor.intercept(mode);
        }
        let source = Endpoint::of(&self.nodes[from].process);
        let path = format!("evacuate?to={}&limit={page_size}", self.address(to));
        let operator = spawn(move || request_pages(&source, &path));
        self.evacuations += 1;
        self.wait_for("the first page", |this| {
            fault.is_none()
                || operator.is_finished()
                || this.nodes[to].interceptor.has_intercepted()
        });
        match fault.zip(self.nodes[to].interceptor.stop_intercepting()) {
            Some(((fault, _), exchange)) => self.inject_fault(to, fault, exchange, meanwhile),
            None => meanwhile(self),
        }
        let pages = operator.join().unwrap();
        self.evacuations -= 1;
        for page in &pages {
            self.trace(format!("  {from}: evacuate -> {} {}", page.status, page.body));
            self.report.count(format!("evacuations: status {}", page.status));
        }
        // Two evacuations in opposite directions may keep returning each other's messages.
        if pages.len() == MAX_PAGES
            && pages[MAX_PAGES / 2..].iter().all(|page| page.json()["moved"] == 0)
        {
            self.report.add(Violation::Stuck, "an evacuation repeats pages and moves nothing");
        }
        pages.last().unwrap().status
    }

    fn inject_fault(
        &mut self,
        to: Side,
        fault: Fault,
        exchange: Exchange,
        meanwhile: impl FnOnce(&mut Self),
    ) {
        self.report.count(format!("evacuations: {fault:?}"));
        let mut response = None;
        if matches!(fault, Fault::HoldResponse | Fault::DropResponse) {
            response = self.forward(to, &exchange.request);
        }
        meanwhile(self);
        match fault {
            Fault::HoldRequest => response = self.forward(to, &exchange.request),
            Fault::HoldResponse => {}
            Fault::DelayRequest => self.delayed_imports.push((to, exchange.request.clone())),
            Fault::DropRequest | Fault::DropResponse => response = None,
        }
        if let Some(response) = response {
            exchange.respond(response);
        }
    }

    fn forward(&mut self, to: Side, request: &Request) -> Option<Response> {
        let response = self.nodes[to].relay.forward(request).ok();
        self.trace(format!("  {to}: intercepted import -> {response:?}"));
        response
    }

    pub(super) fn deliver_delayed_imports(&mut self) {
        for (to, request) in std::mem::take(&mut self.delayed_imports) {
            self.nodes[to].start();
            self.forward(to, &request);
        }
    }

    pub(super) fn await_resolution(&mut self) {
        self.wait_for("handoffs to resolve", |this| {
            [A, B].iter().all(|&side| this.nodes[side].in_doubt() == Some(0))
        });
    }

    pub(super) fn export(&mut self, at: Side) -> String {
        let response = self.api(at, "GET", "export", "");
        for line in response.body.split_inclusive('\n').filter(|line| line.ends_with('\n')) {
            if let Some((_, rest)) = line.split_once(r"UNIQ_KEY\u0001") {
                let key = rest.split(['\\', '"']).next().unwrap();
                // The timeout workload has its own imports.
                if self.ledger.id_of(key).is_some() {
                    self.exported.push((at, key.into(), line.into()));
                }
            }
        }
        response.body
    }

    /// Without peers, a line of the other proxy is safe only while this one owns the message. All
    /// other lines are safe whatever has become of their messages.
    pub(super) fn reimport(&mut self, at: Side) {
        let owned = self.nodes[at].owned().filter(|_| self.is_healthy()).unwrap_or_default();
        let owns = |key: &str| owned.iter().any(|timer| timer.unique_key == key);
        let is_safe = |side: Side, key: &str| self.peers != Peers::None || side == at || owns(key);
        let lines = self.exported.iter().filter(|(side, key, _)| is_safe(*side, key));
        let file: String = lines.map(|(_, _, line)| &**line).collect();
        let response = self.api(at, "POST", "import", &file);
        for line in response.body.lines().filter(|_| response.status == 200) {
            match line.split(' ').next().unwrap() {
                "held" => self.report.add(Violation::Duplicate, format!("import at {at}: {line}")),
                result => self.report.count(format!("imports: {result}")),
            }
        }
    }
}

fn request_pages(source: &Endpoint, path: &str) -> Vec<Response> {
    let request = |path: &str| source.api("POST", path, "");
    let next = |page: &Response| {
        let json = (page.status == 200).then(|| page.json())?;
        Some(request(&format!("{path}&after={}", json["next"].as_str()?)))
    };
    std::iter::successors(Some(request(path)), next).take(MAX_PAGES).collect()
}
