//! The console under a path of a reverse proxy.

use serde_json::json;

use super::{Console, FULL_TOKEN, ORDERS, ROWS, VIEWS, keys};
use crate::fault::FaultRelay;
use crate::http::Response;
use crate::scenario::HOUR;

const PREFIX: &str = "/timers/";

/// Serves the proxy's admin address under `PREFIX`, and also returns that URL. It forwards as nginx
/// does by default: without the prefix, and with `admin` as `Host`.
fn start_reverse_proxy(admin: &str) -> (FaultRelay, String) {
    let relay = FaultRelay::spawn_http(Some(admin.to_owned()));
    relay.set_hook(|mut exchange| {
        let request = &mut exchange.request;
        let Some(rest) = request.path.strip_prefix(PREFIX) else {
            return exchange.respond(Response { status: 404, ..Response::default() });
        };
        request.path = format!("/{rest}");
        // Over plain HTTP, a browser sends `Sec-Fetch-Site` only to a loopback address.
        request.headers.retain(|(name, _)| name != "host" && name != "sec-fetch-site");
        exchange.pass();
    });
    let url = format!("http://{}{PREFIX}", relay.address());
    (relay, url)
}

/// Opens every view, and cancels a message.
fn use_console(console: &Console, url: &str) {
    let page = &console.page;
    console.hold(0, ORDERS, &keys(1), HOUR);
    let outside = format!(
        "const links = [...document.querySelectorAll('a')].map(it => it.getAttribute('href'));
         const requests = performance.getEntriesByType('resource').map(it => it.name);
         return [...links, ...requests].filter(it => !new URL(it, location).href.startsWith({}))",
        json!(url)
    );
    for view in VIEWS {
        console.open(view);
        page.wait_for_count("[data-state=failed]", 0);
        assert_eq!(page.run(&outside), json!([]), "{view}");
    }
    console.open("messages");
    page.reload();
    page.wait_for_text(ROWS, "order-0");
    page.click("#selection input");
    console.press("#selection", "cancel");
    console.submit();
    console.expect_result("Cancelled: will not be delivered");
    assert_eq!(console.find("order-0")["state"], "cancelled");
}

#[test]
fn console_works_under_a_path_without_tokens() {
    let console = Console::start_without_tokens();
    let (_relay, url) = start_reverse_proxy(&console.proxies[0].admin);
    console.page.go(&url);
    console.page.wait_for_count("#status .summary", 1);
    use_console(&console, &url);
    console.finish();
}

#[test]
fn console_works_under_a_path_with_a_token() {
    let console = Console::start_signed_out("en", 1, &[]);
    let (_relay, url) = start_reverse_proxy(&console.proxies[0].admin);
    console.page.go(&url);
    console.sign_in(FULL_TOKEN);
    use_console(&console, &url);
    console.finish();
}
