//! The import of another system's dump: each row counts as a send at the time of the dump.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};
use std::sync::mpsc::channel;
use std::time::Instant;
use std::{fs, thread};

use rocketmq_timer_proxy::config::times::stamp;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::Test;
use super::access::{use_acl_file, with_acl};
use super::exchanges::{Pair, is_exchange};
use super::imports::is_check;
use super::sender::{DUE, named, unnamed};
use crate::accounts::Account;
use crate::backend::Backend;
use crate::child_guard::{now_ms, poll_until};
use crate::journal::{A, B, Side, TOPIC};
use crate::runner::TIMEOUT;
use crate::scenario::{HOUR, QUEUES};
use crate::wire::Record;

/// A row's stamp is this much earlier than its dump.
const STAMP_MARGIN_MS: i64 = 1_000;

/// The row of a message, with its unique key, name and due time.
fn row(message: &Record, as_of: i64) -> Value {
    let mut properties = json!({"UNIQ_KEY": message.key()});
    if let Some(name) = message.properties.get("SCHEDULE_NAME") {
        properties["SCHEDULE_NAME"] = name.as_str().into();
    }
    let due_ms: i64 = message.get(DUE).parse().unwrap();
    json!({
        "topic": TOPIC, "dueMs": due_ms, "body": "row", "properties": properties,
        "acceptedMs": as_of,
    })
}

fn dump(messages: &[Record], as_of: i64) -> String {
    String::from_iter(messages.iter().map(|it| format!("{}\n", row(it, as_of))))
}

/// A time for a dump whose rows come after all requests so far, and before all later ones.
fn dump_time() -> i64 {
    let stamp_ms = now_ms() + 2;
    poll_until(TIMEOUT, || "the clock".into(), || (now_ms() > stamp_ms).then_some(()));
    stamp_ms + STAMP_MARGIN_MS
}

#[track_caller]
fn assert_has(output: &str, parts: &[&str]) {
    for part in parts {
        assert!(output.contains(part), "{part:?} is not in {output}");
    }
}

impl Test {
    /// Requires an exit code, and returns the output.
    #[track_caller]
    fn import_dump(&self, at: Side, text: &str, flags: &[&str], code: i32) -> String {
        let file = self.group.members[at].settings.dir.join("dump");
        fs::write(&file, text).unwrap();
        self.expect_exit(at, &[&["import", file.to_str().unwrap()], flags].concat(), code)
    }

