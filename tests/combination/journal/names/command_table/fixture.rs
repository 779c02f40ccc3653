//! The pair of proxies that the cells of a section share.

use std::collections::BTreeSet;

use super::request::{FULL_TOKEN, token_file};
use super::snapshot::Snapshot;
use super::stock_cluster::StockCluster;
use super::table::KINDS_OF_TARGET;
use super::target::BYSTANDER;
use crate::http::{Request, Response};
use crate::journal::names::Test;
use crate::journal::names::sender::unnamed;
use crate::journal::{A, B, Side};
use crate::scenario::{HOUR, Setup};

/// Beyond the ranges of the table's requests, and beyond the timers of the [`StockCluster`].
const BYSTANDER_DELAY_MS: i64 = 240 * HOUR;

pub(super) struct Fixture {
    pub(super) test: Test,
    pub(super) cluster: StockCluster,
    /// How many targets have been created.
    pub(super) target_count: usize,
    /// The keys of the bystanders' overrides.
    lasting_overrides: BTreeSet<String>,
}

impl Fixture {
    pub(super) fn peers() -> Self {
        let mut test = configure(Test::new(Setup::default()));
        test.start_peers();
        Self::with_bystanders(test)
    }

    pub(super) fn journal_pair() -> Self {
        let mut test = configure(Test::with_journals(Setup::default()));
        test.group.start_pair();
        Self::with_bystanders(test)
    }

    /// Adds a target of each kind that no request addresses, and that must never change.
    fn with_bystanders(mut test: Test) -> Self {
        let mut message = unnamed(BYSTANDER_DELAY_MS);
        message.body = BYSTANDER.into();
        test.accept(A, &message);
        let cluster = StockCluster::start();
        let mut this = Self { test, cluster, target_count: 0, lasting_overrides: BTreeSet::new() };
        for kind in KINDS_OF_TARGET {
            this.create(kind, BYSTANDER, BYSTANDER_DELAY_MS);
        }
        this.lasting_overrides = this.overrides(A).into_keys().map(|(_, key)| key).collect();
        this
    }

    pub(super) fn api(&self, at: Side, token: &str, request: Request) -> Response {
        self.test.group.members[at].endpoint.send(request.token(token))
    }

    #[track_caller]
    pub(super) fn expect_ok(&self, at: Side, method: &str, path: &str, body: &str) -> Response {
        let response = self.api(at, FULL_TOKEN, Request::api(method, path).body(body));
        assert_eq!(response.status, 200, "{method} {path}: {response:?}");
        response
    }

    /// Removes what a cell has left, so that the next one starts with only the bystanders.
    pub(super) fn clean_up(&self, state: &Snapshot) {
        for (at, overrides) in state.overrides.iter().enumerate() {
            for (kind, key) in overrides.keys() {
                let is_removed = at == B && state.overrides[A].contains_key(&(*kind, key.clone()));
                if !is_removed && !self.lasting_overrides.contains(key) {
                    self.expect_ok(at, "DELETE", &removal_path(kind, key), "");
                }
            }
        }
        for message in state.pending.iter().filter(|it| !it.content.body.contains(BYSTANDER)) {
            let cancel = Request::api("DELETE", &format!("timers/{}", message.id));
            self.api(message.at, FULL_TOKEN, cancel);
        }
    }
}

fn configure(mut test: Test) -> Test {
    for side in [A, B] {
        let settings = &mut test.group.members[side].settings;
        settings.set_file_flag("--admin-token-file", "tokens", &token_file());
        settings.set_flag("--retry-delays", "*=1h");
    }
    test
}

fn removal_path(kind: &str, key: &str) -> String {
    let key = key.replace('%', "%25");
    match kind {
        "paused" => format!("pauses?topic={key}"),
        "series_pauses" => format!("series/pauses?topic={}", key.replace(' ', "&name=")),
        "redirects" => format!("redirects?from={key}"),
        _ => format!("{kind}?topic={key}"),
    }
}
