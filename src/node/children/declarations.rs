//! What this node's builder and the other members declare. The declarations of a boot never change, so a node requests them once.

pub(crate) mod checks;
mod hashes;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use tumen_actors::crashes::build_id;
use tumen_actors::task;
use tumen_core::names::children::commands::MemberFacts;
use tumen_core::names::children::declared::{DeclaredWork, Facts, Program, Programs, Reconciler, Step};
use tumen_core::names::children::shards;
use tumen_core::names::{Name, Reason};
use tumen_core::sorting::{CollectOrdered, SharedSort};
use tumen_core::wire::stable_hash;
use tumen_core::{NodeBoot, SortedMap, Version};

use crate::node::membership::cluster_client::ClusterClient;
use crate::node::membership::peer_query::PeerQuery;

/// Maximum wait of a ready node for the names of its singletons.
const NAMES_WITHIN: Duration = Duration::from_secs(5);
const CHECK_NAMES_EVERY: Duration = Duration::from_millis(5);

const RESPONSE_WITHIN: Duration = Duration::from_secs(1);

/// The part of a node that knows its own declarations, collects those of the others, and decides what follows from them.
pub(crate) struct Declarations {
    cluster: ClusterClient,
    own: Arc<Program>,
    statement: Vec<u8>,
    others: Mutex<SortedMap<NodeBoot, Arc<Program>>>,
    reconciler: Mutex<Reconciler>,
}

/// The sent form of a [`Program`].
#[derive(Serialize, Deserialize)]
struct Statement {
    by: NodeBoot,
    /// Always empty. 0.2.0 requires the field.
    singletons: Vec<(Name, u64)>,
    /// Tells the builds of the program apart.
    build: String,
    /// The setting `release`.
    release: Option<String>,
    work: Vec<DeclaredWork>,
}

/// The facts that the reviews of all names share.
pub(crate) struct Survey {
    pub(crate) programs: Programs,
    members: Vec<MemberFacts>,
}

impl Statement {
    fn into_program(self) -> Program {
        let release = stable_hash(format!("{} {:?}", self.build, self.release).as_bytes());
        let work = self.work.into_iter().map(|work| (work.name.clone(), work)).collect_map();
        Program { boot: self.by, release, work }
    }
}

impl Declarations {
    pub(crate) fn new(cluster: ClusterClient, release: Option<String>, work: Vec<DeclaredWork>) -> Self {
        let by = cluster.runtime().id().clone();
        let build = format!("{:016x}", build_id());
        let statement = Statement { by, singletons: Vec::new(), build, release, work };
        Self {
            cluster,
            statement: serde_json::to_vec(&statement).expect("text and numbers"),
            own: Arc::new(statement.into_program()),
            others: Mutex::default(),
            reconciler: Mutex::default(),
        }
    }

    pub(crate) fn answer(&self) -> &[u8] {
        &self.statement
    }

    pub(crate) fn own(&self) -> &Program {
        &self.own
    }

    /// Returns whether this node or any member that it has asked declares a singleton with this name.
    pub(crate) fn is_known_singleton(&self, name: &Name) -> bool {
        let declares = |program: &Arc<Program>| program.work.get(name).is_some_and(|work| !work.is_set());
        declares(&self.own) || self.others.lock().values().any(declares)
    }

    /// Returns the programs that this node knows, without a request.
    pub(crate) fn known(&self) -> Programs {
        let mut programs = Programs { known: vec![Arc::clone(&self.own)], ..Programs::default() };
        // Without a lease, this node's list of members may be outdated.
        let snapshot = self.cluster.snapshot().filter(|_| self.cluster.runtime().lease_guard().is_open());
        let Some(snapshot) = snapshot else { return Programs { awaits_member: true, ..programs } };

        let mut others = self.others.lock();
        others.retain(|boot, _| snapshot.names(boot));
        for member in snapshot.members.iter().filter(|member| member.status.may_serve()) {
            if let Some(program) = others.get(member.id()) {
                programs.known.push(Arc::clone(program));
            } else if *member.id() != self.own.boot {
                programs.awaits_member = true;
            }
        }
        programs.known.shared_sort_by_key(|program| (program.boot.boot, program.boot.node.clone()));
        programs
    }

