//! Sockets: accepting, TLS, and closing with a reset.

pub(crate) mod accept;
pub(crate) mod reset;
pub(crate) mod stream;
pub(crate) mod tls;
