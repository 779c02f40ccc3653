//! Runs the command lines of the cut-over guide against a real Redis and a real MariaDB, while
//! orders are paid.

use std::collections::BTreeSet;
use std::process::Command;
use std::thread;

use serde_json::Value;
use test_support::command::Output;

use super::Test;
use super::sender::{DUE, named};
use crate::backend::Backend;
use crate::child_guard::{ChildGuard, now_ms, poll_until};
use crate::cluster::scratch_dir;
use crate::journal::{A, B, Side, TOPIC};
use crate::ports::ReservedPorts;
use crate::runner::TIMEOUT;
use crate::scenario::HOUR;

const GUIDE: &str = include_str!("../../../../docs/guide/cut-over.md");
const NAME_PREFIX: &str = "payment-timeout:";
/// The ids are 1 to this.
const ORDERS: usize = 2_000;
const OVERDUE: usize = 1;
/// These also have a message at a proxy.
const PLACED_AFTER_THE_SWITCH: [usize; 4] = [2, 3, 4, 5];
const PAID_BEFORE_THE_DUMP: [usize; 2] = [2, 10];
const PAID_BEFORE_THE_IMPORT: [usize; 3] = [3, 11, 12];

/// The commands in a text, with their continuation lines.
fn commands_in(text: &str) -> Vec<String> {
    let text = text.replace("\\\n", "");
    text.lines().filter_map(|line| line.strip_prefix("    ")).map(str::to_owned).collect()
}

fn commands_under<const N: usize>(heading: &str) -> [String; N] {
    let section = GUIDE.split("\n## ").find(|it| it.starts_with(heading)).expect(heading);
    commands_in(section).try_into().expect(heading)
}

/// A shell in a scratch directory, whose commands reach the servers of a test.
struct Terminal {
    dir: tempfile::TempDir,
    /// The admin and name server addresses, by side.
    proxies: Vec<(String, String)>,
    store_port: u16,
}

impl Terminal {
    fn new(test: &Test, store_port: u16) -> Self {
        let endpoints = test.group.members.iter().map(|it| &it.endpoint);
        let proxies = endpoints.map(|it| (it.admin.clone(), it.namesrv.clone())).collect();
        Self { dir: tempfile::tempdir().unwrap(), proxies, store_port }
    }

    fn try_run(&self, at: Side, line: &str) -> Output {
        const CLIENTS: &str = r#"
            rocketmq-timer-proxy() { "$BINARY" "$@"; }
            redis-cli() { command redis-cli -h 127.0.0.1 -p "$PORT" "$@"; }
            mysql() { command mysql --no-defaults --protocol=tcp -h 127.0.0.1 -P "$PORT" "$@"; }
        "#;
        let (admin, namesrv) = &self.proxies[at];
        let mut shell = Command::new("bash");
        shell.args(["-ec", &format!("{CLIENTS}{line}")]).current_dir(&self.dir);
        shell.env("BINARY", crate::BINARY).env("PORT", self.store_port.to_string());
        shell.env("ROCKETMQ_TIMER_PROXY_ADMIN", admin).env("ROCKETMQ_TIMER_PROXY_LISTEN", namesrv);
        Output::of(&mut shell)
    }

    #[track_caller]
    fn run(&self, at: Side, line: &str) -> Output {
        let output = self.try_run(at, line);
        assert!(output.succeeded(), "{line}: {}", output.text());
        output
    }

