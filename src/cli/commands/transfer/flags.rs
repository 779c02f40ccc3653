//! The commands that take held messages elsewhere.

use std::path::PathBuf;

use clap::Subcommand;

use crate::api::transfer::ExportQuery;
use crate::cli::commands::admin::Proxy;
use crate::cli::commands::admin::flags::Door;
use crate::cli::commands::transfer::Move;
use crate::cli::value_parsers::{place, time};

#[derive(Debug, Subcommand)]
pub(crate) enum Moving {
    /// Write pending messages to stdout, a line of JSON each: a backup of a running proxy, or to look through them.
    ///
    /// Covers this proxy only, not its peers. The proxy goes on meanwhile. The last line says how many there are; without it the file is not whole.
    #[command(visible_alias = "backup")]
    Export {
        /// Of this topic.
        #[arg(long)]
        topic: Option<String>,
        /// Due from then on: 2026-12-20T03:30:00+08:00, milliseconds since 1970, or 30m from now.
        #[arg(long, value_name = "TIME", value_parser = time)]
        from: Option<String>,
        /// Due before.
        #[arg(long, value_name = "TIME", value_parser = time)]
        to: Option<String>,
        #[command(flatten)]
        door: Door,
    },
    /// Have a proxy hold the messages of such a file. Safe to repeat: each is held once by this proxy, and what it has delivered
    /// or cancelled stays so.
    ///
    /// Prints each line's id and the message's id here. Exit codes: 0 all are held, 1 some are not, or the
    /// file is not whole.
    #[command(visible_alias = "restore")]
    Import {
        /// The file; without it, stdin.
        file: Option<PathBuf>,
        /// Hold what this proxy had given to another one, too, since that one is gone with its messages.
        #[arg(long)]
        again: bool,
        #[command(flatten)]
        door: Door,
    },
    /// Give all pending messages to another proxy, so that this one can be taken away.
    ///
    /// Point clients to the other proxy first. Messages keep their ids; pauses, rate limits and redirects
    /// move too. If it is interrupted, repeat it: no message is lost or duplicated. Exit codes: 0 nothing
    /// is left, 1 something is.
    Evacuate {
        /// Admin address of the other proxy. Your token has to count there, too.
        #[arg(long, value_name = "HOST:PORT", value_parser = place)]
        to: String,
        /// Print each message's id here and at the target. They differ only with older releases.
        #[arg(long)]
        ids: bool,
        #[command(flatten)]
        door: Door,
    },
}

impl Moving {
    pub(crate) fn into_move(self) -> (Proxy, Move) {
        match self {
            Self::Export { topic, from, to, door } => {
                let all = ExportQuery { topic, from, to, ..ExportQuery::default() };
                (door.into_proxy(false), Move::Export(all))
            }
            Self::Import { file, again, door } => {
                (door.into_proxy(false), Move::Import { file, again })
            }
            Self::Evacuate { to, ids, door } => {
                (door.into_proxy(false), Move::Evacuate { to, ids })
            }
        }
    }
}
