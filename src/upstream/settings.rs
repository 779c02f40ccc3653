//! Reads the settings of brokers, and keeps them current.

pub(crate) mod broker_config;
pub(crate) mod broker_timers;
pub(crate) mod config_cache;
pub(crate) mod config_poller;
pub(super) mod levels_in_effect;
pub(crate) mod reachability;
pub(crate) mod store_settings;
