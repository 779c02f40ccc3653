//! One fault gives one banner, in both languages.

use serde_json::json;

use super::{BANNERS, Console, ORDERS, VIEWS, keys};
use crate::model::Model;
use crate::scenario::{HOUR, Setup};

const URGENT: &str = ".condition.bad, .notice";

fn journaled_pair() -> Console {
    let flags = ["--journal", "--name=NAME", "--standby-for=a,b", "--journal-lease=2s"];
    let console = Console::start(2, &flags);
    console.hold(1, ORDERS, &keys(3), HOUR);
    for broker in ["broker-a", "broker-b"] {
        let row = format!("b\t{broker}\ta\tStandby\tb\tSYNC_MASTER");
        console.open_until("cluster", "#journals", &row);
    }
    console
}

#[test]
fn takeover_is_one_banner_and_nothing_is_incomplete() {
    let mut console = journaled_pair();
    console.page.wait_for_text("#proxies tbody tr:nth-child(2)", "Ready");
    console.proxies[1].kill();
    let page = &console.page;
    console.open_until("cluster", "#proxies", "A standby delivers its messages.");
    page.wait_for_text("#journals", "b\tbroker-a\ta\tOwner No standby\ta\tSYNC_MASTER");
    console.open_until("", ".effects", "proxy b are delivered by its standby · 3 messages");
    for view in VIEWS {
        console.open(view);
        page.wait_for_text("#status[data-state=ready]", "3 Pending");
        page.wait_for_count(BANNERS, 1);
        page.wait_for_text(BANNERS, &format!("Peer {}", console.proxies[1].admin));
        let text = page.text("main");
        assert!(!text.contains("Incomplete") && !text.contains("counted"), "{text}");
    }
    console.finish();
}

#[test]
fn dead_broker_is_one_banner_that_names_it() {
    let mut console = journaled_pair();
    std::mem::replace(&mut console.brokers[1], Model::start(Setup::default())).crash();
    let page = &console.page;
    console.open_until("", ".effects", "on broker broker-b cannot be written");
    for view in VIEWS {
        console.open_until(view, "#status h2", "1 problem needs action now");
        page.wait_for_text(URGENT, "Broker broker-b is unreachable");
        page.wait_for_count(URGENT, 1);
    }
    console.open_until("cluster", "#brokers [data-key=broker-b]", "Unreachable");
    console.open("");
    console.switch_to_chinese();
    page.wait_for_text(".cause", "无法连接 Broker broker-b");
    console.press(".cause", "redirect");
    console.expect_result("重定向 broker-b 的消息");
    console.finish();
}

#[test]
fn full_disk_is_the_headline_and_unknown_codes_stay_in_english() {
    let mut console = Console::start(1, &[]);
    console.proxies[0].settings.listen = "127.0.0.1:0".into();
    console.proxies[0].settings.min_free = "1TiB".into();
    console.proxies[0].restart();
    let page = &console.page;
    console.open_until("", "#status h2", "Delayed sends are failing");
    page.wait_for_count(URGENT, 1);
    page.wait_for_text(".remedy", "lower --min-free");
    console.switch_to_chinese();
    page.wait_for_text(".cause", "磁盘空间不足");
    page.wait_for_text(".remedy", "调低 --min-free");

    // Only a later release can report these.
    let texts = page.run(
        "const { conditionTexts } = await import('/console/i18n.js');
         const later = { id: 'later?topic=T', params: {}, title: 'Title', remedy: 'Remedy' };
         return ['later', 'other'].map(code => conditionTexts({ ...later, code }))",
    );
    let english = json!({"title": "Title", "remedy": "Remedy"});
    assert_eq!(texts, json!([english, english]));
    console.finish();
}

#[test]
fn outside_overview_all_problems_share_one_line() {
    let mut console = journaled_pair();
    console.proxies[1].kill();
    console.proxies[0].settings.listen = "127.0.0.1:0".into();
    console.proxies[0].settings.min_free = "1TiB".into();
    console.proxies[0].restart();
    let page = &console.page;
    console.open_until("", "#status h2", "Delayed sends are failing");
    let fits = "const line = document.querySelector('#problems');
        return line.offsetHeight < 45 && line.scrollWidth <= line.clientWidth";
    for (language, count, severity) in [("en", " problems", "Urgent"), ("zh-CN", " 个问题", "紧急")]
    {
        page.click(&format!("[name=language] [value={language}]"));
        for (width, height) in [(1366, 768), (390, 740)] {
            page.resize(width, height);
            console.open_until("messages", "#problems strong", count);
            page.wait_for_text("#problems .badge", severity);
            page.wait_for_count(".condition", 1);
            assert_eq!(page.run(fits), true, "{language} {width}");
        }
    }
    page.click("#problems");
    page.wait_for_text("#conditions", "磁盘空间不足");
    page.wait_for_count("#problems", 0);
    console.finish();
}
