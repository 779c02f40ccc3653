//! What a proxy knows of the names that its brokers have had.

pub(crate) trait BrokerNames: Send + Sync {
    /// The name under which the store of `former` is known to have returned.
    fn current_name(&self, former: &str) -> Option<String>;

    /// The names that are redirected to `broker`, because of a rename or by an operator.
    fn redirected_to(&self, broker: &str) -> Vec<String>;
}
