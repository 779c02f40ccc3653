//! Chooses the delay level table for a connection's broker. A table is never guessed.

use std::borrow::Cow;

use super::{Admission, Rejection};
use crate::config::Policy;
use crate::metrics::why;
use crate::remoting::code::response::MESSAGE_ILLEGAL;
use crate::upstream::broker_config::{DelayLevels, UNAVAILABLE_LEVELS_WARNING};

impl Admission {
    /// Returns the policy with the applicable level table. An error matters only for messages with
    /// a delay level; all others can use `configured`.
    pub(crate) fn policy<'a>(&self, configured: &'a Policy) -> Result<Cow<'a, Policy>, Rejection> {
        let Some(state) = self.state.as_ref().filter(|_| self.uses_broker_levels) else {
            return Ok(Cow::Borrowed(configured));
        };
        let broker = &self.broker.name;
        // The table of an earlier connection is a guess: the broker may now have another one.
        let config = state.config.current();
        let levels = config.as_ref().map_or(&DelayLevels::NotReadYet, |config| &config.levels);
        match levels {
            DelayLevels::Table(table) if *table == configured.delay_levels_ms => {
                Ok(Cow::Borrowed(configured))
            }
            DelayLevels::Table(table) => {
                Ok(Cow::Owned(Policy { delay_levels_ms: table.clone(), ..configured.clone() }))
            }
            DelayLevels::NotReadYet => Err(Rejection::unavailable(format_args!(
                "broker {broker} has not reported its delay levels"
            ))),
            DelayLevels::Unavailable => {
                let remark = format!("broker {broker}: {UNAVAILABLE_LEVELS_WARNING}");
                Err(Rejection::new(MESSAGE_ILLEGAL, why::UNAVAILABLE, remark))
            }
        }
    }
}
