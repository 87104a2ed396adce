//! The singletons that the members declare. Those of a boot never change, so a node keeps each answer.

mod hashes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tumen_actors::crashes::build_id;
use tumen_core::names::children::jobs::JobForm;
use tumen_core::names::children::shards;
use tumen_core::names::{Name, Specification};
use tumen_core::{Kind, NodeBoot};

use self::hashes::{hash_of, hash_of_set};
use super::shards::DeclaredSet;
use crate::error::{Error, Result};
use crate::node::membership::cluster_client::ClusterClient;
use crate::node::membership::peer_query::PeerQuery;

/// Maximum wait of a ready node for the names of its singletons.
const NAMES_WITHIN: Duration = Duration::from_secs(5);
const CHECK_NAMES_EVERY: Duration = Duration::from_millis(5);

const RESPONSE_WITHIN: Duration = Duration::from_secs(1);

/// A singleton that the cluster should run.
#[derive(Clone, Debug)]
pub(crate) struct Singleton {
    pub(crate) name: Name,
    pub(crate) spec: Specification,
    /// Its names in earlier versions of the program.
    pub(crate) former_names: Vec<Name>,
}

/// A job that the cluster should run. It is also a [`Singleton`] or a [`DeclaredSet`].
#[derive(Clone, Debug)]
pub(crate) struct DeclaredJob {
    pub(crate) name: Name,
    /// The same text as the name.
    pub(crate) kind: Kind,
    pub(crate) form: JobForm,
    /// The times of a scheduled job, for people.
    pub(crate) times: Option<String>,
}

/// The part of a node that knows its own declarations, and collects those of the others.
pub(crate) struct Declarations {
    cluster: ClusterClient,
    own: Arc<Declared>,
    jobs: Vec<DeclaredJob>,
    others: Mutex<BTreeMap<NodeBoot, Arc<Declared>>>,
    /// The declarations that this node does not apply, because they can't start.
    held_back: Mutex<Vec<Name>>,
    /// The singletons whose first request has not completed.
    unrequested: Mutex<Vec<Name>>,
}

/// The singletons of one boot, each with a hash of its kind, arguments and placement.
#[derive(Clone, Serialize, Deserialize)]
struct Declared {
    by: NodeBoot,
    singletons: Vec<(Name, u64)>,
    /// Tells the builds of the program apart. Empty for an older node.
    #[serde(default)]
    build: String,
    /// The setting `release`.
    #[serde(default)]
    release: Option<String>,
    /// It changes, so it counts only in a new answer.
    #[serde(default)]
    held_back: Vec<Name>,
}

impl Declared {
    fn hash_of(&self, name: &Name) -> Option<u64> {
        self.singletons.iter().find(|(declared, _)| declared == name).map(|(_, hash)| *hash)
    }
}

impl Declarations {
    pub(crate) fn new(
        cluster: ClusterClient,
        release: Option<String>,
        singletons: &[Singleton],
        sets: &[DeclaredSet],
        jobs: Vec<DeclaredJob>,
    ) -> Self {
        let by = cluster.runtime().id().clone();
        let unrequested = Mutex::new(singletons.iter().map(|it| it.name.clone()).collect());
        let singletons = singletons.iter().map(|it| (it.name.clone(), hash_of(&it.spec)));
        // A set goes by the key of its record, so that it is no singleton for any version.
        let sets = sets.iter().map(|it| (shards::key_of(&it.name), hash_of_set(&it.spec, it.count)));
        let singletons = singletons.chain(sets).collect();
        let build = format!("{:016x}", build_id());
        let own = Arc::new(Declared { by, singletons, build, release, held_back: Vec::new() });
        Self { cluster, own, jobs, others: Mutex::default(), held_back: Mutex::default(), unrequested }
    }

    /// Waits until messages to the builder's singletons find their names. A stalled directory must not keep the program from
    /// running.
    pub(crate) async fn wait_for_names(&self) {
        let deadline = Instant::now() + NAMES_WITHIN;
        let names = self.cluster.runtime().names();
        let is_missing =
            |name: &Name| names.table().claim(name).is_none() && names.aliases().get(name).is_none();
        while Instant::now() < deadline && self.unrequested.lock().iter().any(is_missing) {
            tokio::time::sleep(CHECK_NAMES_EVERY).await;
        }
    }

    /// Notes that this node has requested the singleton, so that [`Self::wait_for_names`] no longer waits for it.
    pub(crate) fn set_requested(&self, name: &Name) {
        self.unrequested.lock().retain(|it| it != name);
    }

    pub(crate) fn answer(&self) -> Vec<u8> {
        let held_back = self.held_back.lock().clone();
        serde_json::to_vec(&Declared { held_back, ..Declared::clone(&self.own) }).expect("text and numbers")
    }

