//! The commands that ask a running proxy.

mod requests;

use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};

use crate::api::messages::StateFilter;
use crate::api::transfer::Owner;
use crate::cli::commands::admin::Proxy;
use crate::cli::commands::send::{Errand, One, What};
use crate::cli::value_parsers::{Rate, delay, place, rate, time};
use crate::config;

const TRIAL: &str = "a trial";

/// Which proxy.
#[derive(Debug, Args)]
pub(crate) struct Door {
    /// Admin address of the proxy.
    #[arg(
        long,
        value_name = "HOST:PORT",
        env = "ROCKETMQ_TIMER_PROXY_ADMIN",
        hide_env_values = true,
        default_value = config::DEFAULT_ADMIN,
        value_parser = place
    )]
    admin: String,

    /// A file with nothing but your token, if the proxy has an --admin-token-file.
    #[arg(
        long,
        value_name = "FILE",
        env = "ROCKETMQ_TIMER_PROXY_TOKEN_FILE",
        hide_env_values = true
    )]
    token_file: Option<PathBuf>,

    /// Ask over HTTPS, a proxy that one of these authorities vouches for: for one with --admin-tls required.
    #[arg(
        long,
        value_name = "FILE",
        env = "ROCKETMQ_TIMER_PROXY_ADMIN_CA",
        hide_env_values = true
    )]
    admin_ca: Option<PathBuf>,
}

impl Door {
    pub(crate) fn into_proxy(self, json: bool) -> Proxy {
        let Self { admin, token_file, admin_ca } = self;
        Proxy { admin, token_file, admin_ca, json }
    }
}

/// Which proxy, and how its answer is printed.
#[derive(Debug, Args)]
pub(crate) struct Reach {
    #[command(flatten)]
    door: Door,

    /// Print the answer as JSON.
    #[arg(long)]
    json: bool,
}

/// Which messages are meant.
#[derive(Debug, Args)]
pub(crate) struct Which {
    /// A message id as the producer got it, or one of its keys. To change messages by key takes --topic.
    name: String,

    /// All messages of this topic with NAME among their keys.
    #[arg(long)]
    topic: Option<String>,

