//! Looks up the renames and redirects of brokers.

use crate::overrides::store::OverrideStore;

pub(crate) trait BrokerNames: Send + Sync {
    /// The current name of the broker that was called `former`, if its rename is known.
    fn current_name(&self, former: &str) -> Option<String>;

    /// The names that are redirected to `broker`, because of a rename or by an operator.
    fn redirected_to(&self, broker: &str) -> Vec<String>;
}

impl BrokerNames for OverrideStore {
    fn current_name(&self, former: &str) -> Option<String> {
        self.snapshot().renamed.get(former).cloned()
    }

    fn redirected_to(&self, broker: &str) -> Vec<String> {
        let overrides = self.snapshot();
        let redirects = overrides.redirects.iter().filter(|(_, target)| *target == broker);
        redirects.map(|(source, _)| source.clone()).collect()
    }
}
