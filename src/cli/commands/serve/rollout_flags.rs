//! The `serve` flags for a gradual rollout.

use clap::Args;

use crate::cli::value_parsers::one_of;
use crate::config::Invalid;
use crate::config::adoption::{self, DEFAULT_HOLD_TOPICS, DEFAULT_MODE, MODES, Mode};
use crate::config::topics::TopicPatterns;

// No doc comment: clap would use it as the description of `serve`.
#[derive(Debug, Args)]
#[command(next_help_heading = "Gradual rollout")]
pub(crate) struct RolloutArgs {
    /// "hold" holds delayed messages until they are due. "observe" relays everything unchanged and
    /// records what would be held, changed or rejected; the `observed` command shows the result.
    #[arg(long, value_name = "MODE", default_value = DEFAULT_MODE, value_parser = one_of(MODES))]
    mode: Mode,

    /// Topics whose delayed messages are held (* matches any text, ? one character; case is
    /// ignored). Other topics are relayed unchanged, so a 4.x broker ignores their delays, except for
    /// delay levels.
    #[arg(long, value_name = "PATTERN,...", default_value = DEFAULT_HOLD_TOPICS)]
    hold_topics: TopicPatterns,

    /// Topic patterns to relay unchanged even if they match --hold-topics. Case matters
    /// [default: none].
    #[arg(long, value_name = "PATTERN,...", hide_default_value = true, default_value = "")]
    skip_topics: TopicPatterns,
}

impl RolloutArgs {
    pub(crate) fn into_settings(self) -> Result<adoption::Adoption, Invalid> {
        let adoption = adoption::Adoption {
            mode: self.mode,
            topics: self.hold_topics,
            skipped: self.skip_topics,
        };
        adoption.check().map(|()| adoption)
    }
}
