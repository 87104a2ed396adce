//! The result of [`Node::health`](crate::Node::health): whether the cluster is healthy, degraded or critical, and why.

pub use tumen_core::cluster::health::{
    About, ArbiterConcern, Assessment, Balance, Change, Config, CutLink, Lag, Monitor, NodeHealth,
    PartitionHealth, PausedFailback, Reason, Seen, Stage, Standing, Status, Told, Troubled,
};
