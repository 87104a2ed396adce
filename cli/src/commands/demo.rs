//! `tumen demo`: a bank on a cluster of child processes that loses a node and recovers.

use std::process::ExitCode;

use clap::Args;
use tumen_demo::{NODES_MAX, Options};

/// Options of `tumen demo`.
#[derive(Clone, Debug, Args)]
pub(super) struct DemoArgs {
    /// Number of nodes to start.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=i64::from(NODES_MAX)))]
    pub(super) nodes: u32,
    /// Number of partitions.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=65_536))]
    pub(super) partitions: u32,
    /// Exit after the demonstration, with code 0 on success. By default, the cluster and its dashboard keep running
    /// until Ctrl-C.
    #[arg(long)]
    pub(super) once: bool,
    /// Print the summary as JSON.
    #[arg(long)]
    pub(super) json: bool,
}

/// Runs the demonstration.
pub(super) async fn run_demo(args: DemoArgs) -> ExitCode {
    let DemoArgs { nodes, partitions, once, json } = args;
    tumen_demo::run(Options { nodes, partitions, once, json }).await
}
