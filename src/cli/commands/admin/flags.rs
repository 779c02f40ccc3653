//! The flags of the admin commands.

mod requests;

use std::path::PathBuf;

use clap::builder::ArgPredicate;
use clap::{Arg, ArgGroup, ArgMatches, Args, Command, FromArgMatches, Subcommand};

use crate::api::messages::StateFilter;
use crate::api::transfer::Owner;
use crate::cli::commands::admin::AdminOptions;
use crate::cli::commands::transfer::TransferCommand;
use crate::cli::selection_flags::SelectionArgs;
use crate::cli::sources::as_setting;
use crate::cli::value_parsers::{Limit, host_port, quota, rate, schedule_name, time};
use crate::config;

// No doc comment: clap would use it as the description of each command.
#[derive(Debug, Args)]
struct ConnectionArgs {
    /// Admin address of the running proxy, unless the settings file gives it.
    #[arg(
        long,
        value_name = "HOST:PORT",
        default_value = config::DEFAULT_ADMIN,
        value_parser = host_port
    )]
    admin: String,

    /// File with only your admin token, or a proxy's token file, whose first "full" token is used
    /// [default: the --admin-token-file of the settings, for their own admin address, or
    /// the token that a proxy on this machine has generated].
    #[arg(long, value_name = "FILE")]
    token_file: Option<PathBuf>,

    /// CA certificates (PEM) for verifying the proxy. Enables HTTPS, which a proxy with --admin-tls
    /// required needs.
    #[arg(long, value_name = "FILE")]
    admin_ca: Option<PathBuf>,
}

#[derive(Debug, Args)]
struct OutputArgs {
    /// Print the response as JSON.
    #[arg(long)]
    json: bool,
}

/// Adds the flags that all commands for a running proxy share.
pub(crate) fn add_common_flags(mut command: Command) -> Command {
    let is_admin = AdminSubcommand::has_subcommand(command.get_name());
    if is_admin || TransferCommand::has_subcommand(command.get_name()) {
        command = ConnectionArgs::augment_args(command)
            .mut_arg("admin", as_setting)
            .mut_arg("token_file", as_setting)
            .mut_arg("admin_ca", as_setting);
    }
    if is_admin { OutputArgs::augment_args(command) } else { command }
}

/// Reads the flags of [`add_common_flags`].
pub(crate) fn common_options(flags: &ArgMatches) -> Result<AdminOptions, clap::Error> {
    let ConnectionArgs { admin, token_file, admin_ca } = ConnectionArgs::from_arg_matches(flags)?;
    let json = matches!(flags.try_get_one("json"), Ok(Some(true)));
    Ok(AdminOptions { admin, token_file, admin_ca, json, ..AdminOptions::default() })
}

// No doc comment: clap would use it as the description of the command.
#[derive(Debug, Args)]
pub(crate) struct SeriesArgs {
    /// Topic of the series.
    topic: String,
    /// Its SCHEDULE_NAME.
    #[arg(long, value_parser = schedule_name)]
    name: String,
}

// No doc comment: clap would use it as the description of the command.
#[derive(Debug, Args)]
pub(crate) struct ExpiredArgs {
    /// Select only this topic.
    #[arg(long)]
    topic: Option<String>,
    /// Deliver the messages now.
    #[arg(long, conflicts_with_all = ["discard", "confirm"])]
    deliver: bool,
    /// Delete the messages for good.
    #[arg(long)]
    discard: bool,
    /// Confirmation token, printed by --discard. Discards the previewed messages.
    #[arg(long, value_name = "TOKEN", requires = "discard")]
    confirm: Option<String>,
}

/// Selects messages by id, key or name.
#[derive(Debug, Clone, Args)]
pub(crate) struct SelectorArgs {
    /// Message id, unique key, recall handle or message key. To change a message by key, add --topic.
    #[arg(id = "name", value_name = "ID_OR_KEY", required_unless_present = "schedule_name")]
    id_or_key: Option<String>,

    /// Select the messages with this SCHEDULE_NAME. To change them, add --topic.
    #[arg(id = "schedule_name", long = "name", value_name = "NAME", conflicts_with_all = ["name", "tag"], value_parser = schedule_name)]
    name: Option<String>,

    /// Select all messages of this topic that have the key or the name.
    #[arg(long)]
    topic: Option<String>,

    /// Select only messages with this tag.
    #[arg(long, requires = "topic")]
    tag: Option<String>,
}

