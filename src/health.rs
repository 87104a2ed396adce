//! The result of [`Node::health`](crate::Node::health): whether the cluster is healthy, degraded or critical, and why.
//!
#![doc = include_str!("health.md")]

pub use tumen_core::cluster::health::{
    About, ArbiterConcern, Assessment, Balance, Change, Config, CutLink, Lag, NodeHealth, PartitionHealth,
    PausedFailback, Reason, Stage, Standing, Status, Troubled,
};
