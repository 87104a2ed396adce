//! The place of a node's durable data.

use std::path::PathBuf;

use super::SimulatedDisk;

/// A node's data directory.
#[derive(Clone, Debug)]
pub enum DataDir {
    /// A directory of the operating system.
    Real(PathBuf),
    /// The disk of a simulated node.
    Simulated(SimulatedDisk),
}