/// A cancel must reject every criterion that it would not apply.
fn restrict_cancel_selection(arg: Arg) -> Arg {
    let id = arg.get_id().to_string();
    match id.as_str() {
        "from" | "to" => arg.requires("topic").conflicts_with("name"),
        "tag" => arg.requires("topic").requires("key_or_all"),
        "sent_from" | "sent_to" | "client" | "contains" | "series" => {
            arg.requires("all").conflicts_with_all(["name", "schedule_name", "expect"])
        }
        _ => arg,
    }
}

/// Only `reschedule --all` applies more than the topic and the tag.
fn restrict_reschedule_selection(arg: Arg) -> Arg {
    let id = arg.get_id().to_string();
    match id.as_str() {
        "tag" => arg.requires("topic"),
        "from" | "to" | "sent_from" | "sent_to" | "client" | "contains" | "series" | "by"
        | "confirm" => arg.requires("all").conflicts_with_all(["name", "schedule_name"]),
        _ => arg,
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum AdminSubcommand {
    /// Look up a message by id, key or name and show its state.
    ///
    /// The first line is the conclusion. It also finds completed messages, for as long as the proxy's
    /// --history, and shows the consumer groups' progress and dead letters. If nothing matches exactly,
    /// it searches for keys and names that contain the text. That prints its progress, and Ctrl-C stops
    /// it.
    ///
    /// Exit codes: 0 found, 1 failed, 4 no exact match.
    Find {
        #[command(flatten)]
        selector: SelectorArgs,
        /// Do not search for parts of keys and names, which reads all messages and the history.
        #[arg(long)]
        exact: bool,
    },
    /// List or search held messages, by due time.
    ///
    /// Selecting by more than topic and due time reads every message of those topics and times. It
    /// prints its progress, and Ctrl-C stops it. With --state, that works only for series and for
    /// completed messages.
    List {
        #[command(flatten)]
        selection: SelectionArgs,
        /// List only messages in this state, or only series. Completed messages are listed most recent first.
        #[arg(long)]
        state: Option<StateFilter>,
        /// Maximum number of messages, up to 10000 [default: 100].
        #[arg(long, value_name = "COUNT")]
        limit: Option<usize>,
        /// Pagination cursor: the "next" value printed with the previous page.
        #[arg(long, value_name = "CURSOR")]
        after: Option<String>,
    },
    /// Cancel held messages by id, key, name or selection.
    ///
    /// With --all, --from or --to, it first prints a preview and a token for --confirm. The proxy
    /// backs up those messages to cancelled/ in its data directory; `undo` restores them.
    /// Without --all, a time range includes series, and ends after 10000 messages per proxy.
    ///
    /// Exit codes: 0 cancelled, 1 undecided, incomplete or failed (safe to retry), 3 a message was
    /// or may have been delivered, 4 not found.
    #[command(group(ArgGroup::new("which").required(true).multiple(true).args(["name", "schedule_name", "from", "to", "all"])))]
    #[command(group(ArgGroup::new("key_or_all").args(["name", "all"])))]
    #[command(mut_args(restrict_cancel_selection))]
    Cancel {
        /// Message id, unique key or recall handle; with --topic, a message key.
        #[arg(id = "name", value_name = "ID_OR_KEY")]
        id_or_key: Option<String>,
        /// Cancel the message with this SCHEDULE_NAME.
        #[arg(id = "schedule_name", long = "name", value_name = "NAME", requires = "topic", conflicts_with_all = ["name", "tag", "from", "to", "confirm"], value_parser = schedule_name)]
        name: Option<String>,
        /// Cancel every message of --topic that the other flags select. Series are left out, unless
        /// --series says otherwise.
        #[arg(long, requires = "topic", conflicts_with_all = ["name", "schedule_name", "expect"])]
        all: bool,
        #[command(flatten)]
        selection: SelectionArgs,
        /// Expected number of matches. Required if more than 100 messages have the key.
        #[arg(long, value_name = "COUNT", requires = "topic", conflicts_with_all = ["from", "to"])]
        expect: Option<usize>,
        /// Confirmation token, printed when run without --confirm. Cancels the previewed messages.
        #[arg(long, value_name = "TOKEN", conflicts_with = "name")]
        confirm: Option<String>,
        /// Save no backup in cancelled/, so the cancel cannot be undone. A disk near --min-free has
        /// no room for one. The preview needs this flag too.
        #[arg(long, conflicts_with_all = ["name", "schedule_name"])]
        no_backup: bool,
    },
    /// Change the due time of held messages.
    ///
    /// The messages keep their ids. With --all, it first prints a preview and a token for --confirm,
    /// and then moves each message by the duration of --by. A token moves no message twice.
    ///
    /// Exit codes: 0 rescheduled, 1 undecided, incomplete or failed (safe to retry), 3 a message
    /// was cancelled or may already have been delivered, 4 not found.
    #[command(group(ArgGroup::new("which").required(true).args(["name", "schedule_name", "all"])))]
    #[command(mut_args(restrict_reschedule_selection))]
    Reschedule {
        /// Message id, unique key or recall handle; with --topic, a message key.
        #[arg(id = "name", value_name = "ID_OR_KEY")]
        id_or_key: Option<String>,
        /// Reschedule the message with this SCHEDULE_NAME.
        #[arg(id = "schedule_name", long = "name", value_name = "NAME", requires = "topic", conflicts_with = "tag", value_parser = schedule_name)]
        name: Option<String>,
        /// Move every message of --topic that the other flags select. Series are left out, unless
        /// --series says otherwise.
        #[arg(long, requires = "topic", requires = "by", conflicts_with_all = ["due", "expect"])]
        all: bool,
        #[command(flatten)]
        selection: SelectionArgs,
        /// With --all, the duration to add to each due time (2h, -29m). A time in the past means now.
        #[arg(long, value_name = "DURATION")]
        by: Option<String>,
        /// Confirmation token, printed by --all. Moves the previewed messages.
        #[arg(long, value_name = "TOKEN")]
        confirm: Option<String>,
        /// New due time: a date (2026-12-20T03:30:00+08:00), Unix milliseconds, or a duration from
        /// now (30m). 0s delivers immediately. +30m also counts from now, but is refused if it would
        /// move a message earlier.
        #[arg(long, value_name = "TIME", value_parser = time, required_unless_present = "all")]
        due: Option<String>,
        /// Expected number of matches. Required if more than 100 messages have the key.
        #[arg(long, value_name = "COUNT", requires = "topic")]
        expect: Option<usize>,
    },
    /// Check that the proxy is alive, for container health checks.
    ///
    /// Exit codes: 0 alive, 1 stuck or not responding.
    Health,
    /// Show overall status, late messages and their causes.
    Status,
    /// Show message counts, pauses and rate limits per topic.
    Topics,
    /// Show overdue messages and delivery errors per broker.
    Brokers,
    /// Show what a proxy in observe mode would hold or reject.
    ///
    /// Groups the delayed sends seen under `serve --mode observe` by client and topic.
    Observed,
    /// Show how many messages become due in each time interval.
    Forecast {
        /// Count only this topic.
        #[arg(long)]
        topic: Option<String>,
        /// Length of each interval, 10s to 366d [default: intervals of increasing length].
        #[arg(long, value_name = "DURATION")]
        step: Option<String>,
        /// Start at this time: a date (2026-12-20T03:30:00+08:00), Unix milliseconds, or a duration
        /// from now (30m, -1h) [default: now].
        #[arg(long, value_name = "TIME", value_parser = time)]
        from: Option<String>,
        /// End with the interval that reaches this time, or after 1000 intervals [default: after 60
        /// intervals of --step, or about a year].
        #[arg(long, value_name = "TIME", value_parser = time)]
        to: Option<String>,
    },
    /// Pause delivery for a topic or a series.
    ///
    /// The proxy still accepts new messages. The pause persists across restarts. If a pause or skip
    /// that ends later is in force, that end stays.
    Pause {
        /// Topic to pause.
        topic: String,
        /// Pause only this series. It skips its occurrences until --for, or until it is resumed.
        #[arg(long, value_parser = schedule_name)]
        name: Option<String>,
        /// Length of the pause (2h), or its end time (2026-12-20T03:30:00+08:00). The default is
        /// only for a topic: without this flag, a series stays paused until it is resumed.
        #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = time)]
        #[arg(default_value_if("name", ArgPredicate::IsPresent, None))]
        lasts: Option<String>,
        /// Reason for the pause, shown by `topics`.
        #[arg(long, default_value = "")]
        reason: String,
        /// Replace a pause or skip that ends later.
        #[arg(long)]
        shorten: bool,
    },
    /// Resume delivery for a paused topic or series.
    ///
    /// The overdue messages, which `topics` counts, are delivered at full speed unless the topic has
    /// a rate limit. To avoid a burst, add --rate.
    Resume {
        /// Topic to resume.
        topic: String,
        /// Resume only this series, from its next occurrence on. That also undoes a skip.
        #[arg(long, value_parser = schedule_name)]
        name: Option<String>,
        /// First limit the topic to this many messages per second and proxy. The limit stays until
        /// `rate TOPIC off`.
        #[arg(long, value_name = "PER_SECOND", conflicts_with = "name")]
        rate: Option<u64>,
    },
    /// Skip the next occurrence of a series.
    Skip(SeriesArgs),
    /// Deliver an extra occurrence of a series now.
    ///
    /// This works while the series is paused, but a paused topic delays it. A postponement of the
    /// next occurrence ends.
    Run(SeriesArgs),
    /// Set or remove the delivery rate limit of a topic.
    ///
    /// The limit applies to each proxy separately and persists across restarts.
    Rate {
        /// Topic to limit.
        topic: String,
        /// Messages per second, 1 to 1000000, or "off" to remove the limit.
        #[arg(value_parser = rate)]
        per_second: Limit,
    },
    /// Change how many pending messages a topic may have.
    ///
    /// The quota replaces --max-pending for this topic. It applies to each proxy separately and
    /// persists across restarts.
    Quota {
        /// Topic to limit.
        topic: String,
        /// Number of messages, or "off" to return to --max-pending.
        #[arg(value_parser = quota)]
        messages: Limit,
    },
    /// Deliver a broker's held messages to another broker.
    ///
    /// The redirect applies until you remove it, and persists across restarts.
    Redirect {
        /// Name of the broker that the messages were sent to.
        from: String,
        /// Name of the broker to deliver them to, or "off" to remove the redirect.
        to: String,
        /// With --journal: reassign the messages to the journal on TO, so that FROM can be removed.
        #[arg(long)]
        permanent: bool,
        /// Like --permanent, for a lost broker. While FROM is down, deliver its messages without a
        /// lease; a standby may then deliver them again.
        #[arg(long)]
        force: bool,
    },
    /// Show the journals' owners, standbys and lag, or change a journal at this proxy.
    #[command(group = ArgGroup::new("action"))]
    Journal {
        /// Stop journaling for this name, so that the proxy can start with --journal=false. Standbys
        /// drop their copies. Another proxy's journal must be empty.
        #[arg(long, value_name = "NAME", group = "action")]
        retire: Option<String>,
        /// Write the pending messages of this name again now, which shortens a recovery.
        #[arg(long, value_name = "NAME", group = "action")]
        compact: Option<String>,
        /// Take a silent journal over although entries are missing or unreadable. This can lose
        /// messages or restore cancelled ones. A proxy on a new directory also stops waiting for that
        /// journal's copies, and becomes ready.
        #[arg(long, value_name = "NAME", group = "action")]
        force_takeover: Option<String>,
        /// Stop reporting that this name's messages may be missing, at every proxy.
        #[arg(long, value_name = "NAME", group = "action")]
        acknowledge_loss: Option<String>,
        /// Stop waiting for this name's queue on --broker, whose messages no proxy has. Its other
        /// queues are not affected, and nothing is deleted.
        #[arg(long, value_name = "NAME", group = "action", requires = "broker")]
        drop: Option<String>,
        /// The broker of the queue to drop.
        #[arg(long, requires = "drop")]
        broker: Option<String>,
    },
    /// List parked messages and why their broker rejects them.
    ///
    /// A message is parked after its broker has rejected it for the proxy's --park-after. It stays
    /// on disk and is retried every hour, or immediately with `redrive`.
    Parked,
    /// List, deliver or discard the saved expired messages.
    ///
    /// Covers the proxy and its peers. A delivered message is a new one, which does not expire and
    /// replaces nothing. --discard first prints a count and a token for --confirm.
    ///
    /// Exit codes: 0 done, 1 unconfirmed, incomplete or failed (safe to retry).
    Expired(ExpiredArgs),
    /// List the peer proxies and whether they are reachable.
    Peers {
        /// Remove a permanently lost peer, by address, store id or name, so that cancels no longer
        /// wait for it. Also remove it from --peers. With the store id of a stopped proxy that is
        /// not a peer, forget which topics it had messages of.
        #[arg(long, value_name = "ADDRESS")]
        remove: Option<String>,
    },
    /// Show or resolve messages in doubt after an interrupted evacuation or migration.
    ///
    /// Messages in doubt are not delivered by this proxy. Those of an evacuation are resolved
    /// automatically when the target responds; those of `migrate` need --owner.
    /// `list --state in-doubt` lists them.
    Handoff {
        /// Decide who owns the messages. Use after `migrate`, or if the target is lost for good.
        /// After "source", never start a target proxy on its old data directory: it would deliver
        /// duplicates.
        #[arg(long)]
        owner: Option<Owner>,
    },
    /// Retry parked messages now.
    Redrive {
        /// Retry only this topic.
        #[arg(long)]
        topic: Option<String>,
    },
}
