//! The subcommands, each with its flags and its implementation.

pub(crate) mod admin;
pub(crate) mod audit;
pub(crate) mod bench;
pub(crate) mod check;
mod export_trailer;
pub(crate) mod generate;
pub(crate) mod inspect;
pub(crate) mod send;
pub(crate) mod serve;
pub(crate) mod transfer;
