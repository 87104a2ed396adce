//! Runs the [reconciler](tumen_core::names::children::declared) for the directories that this node leads, and carries out its
//! steps.
//!
//! ```text
//!  a tick, a snapshot or a program ─▶ review all names ─▶ at most one step for each name ─ done ─▶ review that name
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use tokio::sync::{Notify, broadcast};
use tokio::time::{Instant, sleep};
use tumen_actors::names::NameFailure;
use tumen_actors::supervision::Reported;
use tumen_actors::{maintenance_timer, task};
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::names::children::declaration::Heir;
use tumen_core::names::children::declared::pause::{self, Paused};
use tumen_core::names::children::declared::trial::{self, Trial};
use tumen_core::names::children::declared::{Problem, Programs, Rename, Step, other_names};
use tumen_core::names::children::{schedules, shards};
use tumen_core::names::registry::directory::DirectoryEvent;
use tumen_core::names::registry::era::{self, Era};
use tumen_core::names::registry::request::Request;
use tumen_core::names::{Name, directories, directory_of};
use tumen_core::supervision::ActorName;
use tumen_core::{PartitionId, SortedMap};

use super::declarations::{Declarations, Survey};
use super::shards::sets::FOLLOW_EVERY;
use crate::audit;
use crate::error::Error;
use crate::node::handle::Node;

const REVIEW_EVERY: Duration = Duration::from_millis(500);
/// The same while a directory that this node leads is opening, or a member has not stated its program.
const REVIEW_SOON: Duration = Duration::from_millis(25);
/// Number of such early reviews after each snapshot. A directory may stay closed for long.
const EARLY_REVIEWS: u32 = 80;
/// Delay after a step that has failed.
const RETRY_AFTER: Duration = Duration::from_millis(250);
/// Time in which the nodes bring back what they know of a directory that has lost entries, with the arguments that were in force.
const RETURNS_WITHIN: Duration = Duration::from_secs(1);

/// The reviews on one node.
struct Reviews<'a> {
    node: &'a Node,
    declarations: &'a Declarations,
    /// Each step returns its name.
    steps: FuturesUnordered<BoxFuture<'a, Name>>,
    /// The names that have a step in progress.
    busy: BTreeSet<Name>,
    reported: SortedMap<Name, (Problem, Reported)>,
    /// The era of each directory, and the time from which the directory may be reviewed in it.
    eras: SortedMap<PartitionId, (Era, Instant)>,
    /// Subscribed only while a member declares anything, because each exit of any child wakes this task.
    exits: Option<broadcast::Receiver<Arc<DirectoryEvent>>>,
}

/// Runs for as long as the node.
pub(crate) async fn follow(node: Node) {
    let declarations = node.declarations();
    let reviews = Reviews {
        node: &node,
        declarations,
        steps: FuturesUnordered::new(),
        busy: BTreeSet::new(),
        reported: SortedMap::new(),
        eras: SortedMap::new(),
        exits: None,
    };
    let is_due = Notify::new();
    tokio::select! {
        biased;
        () = reviews.run(&is_due) => {}
        () = collect_programs(&node, &is_due) => {}
    }
}

/// Requests the programs of new members, and paces the reviews.
async fn collect_programs(node: &Node, is_due: &Notify) {
    let declarations = node.declarations();
    let mut snapshots = node.runtime().snapshots().subscribe();
    let mut early_reviews = EARLY_REVIEWS;
    loop {
        let snapshot = snapshots.borrow_and_update().clone();
        let led: Vec<PartitionId> = snapshot.iter().flat_map(|it| led_by(node, it)).collect();
        let needs_programs = !led.is_empty() || !declarations.own().work.is_empty();
        is_due.notify_one();

        let mut is_waiting = snapshot.is_some_and(|it| !led.iter().all(|id| is_open(node, &it, *id)));
        if needs_programs && declarations.known().awaits_member {
            is_waiting |= declarations.collect().await.awaits_member;
            is_due.notify_one();
        }

        let delay = if is_waiting && early_reviews > 0 { REVIEW_SOON } else { REVIEW_EVERY };
        early_reviews = early_reviews.saturating_sub(1);
        tokio::select! {
            biased;
            Ok(()) = snapshots.changed() => early_reviews = EARLY_REVIEWS,
            () = maintenance_timer::pause(delay) => {}
        }
    }
}

