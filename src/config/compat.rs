//! Narrows [`Settings`] to the released [`Config`], for callers of [`crate::cli::parse`].

use super::{Config, Invalid, Settings};

impl TryFrom<Settings> for Config {
    type Error = Invalid;

    /// Fails if the conversion would lose a setting that differs from its default.
    fn try_from(settings: Settings) -> Result<Self, Invalid> {
        let preserved = Settings::from(settings.config.clone()).flags();
        match settings.flags().into_iter().find(|flag| !preserved.contains(flag)) {
            Some((flag, _)) => Err(Invalid(format!("this program does not support --{flag}"))),
            None => Ok(settings.config),
        }
    }
}
