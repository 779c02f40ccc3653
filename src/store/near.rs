//! What is due within minutes, in memory, and which of it has to wait for others.

pub(super) mod lane_ids;
pub(super) mod order_gate;
pub(super) mod relocated;
pub(super) mod wheel;