impl Reviews<'_> {
    async fn run(mut self, is_due: &Notify) {
        while !self.node.runtime().is_ending() {
            // A singleton whose exit is missed is started again, which is right for most exits.
            let exit = async { Some(self.exits.as_mut()?.recv().await) };
            tokio::select! {
                biased;
                Some(event) = exit => event.iter().for_each(|event| self.handle_exit(event)),
                Some(name) = self.steps.next() => {
                    self.busy.remove(&name);
                    self.review_one(&name);
                }
                () = is_due.notified() => self.review_all(),
            }
        }
    }

    fn handle_exit(&mut self, event: &DirectoryEvent) {
        if let DirectoryEvent::Unregistered { name, reason, will_restart: false, .. } = event
            && self.declarations.is_known_singleton(name)
        {
            self.declarations.handle_exit(name, reason);
            self.review_one(name);
        }
    }

    fn review_all(&mut self) {
        let Some(snapshot) = self.node.snapshot() else { return self.reported.clear() };
        // A node that leads no directory has to check its program too.
        self.node.runtime().accepts_work();
        let survey = self.declarations.survey();
        let declares_any = survey.programs.known.iter().any(|program| !program.work.is_empty());
        if declares_any != self.exits.is_some() {
            self.exits = declares_any.then(|| self.node.names().table().child_ends());
        }
        self.follow_eras(&snapshot);
        set_aliases(self.node);
        set_job_hosts(self.node, &survey.programs);

        let led: Vec<PartitionId> = led_by(self.node, &snapshot).collect();
        let names = names_in(self.node, &led, &survey.programs);
        self.reported.retain(|name, _| names.contains(name));
        self.declarations
            .forget_names(|name| names.contains(name) || survey.programs.declarers(name).next().is_some());
        for name in &names {
            self.review(name, &snapshot, &survey);
        }
    }

    fn review_one(&mut self, name: &Name) {
        if let Some(snapshot) = self.node.snapshot() {
            self.review(name, &snapshot, &self.declarations.survey());
        }
    }

    fn review(&mut self, name: &Name, snapshot: &Snapshot, survey: &Survey) {
        let node = self.node;
        let directory = directory_of(name);
        let has_settled = self
            .eras
            .get(&directory)
            .is_some_and(|(era, from)| *era == Era::of(snapshot, directory) && Instant::now() >= *from);
        if self.busy.contains(name) || !has_settled || !is_open(node, snapshot, directory) {
            return;
        }

        let step = self.declarations.review(name, survey, Some(snapshot.version));
        if let Step::Report(problem) = step {
            return self.report(name, problem);
        }
        if step == Step::Rest {
            self.reported.remove(name);
            return;
        }

        let name = name.clone();
        self.busy.insert(name.clone());
        self.steps.push(Box::pin(async move {
            match take_step(node, &name, step).await {
                Ok(()) => sleep(FOLLOW_EVERY).await,
                Err(error) => {
                    tracing::debug!(%name, %error, "declaration not applied, retrying");
                    maintenance_timer::sleep(RETRY_AFTER).await;
                }
            }
            name
        }));
    }

    fn follow_eras(&mut self, snapshot: &Snapshot) {
        for directory in directories() {
            let era = Era::of(snapshot, directory);
            let (known, from) = self.eras.entry(directory).or_insert((era, Instant::now()));
            if std::mem::replace(known, era) != era {
                *from = Instant::now() + RETURNS_WITHIN;
            }
        }
    }

    fn report(&mut self, name: &Name, problem: Problem) {
        if self.reported.get(name).is_some_and(|(known, _)| *known == problem) {
            return;
        }

        let actor_tracker = self.node.runtime().lease_guard().actor_tracker();
        let actor = ActorName::singleton(&problem.kind, name);
        let mut reported = actor_tracker.report(actor, problem.trouble, problem.detail.clone());
        if let Some(request) = problem.on_restart.clone() {
            let names = self.node.names().clone();
            let within = self.node.config().call_deadline;
            reported = reported.on_restart(move || {
                let names = names.clone();
                let request = request.clone();
                // If the request fails, the problem stays in health.
                task::spawn(async move { drop(names.send(request, within).await) });
            });
        }
        self.reported.insert(name.clone(), (problem, reported));
    }
}

fn led_by<'a>(node: &'a Node, snapshot: &'a Snapshot) -> impl Iterator<Item = PartitionId> + 'a {
    directories().filter(|id| snapshot.primary_of(*id).is_some_and(|(primary, _)| primary == node.id()))
}

/// Returns whether this node leads a directory, and its table has everything that exists there.
fn is_open(node: &Node, snapshot: &Snapshot, directory: PartitionId) -> bool {
    let table = node.names().table();
    let Some((primary, epoch)) = snapshot.primary_of(directory) else { return false };
    let has_reopened = || {
        node.config().consistency.is_available()
            || Era::read(table.meta(&era::key_of(directory)).as_ref()) >= Era::of(snapshot, directory)
    };
    primary == node.id()
        && node.runtime().lease_guard().is_open()
        && table.position(directory).epoch >= epoch
        && !table.awaits_copy()
        && has_reopened()
}

