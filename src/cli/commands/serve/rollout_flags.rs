//! The flags of `serve` for those who try it out.

use clap::Args;

use crate::cli::value_parsers::one_of;
use crate::config::Invalid;
use crate::config::adoption::{self, DEFAULT_HOLD_TOPICS, DEFAULT_MODE, Mode};
use crate::config::topics::TopicPatterns;

// No documentation: it would become that of `serve`.
#[derive(Debug, Args)]
#[command(next_help_heading = "Trying it out")]
pub(crate) struct Adoption {
    /// "hold" messages that ask for a delay, or "observe": relay everything as if there was no proxy, and note by client
    /// and topic what would be held, changed or refused, which `observed` shows.
    #[arg(
        long,
        value_name = "MODE",
        env = "ROCKETMQ_TIMER_PROXY_MODE",
        hide_env_values = true,
        default_value = DEFAULT_MODE,
        value_parser = one_of([(DEFAULT_MODE, Mode::Hold), ("observe", Mode::Observe)])
    )]
    mode: Mode,

    /// Topics whose messages are held, as patterns with * and ?. Those of others go to the broker as they are, which
    /// delivers all but levels at once.
    #[arg(
        long,
        value_name = "PATTERN,...",
        env = "ROCKETMQ_TIMER_PROXY_HOLD_TOPICS",
        hide_env_values = true,
        default_value = DEFAULT_HOLD_TOPICS
    )]
    hold_topics: TopicPatterns,

    /// Of these, topics that are left alone [default: none].
    #[arg(
        long,
        value_name = "PATTERN,...",
        env = "ROCKETMQ_TIMER_PROXY_SKIP_TOPICS",
        hide_env_values = true,
        hide_default_value = true,
        default_value = ""
    )]
    skip_topics: TopicPatterns,
}

impl Adoption {
    pub(crate) fn into_settings(self) -> Result<adoption::Adoption, Invalid> {
        let mut adoption = adoption::Adoption::default();
        (adoption.mode, adoption.topics, adoption.skipped) =
            (self.mode, self.hold_topics, self.skip_topics);
        adoption.check().map(|()| adoption)
    }
}
