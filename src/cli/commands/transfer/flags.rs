//! The flags of `export`, `import`, `evacuate` and `migrate`.

use clap::Subcommand;

use super::export::ExportArgs;
use super::import::ImportArgs;
use super::migrate::MigrateArgs;
use super::undo::UndoArgs;
use crate::cli::value_parsers::host_port;

#[derive(Debug, Subcommand)]
pub(crate) enum TransferCommand {
    /// Back up pending messages to stdout as JSON Lines.
    ///
    /// Covers this proxy and its peers, which keep serving. The last line has the message count; a
    /// file without it is incomplete. After Ctrl-C, it prints the command that continues the file.
    ///
    /// Exit codes: 0 complete, 1 failed, interrupted, a proxy did not respond or some messages are
    /// unreadable. The file then has those that could be read.
    #[command(visible_alias = "backup")]
    Export(ExportArgs),
    /// Restore messages from an export file, or import the timers of another system.
    ///
    /// Safe to repeat: messages that this proxy or a peer holds, has delivered or has cancelled are
    /// skipped. Proxies outside --peers are not checked. For an export, it prints each message's id
    /// in the file and in the group.
    ///
    /// With --due, the file is a dump from Redis, SQL or a spreadsheet. Each row counts as a send at
    /// the time --as-of, so a later send, cancel or delivery of its name wins. It prints each row
    /// that is skipped or rejected, with the reason.
    ///
    /// Exit codes: 0 success, 1 failed, interrupted, a message was rejected or the file is
    /// incomplete.
    #[command(visible_alias = "restore")]
    Import(Box<ImportArgs>),
    /// Restore the messages of a bulk cancel, at all proxies.
    ///
    /// It undoes a cancel with --all or by due time, and is safe to repeat. A message stays cancelled
    /// if its application has cancelled or sent its name since. Restored messages get new ids, and
    /// overdue ones are delivered at once.
    ///
    /// Exit codes: 0 success, 1 failed, interrupted, a message was rejected or a proxy is missing,
    /// 4 no proxy has the backup.
    Undo(UndoArgs),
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
