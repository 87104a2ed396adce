//! The child processes of the benchmarks.

use std::io::{self, BufRead};

use tokio::sync::mpsc;

use super::calls::{ractor_nodes, raw_rpc, tumen_nodes};
use super::order_error::OrderError;
use super::protocol::{BenchCommand, Contestant, Role};
use super::{
    config, deploy, entities, handover, load, names, presence, projections, pubsub, skew, streams, tables,
    waits, write,
};

/// Runs one child process. It reports its address, then carries out orders until its input is closed.
///
/// # Errors
/// The process cannot start. Later errors are returned as results of the orders.
pub(crate) async fn run(contestant: Contestant, role: Role, to: Option<String>) -> Result<(), OrderError> {
    let commands = read_commands()?;
    match (contestant, role, to) {
        (Contestant::Tumen, Role::Caller, None) => tumen_nodes::run_calling_node(commands).await,
        (Contestant::Tumen, Role::Echo, Some(to)) => tumen_nodes::run_echo_node(&to, commands).await,
        (Contestant::Entities, Role::Caller | Role::Echo, to) => {
            entities::nodes::run_commands(to, commands).await
        }
        (Contestant::Methods, Role::Caller | Role::Echo, to) => {
            entities::methods::run_commands(to, commands).await
        }
        (Contestant::Streams, Role::Caller | Role::Echo, to) => streams::run_commands(to, commands).await,
        (Contestant::Waits, Role::Caller | Role::Echo, to) => waits::run_commands(to, commands).await,
        (Contestant::Tables, Role::Caller | Role::Echo, to) => {
            tables::nodes::run_commands(to, commands).await
        }
        (Contestant::Skew, Role::Caller | Role::Echo, to) => {
            skew::nodes::run_commands(role, to, commands).await
        }
        (Contestant::Deploy, Role::Caller | Role::Echo, to) => {
            deploy::nodes::run_commands(role, to, commands).await
        }
        (Contestant::Kv, Role::Caller, Some(to)) => write::client::run_commands(&to, commands).await,
        (Contestant::Names, Role::Caller | Role::Echo, to) => names::client::run_commands(to, commands).await,
        (Contestant::Config, Role::Caller | Role::Echo, to) => {
            config::client::run_commands(to, commands).await
        }
        (Contestant::Presence, Role::Caller | Role::Echo, to) => presence::run_commands(to, commands).await,
        (Contestant::Projections, Role::Caller | Role::Echo, to) => {
            projections::run_commands(to, commands).await
        }
        (Contestant::Topics, Role::Caller | Role::Echo, to) => {
            pubsub::tumen_node::run_commands(to, commands).await
        }
        (Contestant::Pg, Role::Echo, None) => pubsub::pg::run_members(commands).await,
        (Contestant::Pg, Role::Caller, Some(to)) => pubsub::pg::run_publisher(&to, commands).await,
        (Contestant::Handover, Role::Caller, None) => handover::control::run_founder(commands).await,
        (Contestant::Handover, Role::Echo, Some(to)) => handover::control::run_newcomer(&to, commands).await,
        (Contestant::Raw, Role::Echo, None) => raw_rpc::run_echo(commands).await,
        (Contestant::Raw, Role::Relay, Some(to)) => raw_rpc::run_relay(&to, commands).await,
        (Contestant::Raw, Role::Caller, Some(to)) => {
            load::run_commands(&raw_rpc::Client::connect(&to).await?, commands).await
        }
        (Contestant::RactorCluster, Role::Echo, None) => ractor_nodes::run_echo_node(commands).await,
        (Contestant::RactorCluster, Role::Caller, Some(to)) => {
            load::run_commands(&ractor_nodes::Client::connect(&to).await?, commands).await
        }
        (contestant, part, to) => {
            Err(OrderError::Failed(format!("the {part} of {contestant} does not accept --to {to:?}")))
        }
    }
}

/// Returns the orders as they arrive. The process exits when its input is closed, because its parent is then gone.
fn read_commands() -> io::Result<mpsc::UnboundedReceiver<BenchCommand>> {
    let (sender, commands) = mpsc::unbounded_channel();
    let read = move || {
        for line in io::stdin().lock().lines() {
            let Ok(command) = line.map_err(drop).and_then(|line| serde_json::from_str(&line).map_err(drop))
            else {
                break;
            };
            // The receiver has returned an error, and the process is about to end.
            let _ = sender.send(command);
        }
        std::process::exit(0);
    };
    std::thread::Builder::new().name("stdin".into()).spawn(read)?;
    Ok(commands)
}
