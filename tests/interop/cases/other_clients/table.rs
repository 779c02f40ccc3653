//! The clients, what each one sends, and the expected results through the proxy.

use Outcome::{Delayed, Immediate, Merged, RejectedByClient, RejectedByProxy, RolledBack};

pub(super) const NONE: &str = "none";
pub(super) const LEVEL: &str = "DELAY";
pub(super) const DELAY_SEC: &str = "TIMER_DELAY_SEC";
const DELAY_MS: &str = "TIMER_DELAY_MS";
const DELIVER_MS: &str = "TIMER_DELIVER_MS";
const START_TIME: &str = "__STARTDELIVERTIME";

/// The result of a send. The strings are parts of the error that the application sees.
#[derive(Clone, Copy, Debug)]
pub(super) enum Outcome {
    Delayed,
    /// The message has no delay, or its delay is dropped or ignored.
    Immediate,
    /// The broker stores a whole batch as one message, at once, because the client does not mark
    /// it as a batch.
    Merged,
    /// The message never arrives. Some clients report the rollback as an error.
    RolledBack(Option<&'static str>),
    RejectedByClient(&'static str),
    /// The delay exceeds `--max-delay`.
    RejectedByProxy(&'static str),
}

#[derive(Clone, Copy)]
pub(super) enum Runtime {
    Java,
    Python,
    Node,
}

pub(super) struct Client {
    /// The driver's directory in tests/clients.
    pub(super) name: &'static str,
    pub(super) runtime: Runtime,
    /// Mode, delay property and outcome. The last case is delayed, so that a rolled back message
    /// would arrive before the test ends.
    pub(super) cases: &'static [(&'static str, &'static str, Outcome)],
}

const TOO_FAR: &str = "--max-delay";
const NO_BATCH: Outcome = RejectedByClient("Delayed messages are not supported for batching");
const NO_TRANSACTION: Outcome =
    RejectedByClient("Transactional messages do not support delayed delivery");

pub(super) const CLIENTS: &[Client] = &[
    Client {
        name: "ons",
        runtime: Runtime::Java,
        cases: &[
            ("send", NONE, Immediate),
            ("send", LEVEL, Immediate),
            ("send", START_TIME, RejectedByProxy(TOO_FAR)),
            ("send", START_TIME, Delayed),
            ("send", DELAY_MS, Delayed),
            ("commit", NONE, Immediate),
            ("rollback", START_TIME, RolledBack(Some("transaction rollback"))),
            ("check", START_TIME, Delayed),
            ("commit", START_TIME, Delayed),
        ],
    },
    Client {
        name: "spring",
        runtime: Runtime::Java,
        cases: &[
            ("send", NONE, Immediate),
            ("send", LEVEL, Delayed),
            ("send", DELAY_MS, RejectedByProxy(TOO_FAR)),
            ("send", DELAY_SEC, Delayed),
            ("send", DELAY_MS, Delayed),
            ("send", DELIVER_MS, Delayed),
            ("send", START_TIME, Delayed),
            ("batch", DELAY_MS, Immediate),
            ("batch", START_TIME, Delayed),
            ("commit", NONE, Immediate),
            ("commit", DELAY_MS, Immediate),
            ("rollback", START_TIME, RolledBack(None)),
            ("check", START_TIME, Delayed),
            ("commit", START_TIME, Delayed),
        ],
    },
    Client {
        name: "java5",
        runtime: Runtime::Java,
        cases: &[
            ("send", NONE, Immediate),
            ("send", LEVEL, Delayed),
            ("send", DELAY_MS, RejectedByProxy(TOO_FAR)),
            ("send", DELAY_SEC, Delayed),
            ("send", DELAY_MS, Delayed),
            ("send", DELIVER_MS, Delayed),
            ("send", START_TIME, Delayed),
            ("batch", LEVEL, NO_BATCH),
            ("batch", DELAY_SEC, NO_BATCH),
            ("batch", DELAY_MS, NO_BATCH),
            ("batch", DELIVER_MS, NO_BATCH),
            ("batch", START_TIME, Delayed),
            ("commit", NONE, Immediate),
            ("commit", LEVEL, NO_TRANSACTION),
            ("commit", DELAY_SEC, NO_TRANSACTION),
            ("commit", DELAY_MS, NO_TRANSACTION),
            ("commit", DELIVER_MS, NO_TRANSACTION),
            ("rollback", START_TIME, RolledBack(None)),
            ("check", START_TIME, Delayed),
            ("commit", START_TIME, Delayed),
        ],
    },
    Client {
        name: "python",
        runtime: Runtime::Python,
        cases: &[
            ("send", NONE, Immediate),
            ("send", LEVEL, Delayed),
            ("send", DELAY_MS, RejectedByProxy("No route info of this topic")),
            ("batch", DELAY_MS, Merged),
            ("send", DELAY_SEC, Delayed),
            ("send", START_TIME, Delayed),
        ],
    },
    Client {
        name: "node",
        runtime: Runtime::Node,
        cases: &[
            ("send", NONE, Immediate),
            ("send", LEVEL, Delayed),
            ("send", START_TIME, RejectedByProxy(TOO_FAR)),
            ("send", START_TIME, Delayed),
            ("send", DELAY_MS, Delayed),
        ],
    },
];
