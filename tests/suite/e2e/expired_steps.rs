//! `expired --deliver` repeats its request until no message remains, or until it makes no progress.

use serde_json::json;

use crate::support::fault::FaultRelay;
use crate::support::http::Response;
use crate::support::process::Settings;

#[test]
fn a_delivery_continues_as_long_as_fewer_messages_remain() {
    let proxy = FaultRelay::spawn_http(None);
    let mut settings = Settings::temporary(crate::BINARY, "unused");
    settings.admin = proxy.address();
    // What remains after each step. A further request fails.
    for (steps, code, printed) in [
        (vec![4, 2, 0], 0, "queued for delivery: 6\n"),
        (vec![4, 4, 0], 1, "queued for delivery: 4\nINCOMPLETE: still saved: 4\n"),
        (vec![4], 1, "queued for delivery: 2\nINCOMPLETE: still saved: 4\n"),
    ] {
        let mut steps = steps.into_iter();
        proxy.set_hook(move |exchange| {
            // A command asks this first if its user has a generated token.
            if exchange.request.path == "/live" {
                let live = Response { status: 200, headers: Vec::new(), body: String::new() };
                return exchange.respond(live);
            }
            let Some(left) = steps.next() else { return };
            let step = json!({
                "queued": 2, "skipped": 0, "discarded": 0, "remaining": left, "more": left > 0,
            });
            exchange.respond(Response { status: 200, headers: Vec::new(), body: step.to_string() });
        });
        let output = settings.run(&["expired", "--deliver"]);
        assert_eq!(output.code, Some(code), "{output:?}");
        assert!(output.stdout.starts_with(printed), "{output:?}");
        assert!(output.stderr.contains("2 queued for delivery, 4 still saved"), "{output:?}");
    }
}
