//! Small utilities with no knowledge of RocketMQ.

pub(crate) mod background;
pub(crate) mod backoff;
pub(crate) mod base64_json;
pub mod budget;
pub(crate) mod continuation;
pub(crate) mod csv_rows;
pub(crate) mod database;
pub(crate) mod deadline;
pub(crate) mod line_reader;
pub(crate) mod linger;
pub mod log_limit;
pub(crate) mod page_join;
pub(crate) mod permissions;
pub(crate) mod random;
pub(crate) mod reload;
pub(crate) mod rounds;
pub(crate) mod shell;
pub(crate) mod single_flight;
pub(crate) mod slowdown;
pub(crate) mod text;
pub(crate) mod text_file;
pub(crate) mod weighted_mean;