    /// The order and due time of each message that either proxy holds, sorted.
    fn pending(&self) -> Vec<(usize, i64)> {
        let exports = self.run(A, "rocketmq-timer-proxy export").stdout;
        let messages = exports.lines().filter(|line| !line.starts_with(r#"{"messages":"#));
        let mut pending = Vec::from_iter(messages.map(|line| {
            let (_, rest) = line.split_once(NAME_PREFIX).expect(line);
            let order = rest.split(|c: char| !c.is_ascii_digit()).next().unwrap();
            let message: Value = serde_json::from_str(line).unwrap();
            (order.parse().unwrap(), message["dueMs"].as_i64().unwrap())
        }));
        pending.sort_unstable();
        pending
    }
}

/// Where an application has kept its timers so far. Its strings are shell commands.
struct OldStore {
    heading: &'static str,
    /// Serves `$1` on loopback, with its files in the current directory.
    serve: &'static str,
    ping: &'static str,
    /// Adds all orders. It gets their due time and that of [`OVERDUE`], in seconds.
    fill: fn(i64, i64) -> String,
    pay: fn(usize) -> String,
}

const REDIS: OldStore = OldStore {
    heading: "Redis",
    // Debian's `redis-server` is a link to this program, in a package that starts a service.
    serve: "exec -a redis-server redis-check-rdb --bind 127.0.0.1 --port $1 --save ''",
    ping: "redis-cli PING",
    fill: |due_s, overdue_s| {
        format!(
            "redis-cli ZADD payment-timeouts $(seq -f '{due_s}000 %.0f' {ORDERS})
            redis-cli ZADD payment-timeouts {overdue_s}000 {OVERDUE}"
        )
    },
    pay: |order| format!("redis-cli ZREM payment-timeouts {order}"),
};

const MARIADB: OldStore = OldStore {
    heading: "SQL",
    serve: "exec /usr/sbin/mariadbd --no-defaults --user=$(id -un) --datadir=\"$PWD\" \
        --socket=socket --bind-address=127.0.0.1 --port=$1 --skip-grant-tables --skip-innodb \
        --default-storage-engine=MyISAM --default-time-zone=+08:00",
    ping: "mysql -e 'SELECT 1'",
    fill: |due_s, overdue_s| {
        format!(
            "mysql -e \"CREATE DATABASE shop; USE shop;
            CREATE TABLE orders (order_id BIGINT PRIMARY KEY, status TEXT, close_at DATETIME);
            INSERT INTO orders
                SELECT seq, 'unpaid', FROM_UNIXTIME(IF(seq = {OVERDUE}, {overdue_s}, {due_s}))
                FROM seq_1_to_{ORDERS}\""
        )
    },
    pay: |order| {
        format!("mysql shop -e \"UPDATE orders SET status = 'paid' WHERE order_id = {order}\"")
    },
};

impl OldStore {
    fn start(&self, port: ReservedPorts, terminal: &Terminal) -> ChildGuard {
        let dir = scratch_dir("old-store");
        let script = format!("cd \"$0\"; {}", self.serve);
        let command = ["bash", "-ec", &script, dir.to_str().unwrap(), &port.first.to_string()];
        let command = command.map(String::from);
        let server = ChildGuard::spawn(&command, &[], dir).with_ports(port);
        let responds = || terminal.try_run(A, self.ping).succeeded().then_some(());
        poll_until(TIMEOUT, || format!("{}: {}", self.heading, server.output_tail()), responds);
        server
    }
}

impl Test {
    /// Cancels the timeout at the proxy that does not have the order's own message.
    #[track_caller]
    fn cancel_timeout(&mut self, order: usize) {
        self.accept([B, A][order % 2], &named(&format!("{NAME_PREFIX}{order}"), "cancel", 0));
    }
}

fn cut_over_from(store: &OldStore) {
    let [record_time, dump, dry_run] = commands_under(store.heading);
    let import = dry_run.strip_suffix(" --dry-run").unwrap();
    let mut test = Test::journal_pair();
    let (due_s, overdue_s) = ((now_ms() + HOUR) / 1000, now_ms() / 1000 - 60);
    for order in PLACED_AFTER_THE_SWITCH {
        let mut message = named(&format!("{NAME_PREFIX}{order}"), "replace", HOUR);
        message.set(DUE, due_s * 1000);
        test.accept([A, B][order % 2], &message);
    }
    let port = ReservedPorts::new(1);
    let terminal = Terminal::new(&test, port.first);
    let _server = store.start(port, &terminal);
    terminal.run(A, &(store.fill)(due_s, overdue_s));

    let mut unpaid = BTreeSet::from_iter(OVERDUE + 1..=ORDERS);
    let mut pay = |test: &mut Test, order| {
        terminal.run(A, &(store.pay)(order));
        test.cancel_timeout(order);
        unpaid.remove(&order);
    };
    PAID_BEFORE_THE_DUMP.into_iter().for_each(|order| pay(&mut test, order));
    terminal.run(A, &record_time);
    terminal.run(A, &dump);
    PAID_BEFORE_THE_IMPORT.into_iter().for_each(|order| pay(&mut test, order));

    let before = terminal.pending();
    let preview = terminal.run(A, &dry_run).text();
    assert!(preview.contains(&format!("{NAME_PREFIX}{OVERDUE}")), "{preview}");
    assert_eq!(terminal.pending(), before);

    let report = thread::scope(|scope| {
        let importing = scope.spawn(|| terminal.run(A, import).text());
        let orders = (ORDERS / 2..=ORDERS).rev();
        orders.take_while(|_| !importing.is_finished()).for_each(|order| pay(&mut test, order));
        importing.join().unwrap()
    });
    assert!(!unpaid.contains(&ORDERS), "no order was paid during the import");
    let rows = ORDERS - PAID_BEFORE_THE_DUMP.len();
    assert!(report.contains(&format!("{rows} rows: ")), "{report}");
    for order in PAID_BEFORE_THE_IMPORT {
        assert!(report.contains(&format!("{NAME_PREFIX}{order} skipped")), "{report}");
    }

    let expected = Vec::from_iter(unpaid.iter().map(|order| (*order, due_s * 1000)));
    let has_delivered = || test.lookup(A, &format!("{NAME_PREFIX}{OVERDUE}")).pop();
    let has_delivered = || has_delivered().filter(|it| it["state"] == "delivered");
    poll_until(TIMEOUT, || "the overdue order".into(), has_delivered);
    test.group.settle();
    let repeated = terminal.run(B, import).text();
    assert!(repeated.contains(&format!("{rows} rows: 0 imported")), "{repeated}");
    assert_eq!(terminal.pending(), expected);
    let delivered = Vec::from_iter(test.broker.read_topic(TOPIC).into_iter().map(|it| it.body));
    assert_eq!(delivered, [format!(r#"{{"orderId":{OVERDUE}}}"#)]);
}

#[test]
fn only_unpaid_orders_have_a_timeout_after_a_cut_over_from_redis() {
    cut_over_from(&REDIS);
}

#[test]
fn only_unpaid_orders_have_a_timeout_after_a_cut_over_from_sql() {
    cut_over_from(&MARIADB);
}

#[test]
fn a_scheduled_job_becomes_a_series() {
    assert_eq!(commands_in(GUIDE).len(), 7, "these tests must run every command of the guide");
    let [register] = commands_under("xxl-job");
    let test = Test::single(&[]);
    Terminal::new(&test, 0).run(A, &register);
    let due_ms = test.lookup(A, "nightly-settlement")[0]["dueMs"].as_i64().unwrap();
    assert_eq!(due_ms % (24 * HOUR), 18 * HOUR, "02:00 in Shanghai is 18:00 UTC");
}