    pub(crate) fn set_held_back(&self, name: &Name, is_held_back: bool) {
        let mut held_back = self.held_back.lock();
        held_back.retain(|it| it != name);
        if is_held_back {
            held_back.push(name.clone());
        }
    }

    pub(crate) fn jobs(&self) -> &[DeclaredJob] {
        &self.jobs
    }

    pub(crate) fn job(&self, name: &Name) -> Option<&DeclaredJob> {
        self.jobs.iter().find(|job| job.name == *name)
    }

    pub(crate) fn is_own(&self, name: &Name) -> bool {
        self.own.hash_of(name).is_some()
    }

    /// Returns the members that declare this name, if all have answered.
    pub(crate) async fn declarers_of(&self, name: &Name) -> Option<Vec<NodeBoot>> {
        let members = self.of_members().await?;
        Some(members.iter().filter(|it| it.hash_of(name).is_some()).map(|it| it.by.clone()).collect())
    }

    /// Returns whether it is certain that no member declares this name in another way than this node.
    pub(crate) async fn all_agree_on(&self, name: &Name) -> bool {
        let Some(members) = self.of_members().await else { return false };
        let own = self.own.hash_of(name);
        members.iter().all(|member| member.hash_of(name).is_none_or(|hash| Some(hash) == own))
    }

    /// Returns the member that has started first among those that declare this name as this node does.
    pub(crate) async fn eldest_alike(&self, name: &Name) -> Option<NodeBoot> {
        let members = self.of_members().await?;
        let own = self.own.hash_of(name);
        let alike = members.iter().filter(|member| member.hash_of(name) == own).map(|member| &member.by);
        alike.min_by_key(|id| (id.boot, id.node.clone())).cloned()
    }

    /// Returns false if a member declares this name in another way than this node, or the eldest holds it back.
    pub(crate) async fn may_apply_soon(&self, name: &Name) -> bool {
        let Some(eldest) = self.eldest_alike(name).await else { return true };
        if !self.all_agree_on(name).await {
            return false;
        }
        if eldest == self.own.by {
            return !self.held_back.lock().contains(name);
        }
        let response: Option<Declared> =
            self.cluster.ask_json(&eldest.node, PeerQuery::Singletons, &[], RESPONSE_WITHIN).await;
        response.is_none_or(|response| !response.held_back.contains(name))
    }

    /// Returns whether a boot has this node's build, declarations and setting `release`. `None`: it doesn't answer.
    pub(crate) async fn has_same_release(&self, boot: &NodeBoot) -> Option<bool> {
        if *boot == self.own.by {
            return Some(true);
        }
        let other = self.of_boot(boot).await?;
        let declares_all = self.own.singletons.iter().all(|it| other.singletons.contains(it));
        Some(other.build == self.own.build && other.release == self.own.release && declares_all)
    }

    /// Returns whether it is certain that a member declares this name.
    pub(crate) async fn some_declares(&self, name: &Name) -> bool {
        let Some(members) = self.of_members().await else { return false };
        members.iter().any(|member| member.hash_of(name).is_some())
    }

    /// Returns whether it is certain that no member declares this name.
    pub(crate) async fn none_declares(&self, name: &Name) -> bool {
        let Some(members) = self.of_members().await else { return false };
        members.iter().all(|member| member.hash_of(name).is_none())
    }

    /// Returns the declarations of the members that serve. `None` if a member is silent, or this node is
    /// isolated.
    async fn of_members(&self) -> Option<Vec<Arc<Declared>>> {
        let snapshot = self.cluster.snapshot()?;
        if !self.cluster.runtime().lease_guard().is_open() {
            return None;
        }
        self.others.lock().retain(|boot, _| snapshot.names(boot));

        let mut all = vec![Arc::clone(&self.own)];
        for member in &snapshot.members {
            if member.status.may_serve() && *member.id() != self.own.by {
                all.push(self.of_boot(member.id()).await?);
            }
        }
        Some(all)
    }

    async fn of_boot(&self, boot: &NodeBoot) -> Option<Arc<Declared>> {
        if !self.others.lock().contains_key(boot) {
            let declared: Declared =
                self.cluster.ask_json(&boot.node, PeerQuery::Singletons, &[], RESPONSE_WITHIN).await?;
            self.others.lock().insert(declared.by.clone(), Arc::new(declared));
        }
        self.others.lock().get(boot).cloned()
    }
}

/// Rejects a name that the builder uses twice.
pub(crate) fn check_names(sets: &[DeclaredSet], singletons: &[Singleton]) -> Result<()> {
    for (at, DeclaredSet { name, .. }) in sets.iter().enumerate() {
        if sets[..at].iter().any(|it| it.name == *name) || singletons.iter().any(|it| it.name == *name) {
            return Err(Error::Registration(format!(
                "the name {name} is taken by another set of shards or a singleton; choose another one"
            )));
        }
    }
    Ok(())
}
