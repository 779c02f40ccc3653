//! The flags of `export`, `import`, `evacuate` and `migrate`.

use std::path::PathBuf;

use clap::Subcommand;

use super::migrate::MigrateArgs;
use crate::cli::selection_flags::SelectionArgs;
use crate::cli::value_parsers::host_port;

#[derive(Debug, Subcommand)]
pub(crate) enum TransferCommand {
    /// Back up pending messages to stdout as JSON Lines.
    ///
    /// Covers only this proxy, not its peers. The proxy keeps serving. The last line has the
    /// message count; a file without it is incomplete.
    ///
    /// Exit codes: 0 complete, 1 failed or some messages are unreadable. The file then has those
    /// that could be read.
    #[command(visible_alias = "backup")]
    Export {
        #[command(flatten)]
        selection: SelectionArgs,
    },
    /// Restore messages from an export file.
    ///
    /// Safe to repeat: messages that this proxy holds are skipped, and so are those that it or a
    /// peer has delivered or cancelled. Messages that a peer holds are rejected. Proxies outside
    /// --peers are not checked. Prints each message's id in the file and at this proxy.
    ///
    /// Exit codes: 0 success, 1 failed, a message was rejected or the file is incomplete.
    #[command(visible_alias = "restore")]
    Import {
        /// File written by `export` [default: stdin].
        file: Option<PathBuf>,
        /// Also import messages that were transferred to another proxy, or whose cancel records are
        /// missing, and ignore peers that give no result. Use only if the messages are known to be
        /// lost.
        #[arg(long)]
        again: bool,
        /// Import although a peer is unreachable. Messages that it has cancelled are restored, and
        /// those that it holds become duplicates.
        #[arg(long)]
        ignore_peers: bool,
    },
    /// Transfer all pending messages to another proxy.
    ///
    /// Use it to retire a proxy, after pointing its clients to the target. Messages keep their ids;
    /// pauses, rate limits and redirects are copied. If it is interrupted, run it again: no message
    /// is lost or duplicated.
    ///
    /// Exit codes: 0 all messages transferred, 1 failed or messages remain.
    Evacuate {
        /// Admin address of the target proxy. Your token must also be valid there.
        #[arg(long, value_name = "HOST:PORT", value_parser = host_port)]
        to: String,
    },
    /// Move pending messages to the timers of a RocketMQ 5.x cluster.
    ///
    /// Without --confirm, it only checks the brokers and shows what would happen. Each message is
    /// taken out of delivery, sent to the cluster, and recorded as transferred. It cannot be cancelled
    /// afterwards. Messages that 5.x could lose or cannot hold stay, and are listed. Run it at each
    /// proxy, and again as later messages come within the brokers' limit.
    ///
    /// Exit codes: 0 finished, even if messages stay, 1 failed, a broker rejected a message, or
    /// messages are in doubt (see `handoff`).
    Migrate(MigrateArgs),
}