    /// Requests the programs that this node is missing, and returns all that it knows then.
    pub(crate) async fn collect(&self) -> Programs {
        let members = self.cluster.snapshot().map(|snapshot| snapshot.members.clone()).unwrap_or_default();
        let stating = members.iter().filter(|it| it.status.may_serve());
        task::join_all(stating.map(|member| self.program_of(member.id()))).await;
        self.known()
    }

    /// Returns whether a boot has this node's build, declarations and setting `release`. `None`: it doesn't respond.
    pub(crate) async fn has_same_release(&self, boot: &NodeBoot) -> Option<bool> {
        let other = self.program_of(boot).await?;
        let is_alike = |own: &DeclaredWork| {
            other.work.get(&own.name).is_some_and(|work| hashes::entry_of(work) == hashes::entry_of(own))
        };
        Some(other.release == self.own.release && self.own.work.values().all(is_alike))
    }

    async fn program_of(&self, boot: &NodeBoot) -> Option<Arc<Program>> {
        if *boot == self.own.boot {
            return Some(Arc::clone(&self.own));
        }
        if !self.others.lock().contains_key(boot) {
            let statement: Statement =
                self.cluster.ask_json(&boot.node, PeerQuery::SINGLETONS, &[], RESPONSE_WITHIN).await?;
            self.others.lock().insert(statement.by.clone(), Arc::new(statement.into_program()));
        }
        self.others.lock().get(boot).cloned()
    }

    pub(crate) fn survey(&self) -> Survey {
        Survey { programs: self.known(), members: self.cluster.runtime().names().member_facts() }
    }

    /// Returns the next step for a name. See [`Facts::leads_in`].
    pub(crate) fn review(&self, name: &Name, survey: &Survey, leads_in: Option<Version>) -> Step {
        let runtime = self.cluster.runtime();
        // A name that was renamed by mistake must not start from nothing.
        let table = runtime.names().table();
        let is_new = || table.declaration(name).is_none() && shards::Record::read(table, name).is_none();
        if self.own.work.contains_key(name) && runtime.accepts_work() != Some(true) && is_new() {
            return Step::Follow;
        }

        let facts = Facts {
            now: runtime.lease_guard().now(),
            node: &self.own.boot,
            leads_in,
            records: table,
            programs: &survey.programs,
            members: &survey.members,
            is_restoring: runtime.lease_guard().restore_pause().blocks_timers(),
        };
        self.reconciler.lock().review(name, &facts)
    }

    /// Returns whether the primary of a name's directory is about to change it, as far as this node can tell.
    pub(crate) fn expects_change(&self, name: &Name) -> bool {
        let survey = self.survey();
        survey.programs.awaits_member || self.review(name, &survey, None).is_change()
    }

    pub(crate) fn handle_exit(&self, name: &Name, reason: &Reason) {
        let now = self.cluster.runtime().lease_guard().now();
        let programs = self.known();
        self.reconciler.lock().handle_exit(now, name, reason, &programs);
    }

    pub(crate) fn forget_names(&self, is_wanted: impl Fn(&Name) -> bool) {
        self.reconciler.lock().retain(|name| self.own.work.contains_key(name) || is_wanted(name));
    }

    /// Waits until messages to the builder's singletons find their names. A stalled directory must not keep the program from
    /// running. Returns false if the node has rejected the program's declarations.
    pub(crate) async fn wait_for_names(&self) -> bool {
        let deadline = Instant::now() + NAMES_WITHIN;
        while Instant::now() < deadline && self.cluster.runtime().accepts_work().is_none() {
            tokio::time::sleep(CHECK_NAMES_EVERY).await;
        }
        if self.cluster.runtime().accepts_work() == Some(false) {
            return false;
        }

        let names = self.cluster.runtime().names();
        let is_awaited = |name: &Name| {
            names.table().claim(name).is_none()
                && names.aliases().get(name).is_none()
                && self.expects_change(name)
        };

        for work in self.own.work.values().filter(|work| !work.is_set()) {
            while Instant::now() < deadline && is_awaited(&work.name) {
                tokio::time::sleep(CHECK_NAMES_EVERY).await;
            }
        }
        true
    }
}
