//! The range of a node's weight.

/// The largest weight of a node. The smallest is 0, for a witness: a node that votes and holds no data.
pub const WEIGHT_MAX: u32 = 1_000_000;

/// Weight of a node that was started without one.
pub const WEIGHT_DEFAULT: u32 = 100;