    #[track_caller]
    fn deliver_now(&self, at: Side, message: &Record) {
        let pending = self.metric(at, "store_pending");
        let path = format!("timers/{}", message.key());
        let response = self.group.api(at, "PATCH", &path, r#"{"due": "0s"}"#);
        assert_eq!(response.json()["complete"], true, "{response:?}");
        let is_done = || (self.metric(at, "store_pending") < pending).then_some(());
        poll_until(TIMEOUT, || "the delivery".into(), is_done);
    }
}

fn import_after_changes_at_the_peer(is_taken_over: bool) {
    let mut test = Test::journal_pair();
    let names =
        ["untouched", "earlier", "paid", "earlier-paid", "earlier-delivered", "later", "delivered"];
    let [earlier, earlier_paid, earlier_delivered] =
        ["earlier", "earlier-paid", "earlier-delivered"].map(|name| named(name, "", HOUR));
    for message in [&earlier, &earlier_paid, &earlier_delivered] {
        test.accept(A, message);
    }
    let as_of = dump_time();
    test.deliver_now(A, &earlier_delivered);
    for name in ["paid", "earlier-paid"] {
        test.accept(A, &named(name, "cancel", 0));
    }
    let (later, delivered) = (named("later", "", HOUR), named("delivered", "", 0));
    test.accept(A, &later);
    test.accept(A, &delivered);
    test.await_state(A, &delivered, "delivered");
    if is_taken_over {
        test.group.stop(A);
        test.group.await_owner(B, A);
        test.group.settle();
    }

    let rows = names.map(|name| named(name, "", 2 * HOUR));
    let output = test.import_dump(B, &dump(&rows, as_of), &[], 0);

    let summary = "7 rows: 2 imported, 0 already held, 5 skipped, 0 rejected, 0 not attempted";
    assert_has(&output, &[summary, "line 3 paid skipped: ", "line 4 earlier-paid skipped: "]);
    assert_eq!(test.state(B, &earlier), "replaced");
    test.finish(&[&rows[0], &rows[1], &earlier_delivered, &later, &delivered]);
}

#[test]
fn an_import_adds_no_exchange_to_its_rows_or_to_live_orders() {
    let mut pair = Pair::start();
    let rows = ["one", "two"].map(|name| named(name, "", HOUR));
    for row in rows.chunks(1) {
        let text = dump(row, now_ms());
        assert_eq!(pair.count_exchanges(|test| drop(test.import_dump(A, &text, &[], 0))), 1);
    }
    let order = |test: &mut Test| {
        test.accept(B, &named("live", "replace", HOUR));
        test.accept(B, &named("live", "cancel", 0));
    };
    assert_eq!(pair.count_exchanges(order), 2);
}

#[test]
fn a_row_replaces_an_earlier_message_and_yields_to_whatever_followed_the_dump() {
    import_after_changes_at_the_peer(false);
}

#[test]
fn a_standby_knows_what_followed_the_dump() {
    import_after_changes_at_the_peer(true);
}

#[test]
fn a_repeat_at_the_peer_changes_nothing_also_after_a_delivery() {
    let test = Test::journal_pair();
    let rows = [named("first", "", HOUR), unnamed(HOUR), named("third", "", HOUR), unnamed(HOUR)];
    let text = dump(&rows, now_ms());
    assert_has(&test.import_dump(A, &text, &[], 0), &["4 imported", "2 rows without a name"]);
    assert_has(&test.import_dump(B, &text, &[], 0), &["0 imported, 4 already held, 0 skipped"]);

    test.deliver_now(A, &rows[0]);
    test.deliver_now(A, &rows[1]);

    assert_has(&test.import_dump(B, &text, &[], 0), &["0 imported, 2 already held, 2 skipped"]);
    test.finish(&rows.each_ref());
}

#[test]
fn a_row_yields_to_the_end_of_a_message_with_its_unique_key() {
    let mut test = Test::journal_pair();
    let messages = [(); 3].map(|()| unnamed(HOUR));
    let [cancelled, delivered, new] = &messages;
    test.accept(A, cancelled);
    test.accept(A, delivered);
    let as_of = dump_time();
    let response = test.group.api(A, "DELETE", &format!("timers/{}", cancelled.key()), "");
    assert_eq!(response.json()["complete"], true, "{response:?}");
    test.deliver_now(A, delivered);

    let text = dump(&messages, as_of);
    let skipped = "2 skipped: a message with its unique key";
    assert_has(&test.import_dump(B, &text, &[], 0), &["1 imported", skipped]);
    assert_has(&test.import_dump(A, &text, &[], 0), &["0 imported, 1 already held", skipped]);

    // Another row of the same dump is not its predecessor.
    test.deliver_now(B, new);
    let mut sibling = row(new, as_of);
    sibling["body"] = "sibling".into();
    assert_has(&test.import_dump(B, &format!("{sibling}\n"), &[], 0), &["1 imported"]);
    test.finish(&[delivered, new, new]);
}

#[test]
fn one_of_two_rows_of_a_name_stays_if_two_proxies_import_them_at_once() {
    let Pair { test, links, .. } = Pair::start();
    let (rows, as_of) = ([A, B].map(|_| named("order", "", HOUR)), now_ms());
    thread::scope(|scope| {
        let mut searches = links.each_ref().map(|link| link.hold_requests(is_exchange));
        for at in [A, B] {
            let (endpoint, text) =
                (test.group.members[at].endpoint.clone(), dump(&rows[at..=at], as_of));
            scope.spawn(move || assert_eq!(endpoint.api("POST", "import/rows", &text).status, 200));
        }
        searches.iter_mut().for_each(|it| it.await_request());
    });
    let pending = Vec::from_iter(rows.iter().filter(|it| test.state(A, it) == "pending"));
    assert_eq!(pending.len(), 1);
    test.finish(&pending);
}

#[test]
fn a_payment_wins_although_the_first_search_has_found_its_message() {
    let Pair { mut test, links, .. } = Pair::start();
    let rows = [named("order", "", HOUR)];
    test.accept(B, &named("order", "", HOUR));
    let as_of = dump_time();
    // An older row changes nothing, and has the same search.
    let (sender, searches) = channel();
    links[B].set_hook(move |exchange| {
        if is_exchange(&exchange.request) {
            drop(sender.send(exchange.request.clone()));
        }
        exchange.pass();
    });
    assert_has(&test.import_dump(A, &dump(&rows, as_of - 600_000), &[], 0), &["1 skipped"]);
    let mut before_payment = Some(links[B].forward(&searches.try_recv().unwrap()).unwrap());

    // The import gets what it would if its search had just preceded the withdrawal.
    test.accept(B, &named("order", "cancel", 0));
    links[B].set_hook(move |exchange| {
        match before_payment.take_if(|_| is_exchange(&exchange.request)) {
            Some(response) => exchange.respond(response),
            None => exchange.pass(),
        }
    });
    let output = test.import_dump(A, &dump(&rows, as_of), &[], 0);

    assert_has(&output, &["1 skipped: a message of its name was delivered or cancelled"]);
    test.finish(&[]);
}

#[test]
fn a_row_is_undecided_while_a_peer_does_not_answer_its_search() {
    let Pair { test, links, .. } = Pair::start();
    let rows = [named("order", "", HOUR)];
    let text = dump(&rows, now_ms());
    links[B].drop_requests(is_exchange);
    let response = test.group.api(A, "POST", "import/rows", &text).json();
    assert_eq!(response["lines"][0]["status"], "undecided", "{response}");
    assert_has(&response.to_string(), &["cannot tell whether a later message has replaced it"]);

    links[B].set_hook(|exchange| exchange.pass());
    assert_has(&test.import_dump(A, &text, &[], 0), &["1 imported"]);
    test.finish(&[&rows[0]]);
}

#[test]
fn an_import_finishes_its_running_pages_after_ctrl_c_and_a_repeat_continues_it() {
    let Pair { test, links, .. } = Pair::start();
    let (rows, as_of) = ([(); 3].map(|()| unnamed(HOUR)), now_ms());
    // Rows that the command skips fill the first two pages, which run at the same time.
    let overdue = dump(&[unnamed(-HOUR)], as_of).repeat(1_999);
    let text = rows.each_ref().map(|it| format!("{}\n", row(it, as_of))).join(&overdue);
    let (member, flags) = (&test.group.members[A], ["--overdue", "skip"]);
    let file = member.settings.dir.join("dump");
    fs::write(&file, &text).unwrap();

    let mut checks = links[B].hold_requests(is_check);
    let mut command = Command::new(crate::BINARY);
    command.env("ROCKETMQ_TIMER_PROXY_ADMIN", &member.endpoint.admin);
    command.arg("import").arg(&file).args(flags).stdout(Stdio::null()).stderr(Stdio::piped());
    let mut child = command.spawn().unwrap();
    checks.await_request();
    kill_process(Pid::from_child(&child), Signal::INT).unwrap();
    let mut notes = BufReader::new(child.stderr.take().unwrap()).lines().map(Result::unwrap);
    assert!(notes.any(|it| it.contains("interrupted; waiting")));
    drop(checks);

    let summary =
        "4001 rows: 2 imported, 0 already held, 3998 skipped, 0 rejected, 1 not attempted";
    assert_has(&Vec::from_iter(notes).join("\n"), &[summary, "repeat the same command"]);
    assert_eq!(child.wait().unwrap().code(), Some(1));
    assert_has(&test.import_dump(A, &text, &flags, 0), &["1 imported, 2 already held"]);
    test.finish(&rows.each_ref());
}

#[test]
fn an_old_dump_is_refused_by_the_command_and_by_the_proxy() {
    let test = Test::single(&[]);
    let rows = [named("old", "", HOUR)];
    let text = dump(&rows, now_ms() - HOUR);
    assert_has(&test.import_dump(A, &text, &[], 1), &["over 55 minutes old"]);
    let response = test.group.api(A, "POST", "import/rows", &format!("\n{text}{{}}\n")).json();
    let lines = response["lines"].as_array().unwrap();
    assert_eq!(Vec::from_iter(lines.iter().map(|it| it["status"].as_str())), [Some("rejected"); 2]);
    assert_has(&lines[0].to_string(), &["over 55 minutes old"]);
    assert_eq!(test.metric(A, "store_pending"), 0);

    assert_has(&test.import_dump(A, &text, &["--again"], 0), &["1 imported"]);
    test.finish(&[&rows[0]]);
}

#[test]
fn overdue_rows_need_a_choice_and_rows_are_spread_over_the_queues() {
    let test = Test::single(&[]);
    let (as_of, later) = (stamp(now_ms()), now_ms() + HOUR);
    let mut text = format!("order_id,close_at\n0,{}\n0,{later}\n", later - 2 * HOUR);
    text.extend((1..=40).map(|order| format!("{order},{}\n", later - 2 * HOUR)));
    let import = |flags: &[&str], code| {
        let body = r#"{"orderId":{order_id}}"#;
        let templates = ["--name", "timeout:{order_id}", "--due", "{close_at}", "--body", body];
        let flags = [&["--topic", TOPIC, "--as-of", &as_of][..], &templates[..], flags].concat();
        test.import_dump(A, &text, &flags, code)
    };

    let sample = format!(r#"{TOPIC}  timeout:0  {}  {{"orderId":0}}"#, stamp(later));
    let counts = "41 messages: 41 with a name, 40 overdue";
    assert_has(&import(&["--dry-run"], 0), &[&sample, counts, "42 rows: 41 valid, 1 skipped"]);
    assert_has(&import(&[], 1), &["nothing was imported; 40 rows overdue"]);
    assert_eq!((test.metric(A, "store_pending"), test.delivered().len()), (0, 0));

    let repeated = "line 2 timeout:0 skipped: line 3 has the same name";
    let parts = ["1 imported, 0 already held, 41 skipped", "40 skipped: it is overdue", repeated];
    assert_has(&import(&["--overdue", "skip"], 0), &parts);
    assert_has(&import(&["--overdue", "deliver"], 0), &["40 imported, 1 already held, 1 skipped"]);

    let arrived = || Some(test.broker.read_topic(TOPIC)).filter(|it| it.len() == 40);
    let records = poll_until(TIMEOUT, || "40 deliveries".into(), arrived);
    assert!(records.iter().any(|it| it.body == r#"{"orderId":7}"#));
    let queues = BTreeSet::from_iter(records.iter().map(|it| it.queue));
    assert_eq!(queues, BTreeSet::from_iter(0..QUEUES));
}

#[test]
fn a_row_that_a_send_could_not_carry_is_rejected_alone() {
    let test = Test::single(&["--skip-topics=Relayed"]);
    let messages = [(); 4].map(|()| unnamed(HOUR));
    let mut rows = messages.each_ref().map(|it| row(it, now_ms()));
    rows[1]["body"] = "x".repeat(5 << 20).into();
    rows[2]["topic"] = "Relayed".into();
    rows[3]["properties"]["TRAN_MSG"] = "true".into();

    let output = test.import_dump(A, &rows.map(|it| format!("{it}\n")).concat(), &[], 1);

    let summary = "4 rows: 1 imported, 0 already held, 0 skipped, 3 rejected";
    assert_has(&output, &[summary, "maxMessageSize", "--skip-topics", "TRAN_MSG"]);
    test.finish(&[&messages[0]]);
}

#[test]
fn only_an_account_that_may_publish_may_import_rows() {
    let mut test = with_acl();
    use_acl_file(&mut test);
    test.group.use_account(A, Account::Proxy);
    test.start(A);
    let rows = [named("signed", "", HOUR), unnamed(HOUR)];
    let text = dump(&rows, now_ms());
    let import_as = |account: Account, code| {
        let file = test.group.members[A].settings.dir.join("importer-secret");
        fs::write(&file, account.secret()).unwrap();
        let flags = ["--access-key", &account.key(), "--secret-key-file", file.to_str().unwrap()];
        test.import_dump(A, &text, &flags, code)
    };

    assert_has(&test.import_dump(A, &text, &[], 1), &["2 rejected", "add --access-key"]);
    assert_has(&import_as(Account::Subscriber, 1), &["2 rejected", "AclException"]);
    assert_eq!(test.metric(A, "store_pending"), 0);
    assert_has(&import_as(Account::Publisher, 0), &["2 imported"]);
    test.finish(&rows.each_ref());
}

#[test]
#[ignore = "a measurement; run it on a release build"]
fn imports_100_000_named_rows() {
    let test = Test::journal_pair();
    let rows = Vec::from_iter((0..100_000).map(|order| named(&format!("order-{order}"), "", HOUR)));
    let text = dump(&rows, now_ms());
    for expected in ["100000 imported", "100000 already held"] {
        let started = Instant::now();
        assert_has(&test.import_dump(A, &text, &[], 0), &[expected]);
        println!("{expected} in {:?}", started.elapsed());
    }
}
