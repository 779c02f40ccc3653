//! The near level: in-memory scheduling and ordering of messages that are due within minutes.

pub(super) mod lane_ids;
pub(super) mod order_gate;
pub(super) mod relocated;
pub(super) mod wheel;
