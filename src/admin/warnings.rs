//! Warnings for `/ready` and `status`: conditions that need attention but do not affect readiness.

use crate::config::adoption::Mode;
use crate::journal::Journal;
use crate::metrics::Metrics;
use crate::upstream::broker_config::ACCOUNT_REJECTED_WARNING;

/// Clients of the proxy can then bypass the broker's ACL.
const WHITELISTED: &str = "a broker skips ACL checks because this proxy's address is on its IP whitelist; remove the \
     address from that whitelist (the log names the broker)";
const OBSERVE_MODE: &str = "--mode observe: nothing is held, and delayed messages are relayed to their brokers \
     immediately";

const KEY_INDEX_FAILED: &str = "the key index has failed and is being rebuilt (the log has the cause): until then lookups, cancels \
                           and delayed transactions are rejected; held messages are still delivered on time";
const OPEN_COMMITS: &str =
    "some transaction commits have not completed and are being retried: the log has the cause";
const SET_ASIDE_COMMITS: &str = "undecided-commits/ has committed messages that may have been \
    cancelled: restore each with send --from FILE, or delete its file";

const IN_DOUBT: &str = "an evacuation was interrupted, and its messages are not delivered until the target responds: \
                        see the handoff command";

pub(super) fn warnings(metrics: &Metrics, mode: Mode, journal: Option<&Journal>) -> Vec<String> {
    let brokers = [
        (&metrics.upstream_white_listed, WHITELISTED),
        (&metrics.upstream_account_refused, ACCOUNT_REJECTED_WARNING),
    ];
    let brokers = brokers.into_iter().filter(|(brokers, _)| brokers.get() > 0);
    let mode = (mode == Mode::Observe).then_some(OBSERVE_MODE);
    let keys = (metrics.store_keys_failed.get() > 0 && metrics.store_keys_ready.get() == 0)
        .then_some(KEY_INDEX_FAILED);
    let commits = (metrics.transactions_open_commits.get() > 0).then_some(OPEN_COMMITS);
    let set_aside = (metrics.transactions_set_aside.get() > 0).then_some(SET_ASIDE_COMMITS);
    let handoff = (metrics.handoff_in_doubt.get() > 0).then_some(IN_DOUBT);
    let all = mode.into_iter().chain(brokers.map(|(_, warning)| warning));
    let all = all.chain(keys).chain(commits).chain(set_aside).chain(handoff).map(str::to_owned);
    all.chain(journal.into_iter().flat_map(Journal::warnings)).collect()
}
