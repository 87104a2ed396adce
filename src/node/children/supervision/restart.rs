//! An operator's restart of an actor. The order goes to all nodes, because an actor that does not run has no address.

use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tumen_actors::task;
use tumen_core::ids::name::Shown;
use tumen_core::partitions::request::CallError;
use tumen_core::supervision::{ActorName, Role, Trouble};
use tumen_core::{NodeName, PartitionId};

use super::unhealthy::TroubledActor;
use crate::entity_kinds::OwnKinds;
use crate::error::{Error, Result};
use crate::node::membership::cluster_client::ClusterClient;
use crate::node::membership::peer_query::PeerQuery;
use crate::node::workers::partition::Partition;
use crate::node::workers::partition_client::PartitionClient;
use crate::text::text_of;

/// Maximum wait for a node, whose threads may be blocked.
const RESPONSE_WITHIN: Duration = Duration::from_secs(3);

/// Identifies the actor that [`Admin::restart_actor`](crate::node::Admin::restart_actor) restarts. Its JSON
/// form is the body of `POST /cluster/actors/restart`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ActorId(Target);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "role", rename_all = "snake_case")]
enum Target {
    /// `name` is the index or the name of the partition.
    Worker {
        kind: String,
        name: String,
    },
    #[serde(alias = "singleton", alias = "hosted")]
    Child {
        name: String,
    },
    Entity {
        kind: String,
        name: String,
    },
    Kind {
        kind: String,
    },
}

impl ActorId {
    /// The worker of one partition, which is given by its index or its name.
    pub fn worker(kind: impl Into<String>, partition: impl fmt::Display) -> Self {
        Self(Target::Worker { kind: kind.into(), name: partition.to_string() })
    }

    /// The child, singleton or hosted actor with this name.
    pub fn child(name: impl AsRef<[u8]>) -> Self {
        Self(Target::Child { name: text_of(name.as_ref()) })
    }

    /// An entity.
    pub fn entity(kind: impl Into<String>, key: impl Into<String>) -> Self {
        Self(Target::Entity { kind: kind.into(), name: key.into() })
    }

    /// All actors of a kind that have permanently failed, are suspended, or are waiting for their next start.
    /// Nodes on which the kind has failed to start get another try. Other running actors are not affected.
    pub fn kind(kind: impl Into<String>) -> Self {
        Self(Target::Kind { kind: kind.into() })
    }
}

impl fmt::Display for ActorId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Target::Worker { kind, name } => write!(f, "worker {kind:?} of partition {name:?}"),
            Target::Child { name } => write!(f, "actor {name:?}"),
            Target::Entity { kind, name } => write!(f, "entity {name:?} of kind {kind:?}"),
            Target::Kind { kind } => write!(f, "waiting actors of kind {kind:?}"),
        }
    }
}

/// The part of a node that sends and carries out orders to restart an actor.
pub(crate) struct Restarts {
    cluster: ClusterClient,
    partitions: PartitionClient,
    entity_kinds: OwnKinds,
}

impl Restarts {
    pub(crate) const fn new(
        cluster: ClusterClient,
        partitions: PartitionClient,
        entity_kinds: OwnKinds,
    ) -> Self {
        Self { cluster, partitions, entity_kinds }
    }

    pub(crate) async fn order(&self, actor: &ActorId) -> Result<Vec<NodeName>> {
        let nodes = self.cluster.live_node_infos();
        let request = serde_json::json!(actor).to_string().into_bytes();
        let responses: Vec<_> = nodes.iter().map(|node| self.ask(node.name(), &request)).collect();
        let responses = task::join_all(responses).await;
        let accepted = nodes.iter().zip(&responses).filter(|(_, response)| **response == Some(true));
        let accepted: Vec<_> = accepted.map(|(node, _)| node.name().clone()).collect();
        if !accepted.is_empty() {
            return Ok(accepted);
        }
        if responses.contains(&None) {
            return Err(CallError::Timeout { maybe_applied: true }.into());
        }
        if let Some(TroubledActor { node, detail, .. }) = self.find_blocking(actor) {
            return Err(Error::rejected(format!(
                "the {actor} on {node} can't be restarted: {detail}; nothing was changed; restart that node"
            )));
        }
        crate::node::membership::unavailability::check_members(self.cluster.runtime())?;
        Err(Error::NotFound(format!(
            "found no {actor}; nothing was changed; `tumen actors` lists the troubled ones"
        )))
    }

    /// Returns the report of a child whose code blocks a thread.
    fn find_blocking(&self, actor: &ActorId) -> Option<TroubledActor> {
        let Target::Child { name } = &actor.0 else { return None };
        let all = TroubledActor::all(self.cluster.runtime());
        all.into_iter().find(|it| it.trouble == Trouble::Blocking && it.name == *name)
    }

    /// `None`: the node did not answer.
    async fn ask(&self, node: &NodeName, request: &[u8]) -> Option<bool> {
        if node == self.cluster.own_name() {
            return Some(self.answer(request));
        }
        self.cluster.ask_json(node, PeerQuery::RESTART, request, RESPONSE_WITHIN).await
    }

    /// Carries an order out. Returns whether this node has the actor.
    pub(crate) fn answer(&self, request: &[u8]) -> bool {
        let actor = serde_json::from_slice::<ActorId>(request).ok();
        let Some(actor) = actor.filter(|actor| self.restart_here(&actor.0)) else { return false };
        tracing::info!(%actor, "operator restarted an actor");
        true
    }

    fn restart_here(&self, target: &Target) -> bool {
        let actor_tracker = self.cluster.runtime().lease_guard().actor_tracker();
        match target {
            Target::Worker { kind, name } => self.partition_id(name).is_some_and(|partition| {
                let worker = ActorName::new(Role::Worker, kind, partition.to_string());
                !worker.is_built_in() && actor_tracker.restart(|it| *it == worker)
            }),
            Target::Child { name } => {
                // Lists escape control characters, and an operator may pass either form.
                let escaped = Shown(name.as_bytes()).to_string();
                let has_name =
                    |it: &ActorName| matches!(it.role, Role::Child | Role::Singleton | Role::Hosted);
                !name.is_empty()
                    && actor_tracker.restart(|it| has_name(it) && (it.name == *name || it.name == escaped))
            }
            Target::Entity { kind, name } => {
                let entity = ActorName::new(Role::Entity, kind, name);
                let has_kind = self.entity_kinds.names().any(|own| own == kind);
                let partition = self.partitions.partition_of(name.as_bytes());
                let is_running =
                    has_kind && partition.is_ok_and(|it| actor_tracker.restart_entity(&entity, it));
                actor_tracker.start_waiting(|it| *it == entity) || is_running
            }
            Target::Kind { kind } => {
                let table = self.cluster.runtime().names().table();
                let was_unfit = table.start_log().forgive(|unfit, _| unfit.as_str() == kind);
                actor_tracker.start_waiting(|it| it.kind == *kind) || was_unfit
            }
        }
    }

    fn partition_id(&self, text: &str) -> Option<PartitionId> {
        let by_number = text.parse().map(PartitionId::user).ok().or_else(|| text.parse().ok());
        by_number.or_else(|| Some(Partition::named(self.cluster.view()?.view(), text).ok()?.id))
    }
}
