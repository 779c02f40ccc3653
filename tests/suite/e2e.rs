//! End-to-end tests of an in-process proxy, with raw-frame clients, scripted name servers and
//! brokers, and a clock that the test controls.

mod address_server;
mod admin_tools;
mod admission;
mod backups;
mod batches;
mod broker_faults;
mod broker_settings;
mod bursts;
mod chained;
pub(crate) mod cluster_binding;
mod delivered_bytes;
mod failover;
mod full_disk;
pub(crate) mod harness;
mod header_encodings;
mod health_metrics;
mod listeners;
mod malformed_input;
mod ordered;
mod other_broker_names;
pub(crate) mod outage;
mod overrides;
mod past_due_order;
mod peers;
mod recall;
mod rejections;
mod relayed;
mod renamed_brokers;
mod rollout;
mod time;
pub(crate) mod timer_api;
mod tls;
mod topics;
mod transactions;
mod transfer;
mod validation;