    /// Of these, those with this tag.
    #[arg(long, requires = "topic")]
    tag: Option<String>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Ask {
    /// Say what became of a message: where it waits, until when, or when it ended.
    ///
    /// Exit codes: 0 found, 4 no such message is known.
    Find {
        #[command(flatten)]
        which: Which,
        #[command(flatten)]
        reach: Reach,
    },
    /// List held messages in the order in which they are due.
    List {
        /// Of this topic.
        #[arg(long)]
        topic: Option<String>,
        /// Due from then on: 2026-12-20T03:30:00+08:00, milliseconds since 1970, or 30m from now.
        #[arg(long, value_name = "TIME", value_parser = time)]
        from: Option<String>,
        /// Due before.
        #[arg(long, value_name = "TIME", value_parser = time)]
        to: Option<String>,
        /// In this state.
        #[arg(long)]
        state: Option<StateFilter>,
        /// So many at most, up to 10000.
        #[arg(long, value_name = "COUNT")]
        limit: Option<usize>,
        /// Behind a former list: what that said as "next".
        #[arg(long, value_name = "NEXT")]
        after: Option<String>,
        #[command(flatten)]
        reach: Reach,
    },
    /// Cancel held messages: by name, or all of a topic that are due in some time.
    ///
    /// Exit codes: 0 they will never come, 3 one was delivered or may have been, 4 no such message is known,
    /// 1 not decided yet: ask again, which is safe.
    #[command(group(ArgGroup::new("which").required(true).multiple(true).args(["name", "from", "to"])))]
    Cancel {
        /// A message id as the producer got it, or one of its keys. To cancel by key takes --topic.
        name: Option<String>,
        /// All messages of this topic with NAME among their keys, or due from --from to --to.
        #[arg(long)]
        topic: Option<String>,
        /// Of this key, those with this tag.
        #[arg(long, requires = "topic", conflicts_with_all = ["from", "to"])]
        tag: Option<String>,
        /// How many messages are meant; needed for more than 100 of a key.
        #[arg(long, value_name = "COUNT", requires = "topic", conflicts_with_all = ["from", "to"])]
        expect: Option<usize>,
        /// Those due from then on: 2026-12-20T03:30:00+08:00, milliseconds since 1970, or 30m from now.
        #[arg(long, value_name = "TIME", requires = "topic", conflicts_with = "name", value_parser = time)]
        from: Option<String>,
        /// Those due before.
        #[arg(long, value_name = "TIME", requires = "topic", conflicts_with = "name", value_parser = time)]
        to: Option<String>,
        /// Confirmation token, printed when run without --confirm. Cancels the messages shown then.
        #[arg(long, value_name = "MARK", conflicts_with = "name")]
        confirm: Option<String>,
        #[command(flatten)]
        reach: Reach,
    },
    /// Have held messages delivered at another time.
    ///
    /// Exit codes as those of cancel.
    Reschedule {
        #[command(flatten)]
        which: Which,
        /// The new time: 2026-12-20T03:30:00+08:00, milliseconds since 1970, or 30m from now; 0s is at once.
        #[arg(long, value_name = "TIME", value_parser = time)]
        due: String,
        /// How many messages are meant; needed for more than 100.
        #[arg(long, value_name = "COUNT", requires = "topic")]
        expect: Option<usize>,
        #[command(flatten)]
        reach: Reach,
    },
    /// Say whether the process is alive, for health checks of containers.
    ///
    /// Exit codes: 0 it is, 1 it is not, or does not answer.
    Health {
        #[command(flatten)]
        reach: Reach,
    },
    /// Say how things are: what is late, why, and whether messages are accepted.
    Status {
        #[command(flatten)]
        reach: Reach,
    },
    /// Say how much of each topic is pending, late and paused.
    Topics {
        #[command(flatten)]
        reach: Reach,
    },
    /// Say what waits for each broker, and why.
    Brokers {
        #[command(flatten)]
        reach: Reach,
    },
    /// Say by client and topic what would become of delayed messages, where the proxy runs with --mode observe.
    Observed {
        #[command(flatten)]
        reach: Reach,
    },
    /// Say how much falls due when.
    Forecast {
        /// Of this topic.
        #[arg(long)]
        topic: Option<String>,
        /// In steps of this length.
        #[arg(long, value_name = "DURATION")]
        step: Option<String>,
        #[command(flatten)]
        reach: Reach,
    },
    /// Have the messages of a topic wait, whatever their time.
    Pause {
        topic: String,
        /// For so long, or until then.
        #[arg(long = "for", value_name = "TIME", default_value = "1h", value_parser = time)]
        lasts: String,
        /// Why, for whoever wonders.
        #[arg(long, default_value = "")]
        reason: String,
        #[command(flatten)]
        reach: Reach,
    },
    /// Let a paused topic go on.
    Resume {
        topic: String,
        #[command(flatten)]
        reach: Reach,
    },
    /// Let so many messages of a topic go a second, of each proxy.
    Rate {
        topic: String,
        /// How many, or "off" for as many as brokers take.
        #[arg(value_parser = rate)]
        per_second: Rate,
        #[command(flatten)]
        reach: Reach,
    },
    /// Give what waits for a broker to another one, until that is undone.
    Redirect {
        /// The broker that the messages are for.
        from: String,
        /// The one that gets them, or "off" to undo it.
        to: String,
        #[command(flatten)]
        reach: Reach,
    },
    /// List the messages that brokers refuse, and why.
    Parked {
        #[command(flatten)]
        reach: Reach,
    },
    /// List the other proxies, and whether they respond.
    Peers {
        /// Forget a peer that is gone for good, by address or store id. Cancels no longer wait for it.
        #[arg(long, value_name = "ADDRESS")]
        remove: Option<String>,
        #[command(flatten)]
        reach: Reach,
    },
    /// Show whether an interrupted evacuation has left messages in doubt at this proxy.
    ///
    /// The proxy resolves that by itself as soon as the target responds. `list --state in-doubt` shows the messages.
    Handoff {
        /// Decide who has the messages. Use it only if the target cannot be reached again.
        #[arg(long)]
        owner: Option<Owner>,
        #[command(flatten)]
        reach: Reach,
    },
    /// Have parked messages tried again.
    Redrive {
        /// Of this topic.
        #[arg(long)]
        topic: Option<String>,
        #[command(flatten)]
        reach: Reach,
    },
}

/// What to send.
#[derive(Debug, Args)]
pub(crate) struct Send {
    /// Where clients find the proxy: its --listen.
    #[arg(
        long,
        value_name = "HOST:PORT",
        env = "ROCKETMQ_TIMER_PROXY_LISTEN",
        hide_env_values = true,
        default_value = config::DEFAULT_LISTEN
    )]
    namesrv: String,

    #[arg(long, required_unless_present = "from")]
    topic: Option<String>,

    /// When it is to be delivered: 30s from now, or 2026-12-20T03:30:00+08:00 [default: at once].
    #[arg(long, value_name = "TIME", conflicts_with = "from", value_parser = delay)]
    delay: Option<String>,

    /// Its keys, separated by blanks.
    #[arg(long, conflicts_with = "from")]
    keys: Option<String>,

    #[arg(long, conflicts_with = "from")]
    tag: Option<String>,

    /// What is in it; without it a few words, since stock consumers cannot read nothing.
    #[arg(long, default_value = "", conflicts_with = "from")]
    body: String,

    /// In place of one message, all of this file: what a cancellation by filter has saved.
    #[arg(long, value_name = "FILE", conflicts_with = "topic")]
    from: Option<PathBuf>,

    /// Encrypt, as a proxy with --tls required wants it. Whoever answers at the address is taken for the proxy.
    #[arg(long)]
    tls: bool,

    /// Account to sign with, where brokers check signatures.
    #[arg(long, value_name = "KEY", requires = "secret_key_file")]
    access_key: Option<String>,

    /// File with the secret of --access-key, and nothing else.
    #[arg(long, value_name = "FILE", requires = "access_key")]
    secret_key_file: Option<PathBuf>,
}

impl Send {
    pub(crate) fn into_errand(self) -> Errand {
        let Self { namesrv, topic, delay: due, keys, tag, body, from, tls, .. } = self;
        let account = self.access_key.zip(self.secret_key_file);
        let body = if body.is_empty() { TRIAL.to_owned() } else { body };
        let what = match from {
            Some(file) => What::File(file),
            // Clap has seen to it that there is a topic.
            None => What::One(One { topic: topic.unwrap_or_default(), due, keys, tag, body }),
        };
        Errand { namesrv, tls, account, what }
    }
}