/// Returns the names in these directories that a member declares, or that have a record of a declaration.
fn names_in(node: &Node, led: &[PartitionId], programs: &Programs) -> BTreeSet<Name> {
    let table = node.names().table();
    let mut names = BTreeSet::new();
    for program in &programs.known {
        names.extend(program.work.keys().filter(|name| led.contains(&directory_of(name))).cloned());
    }

    for &directory in led {
        let singletons = table.declarations(directory).into_iter().filter(|it| it.renamed_to.is_none());
        names.extend(singletons.map(|it| it.name));
        for (key, meta) in table.meta_under(directory, shards::KEY_PREFIX) {
            names.extend(shards::Record::decode(&key, &meta.value).map(|it| it.name));
        }
        for (_, meta) in table.meta_under(directory, pause::KEY_PREFIX) {
            names.extend(Paused::decode(&meta.value).map(|it| it.name));
        }
        for (_, meta) in table.meta_under(directory, trial::KEY_PREFIX) {
            names.extend(Trial::decode(&meta.value).map(|it| it.name));
        }
    }
    names
}

/// Redirects this node's messages for its singletons that still run under another name.
fn set_aliases(node: &Node) {
    let table = node.names().table();
    let aliases = node.names().aliases();
    let own = node.declarations().own();
    for work in own.work.values().filter(|work| !work.is_set()) {
        if table.claim(&work.name).is_some() {
            aliases.set(&work.name, None);
        } else if let Some(running) =
            other_names(table, own, work).iter().find(|it| table.claim(it).is_some())
        {
            aliases.set(&work.name, Some(running));
        }
    }
}

/// Tells the mover which members declare each job in the form that runs.
fn set_job_hosts(node: &Node, programs: &Programs) {
    let mut hosts = SortedMap::new();
    for program in &programs.known {
        for work in program.work.values().filter(|work| work.job.is_some()) {
            let of_kind: &mut Vec<_> = hosts.entry(work.spec.kind.clone()).or_default();
            if work.is_set() == node.shard_client().sets.get(&work.name).is_some() {
                of_kind.push(program.boot.clone());
            }
        }
    }
    node.names().mover().set_job_hosts(hosts);
}

async fn take_step(node: &Node, name: &Name, step: Step) -> Result<(), NameFailure> {
    match step {
        Step::Send(requests) => {
            for request in requests {
                send(node, request).await?;
            }
            Ok(())
        }
        Step::Rename(steps) => rename(node, name, steps).await,
        Step::Rest | Step::Follow | Step::Report(_) => Ok(()),
    }
}

async fn send(node: &Node, request: Request) -> Result<(), NameFailure> {
    let name = request.name().clone();
    let within = node.config().call_deadline;
    match &request {
        Request::Start { .. } => {
            let requested = node.names().send(request, within).await;
            let action = format!("start singleton {name}");
            audit::record_program_call(node.name(), &action, &requested.clone().map_err(Error::from));
            return requested;
        }
        // The directory keeps this request only in memory, so it has to be resent until the instance has stopped.
        Request::Respecify { spec, .. } => {
            tracing::info!(%name, "singleton restarts with another declaration");
            return node.names().respecify(&name, spec, node.config().start_deadline).await;
        }
        Request::Shards { order: shards::SetCommand::Declare { is_agreed: true, count, .. }, .. } => {
            tracing::info!(%name, count, "set restarts with another declaration");
        }
        _ => {}
    }
    node.names().send(request, within).await
}

/// Stops a singleton under its other names, and starts it under its present name with their state.
async fn rename(node: &Node, name: &Name, steps: Rename) -> Result<(), NameFailure> {
    let table = node.names().table();
    for other in &steps.from {
        node.names().catch_up(directory_of(other), node.config().call_deadline).await?;
    }
    // A directory that has just responded may know a further name, or saved state below one.
    let declarations = node.declarations();
    if !matches!(declarations.review(name, &declarations.survey(), None), Step::Rename(now) if now == steps) {
        return Ok(());
    }

    let Rename { from, spec, version } = steps;
    for other in &from {
        retire(node, other, name).await?;
    }
    let heir = Heir {
        name: name.clone(),
        spec,
        from: node.id().clone(),
        version,
        last_token: from.iter().map(|it| table.last_token(directory_of(it))).max().unwrap_or_default(),
        schedules: from.iter().find_map(|it| table.meta(&schedules::key_of(it))).map(|meta| meta.value),
        state: from.iter().find_map(|it| table.saved_state(it)),
    };
    // Once the singleton exists, its next review deletes what its other names have left.
    send(node, Request::Inherit(Box::new(heir))).await
}

/// Stops the singleton under another name, and waits for that.
async fn retire(node: &Node, other: &Name, to: &Name) -> Result<(), NameFailure> {
    let table = node.names().table();
    if table.claim(other).is_some() {
        tracing::info!(from = %other, %to, "singleton is renamed");
    }
    send(node, Request::Retire { name: other.clone(), to: to.clone(), is_inherited: false }).await?;

    while table.claim(other).is_some() && !table.later_names(other).is_empty() {
        sleep(FOLLOW_EVERY).await;
    }
    Ok(())
}
