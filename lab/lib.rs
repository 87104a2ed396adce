//! What only the test kit and tests need. No node in production contains it.
//!
//! ```text
//! network   many nodes in one process, with faults from a seed
//! history   checks whether one order of operations explains all replies that clients received
//! ```

pub mod history;
pub mod network;
