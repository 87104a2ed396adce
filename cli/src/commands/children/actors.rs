//! `tumen actors`: lists the actors that hang, crash or do not run, and restarts one.

use clap::{Args, Subcommand};
use tumen::__cli::shapes::{ActorRestarted, TroubledActors};
use tumen::supervision::{ActorId, TroubledActor};

use crate::commands::client::{CliError, Client, CommonArgs};
use crate::commands::output::{print_error, show, table};

const PATH: &str = "/cluster/actors";

/// Options of `tumen actors`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct ActorsArgs {
    #[command(subcommand)]
    command: Option<ActorsCommand>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Debug, Subcommand)]
enum ActorsCommand {
    /// Restart an actor on whichever node it runs, or start an actor that has permanently failed.
    ///
    /// If a handler is running, it is aborted and its call fails. The actor loses any state that is only in memory. A
    /// handler that blocks its thread cannot be aborted, so restart its node instead. The command does not wait for the
    /// new instance to start.
    #[command(subcommand)]
    Restart(Restarted),
}

#[derive(Debug, Subcommand)]
enum Restarted {
    /// The worker of one partition.
    Worker {
        /// Kind of the worker.
        kind: String,
        /// Name or index of the partition, such as partition-7 or 7.
        partition: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// A child or singleton. A hosted actor is killed, so that its own supervisor can restart it.
    #[command(visible_aliases = ["singleton", "hosted"])]
    Child {
        /// Name of the actor.
        name: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// An entity. Its persisted state is kept.
    Entity {
        /// Kind of the entity.
        kind: String,
        /// Key of the entity.
        key: String,
        #[command(flatten)]
        common: CommonArgs,
    },
    /// All actors of a kind (actor type) that have permanently failed, are suspended or are waiting to restart. Running
    /// actors are not affected.
    Kind {
        /// Kind of worker, child or entity.
        kind: String,
        #[command(flatten)]
        common: CommonArgs,
    },
}

impl ActorsArgs {
    pub(crate) const fn common(&self) -> &CommonArgs {
        match &self.command {
            None => &self.common,
            Some(ActorsCommand::Restart(
                Restarted::Worker { common, .. }
                | Restarted::Child { common, .. }
                | Restarted::Entity { common, .. }
                | Restarted::Kind { common, .. },
            )) => common,
        }
    }

    pub(crate) fn run(&self, client: &Client) -> Result<(), CliError> {
        match &self.command {
            None => list(client, self.common().json),
            Some(ActorsCommand::Restart(restarted)) => restart(client, restarted, self.common().json),
        }
    }
}

fn list(client: &Client, json: bool) -> Result<(), CliError> {
    let response = client.get::<TroubledActors>(PATH)?;
    for node in &response.value.unreported {
        print_error(&format!("actors of {node} may be missing: it is unreachable"));
    }
    show(&response, json, |list| list_text(&list.actors))
}

fn list_text(actors: &[TroubledActor]) -> String {
    if actors.is_empty() {
        return "no actor is stuck, failing or permanently failed".to_owned();
    }
    let rows = actors.iter().map(|it| {
        [
            it.node.to_string(),
            it.role.to_string(),
            it.kind.clone(),
            if it.name.is_empty() { "-".to_owned() } else { it.name.replace(char::is_control, " ") },
            it.trouble.as_str().to_owned(),
            format!("{} s", it.for_ms / 1000),
            it.detail.clone(),
        ]
    });
    let listed = table(["NODE", "ROLE", "KIND", "NAME", "TROUBLE", "FOR", "DETAIL"], rows);
    let kinds = actors.chunk_by(|one, next| {
        one.node == next.node && one.trouble == next.trouble && one.role == next.role && one.kind == next.kind
    });
    match kinds.map(|kind| kind[0].of_kind.saturating_sub(kind.len() as u64)).sum::<u64>() {
        0 => listed,
        more => format!("{listed}\nand {more} more of these kinds"),
    }
}

fn restart(client: &Client, restarted: &Restarted, json: bool) -> Result<(), CliError> {
    let actor = match restarted {
        Restarted::Worker { kind, partition, .. } => ActorId::worker(kind, partition),
        Restarted::Child { name, .. } => ActorId::child(name),
        Restarted::Entity { kind, key, .. } => ActorId::entity(kind, key),
        Restarted::Kind { kind, .. } => ActorId::kind(kind),
    };
    let response = client.post::<ActorRestarted>(&format!("{PATH}/restart"), &actor)?;
    show(&response, json, |restarted| {
        let nodes: Vec<&str> = restarted.nodes.iter().map(|node| node.as_str()).collect();
        format!(
            "{} accepted the restart of {actor}; `tumen actors` shows whether a problem remains",
            nodes.join(", ")
        )
    })
}
