//! The command `tumen`: runs a node, a demonstration or a benchmark, or queries and controls a running cluster.
//!
//! ```text
//! tumen node | demo | bench | certs | data   run here
//! tumen status | nodes | ...  ──HTTP──▶ any node of a running cluster
//! ```
//!
//! Results go to stdout and everything else to stderr. The exit code is 0 on success, 1 if the command failed and 2 for
//! wrong usage. `ready`, `health`, `doctor` and `ok-to-stop` report their findings through it.

mod backup;
mod bench;
mod children;
mod client;
mod completions;
mod configuration;
mod confirmation;
mod demo;
mod deploys;
mod entities;
mod health;
mod help;
mod interrupt;
mod membership;
mod messages;
mod node;
mod operator;
mod output;
mod paths;
mod placement;
mod recovery;
#[cfg(test)]
mod reference;
mod replication;
mod runtime;
mod security;
mod topics;

use std::process::ExitCode;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

pub(crate) use self::backup::archive::Manifest;
use self::output::print_error;

/// Horde/OTP for Rust: an actor-cluster runtime that keeps a cluster's partitions, singletons and names alive.
#[derive(Debug, Parser)]
#[command(name = "tumen", version, max_term_width = 110)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a node with the built-in key-value worker and children of the kind `echo`.
    Node(node::NodeArgs),
    /// Run a demo bank on a local cluster of processes, show how the cluster recovers from a killed node, and serve its
    /// dashboard.
    Demo(demo::DemoArgs),
    /// Run a benchmark and compare the result with a reference. Needs the program `tumen-bench` in the same folder.
    Bench(bench::BenchArgs),
    /// Check whether a node can accept requests, as GET /ready does. Exits with 0 if it can, and with 1 if it can't or
    /// doesn't respond.
    Ready(health::ready::ReadyArgs),
    #[command(flatten)]
    Operator(Box<operator::OperatorCommand>),
    /// Check the data directory of a stopped node, or salvage its readable data.
    #[command(subcommand)]
    Data(recovery::data::DataCommand),
    /// Create certificates for TLS.
    Certs(security::certs::CertsArgs),
    /// Print the HTTP token that nodes on this machine generate if none is configured, as in `curl --oauth2-bearer
    /// "$(tumen token)" URL`. It is read from TUMEN_STATE_DIR, or else from the user's state directory.
    Token,
    /// Print a completion script for a shell.
    Completions(completions::CompletionsArgs),
}

/// Parses the command line and runs the command.
pub fn main() -> ExitCode {
    // The demonstration opens hundreds of connections too.
    tumen_actors::platform::open_files::raise_limit();
    let matches = help::with_groups(Cli::command()).get_matches();
    let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|err| err.format(&mut Cli::command()).exit());
    match cli.command {
        Command::Node(args) => match (args.has_bank, args.apply_early_flags().config(std::env::vars_os())) {
            (has_bank, Ok(config)) => run_async(node::run_node(config, has_bank)),
            (_, Err(err)) => {
                print_error(&err);
                ExitCode::from(2)
            }
        },
        Command::Demo(args) => run_async(demo::run_demo(args)),
        Command::Bench(args) => bench::run(&args),
        Command::Data(command) => exit_code(command.run().map(|()| ExitCode::SUCCESS)),
        Command::Certs(args) => security::certs::run(args),
        Command::Token => exit_code(security::token::run()),
        Command::Ready(args) => exit_code(health::ready::run(&args)),
        Command::Operator(command) => exit_code(command.run()),
        Command::Completions(args) => exit_code(completions::run(&args, &Cli::command())),
    }
}

fn exit_code(result: Result<ExitCode, client::CliError>) -> ExitCode {
    result.unwrap_or_else(|err| {
        print_error(&err);
        ExitCode::FAILURE
    })
}

fn run_async(work: impl Future<Output = ExitCode>) -> ExitCode {
    match runtime::build() {
        Ok(runtime) => runtime.block_on(work),
        Err(err) => {
            print_error(&format!("cannot start threads: {err}"));
            ExitCode::FAILURE
        }
    }
}
