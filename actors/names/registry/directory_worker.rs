//! The worker of the partitions that hold names. Each worker is one directory, replicated like the state of any other
//! worker.
//!
//! ```text
//!  any node ─ Request ─▶ Host: judge, commit ─▶ log ─▶ every replica: apply up to the commit index ─▶ NameTable
//!  agent ──── Log ─────▶        commit
//! ```

mod shards;

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use futures_util::future::BoxFuture;
use tumen_core::SortedMap;
use tumen_core::backup::{DIRECTORY_KIND as KIND, DirectoryQuery};
use tumen_core::cluster::backup::restore::read_id;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::cluster::recovery::lost_majority::Lineage;
use tumen_core::ids::{Kind, NodeBoot, PartitionId};
use tumen_core::names::arbiter::kept::Part;
use tumen_core::names::children::declared::pause::Paused;
use tumen_core::names::children::declared::trial;
use tumen_core::names::children::ending::{self, Note, Register};
use tumen_core::names::children::instance_log::InstanceLog;
use tumen_core::names::children::specification::is_same_child;
use tumen_core::names::children::{declaration, jobs, saved, schedules};
use tumen_core::names::registry::conflict::Resolution;
use tumen_core::names::registry::directory::{Change, Refused, TransferCheck};
use tumen_core::names::registry::request::{DirectoryReply, EntryState, Request, TransferredClaim};
use tumen_core::names::registry::{era, fences};
use tumen_core::names::{Directory, FencingToken, Name, Reason, Specification};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::reject_reason::{CONSISTENT_SNAPSHOT_LOST, RejectReason, runtime_rejection};
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::supervision::Supervision;

use super::conflicts::Resolver;
use super::table::{NameTable, Step};
use crate::calls::state_machine::{ChangeBuffer, StateMachine};
use crate::calls::{MachineError, RunningWorker, WorkerFactory, WorkerInfo, WorkerKind};
use crate::clock::Clock;
use crate::cluster::LeaseGuard;
use crate::cluster::snapshots::Snapshots;
use crate::codec;

/// Minimum interval in milliseconds between two clock entries in the log. They are written together with other changes.
const CLOCK_EVERY_MS: u64 = 100;

/// Names of its message types.
const REQUEST: &str = "tumen.names.request";
const LOG: &str = "tumen.names.log";

/// Type of a request; see [`Request`].
pub(crate) fn request_message() -> MessageId {
    MessageId::of(REQUEST)
}

/// Type of the message by which the agent has changes logged.
pub(crate) fn log_message() -> MessageId {
    MessageId::of(LOG)
}

/// The kind of worker that runs in the partitions for names.
///
/// A client that writes metadata or saves a state relies on the cluster from then on, and the lease guard records that. Names and
/// children don't have this effect, because their nodes claim them again after joining another cluster.
pub(crate) fn worker_kind(
    table: &NameTable,
    snapshots: &Snapshots,
    lease_guard: &LeaseGuard,
    conflict_handling: Option<ConflictHandling>,
) -> WorkerKind {
    let context = DirectoryContext {
        table: table.clone(),
        snapshots: snapshots.clone(),
        lease_guard: lease_guard.clone(),
        conflict_handling,
    };
    let make = move || -> Box<dyn StateMachine> {
        let directory = Directory::default();
        let context = context.clone();
        Box::new(DirectoryWorker { id: None, directory, context, table_feed: None })
    };
    WorkerKind {
        name: Kind::new(KIND).expect("a short name"),
        messages: vec![(request_message(), REQUEST), (log_message(), LOG)],
        queries: Vec::new(),
        mode: None,
        can_merge: false,
        streams_casts: false,
        self_contained: Vec::new(),
        state_type: None,
        has_start: false,
        supervision: Supervision::new(),
        factory: WorkerFactory::Replicated(Arc::new(make)),
    }
}

/// Additional parts that a directory needs with `consistency = "available"`.
#[derive(Clone, Debug)]
pub(crate) struct ConflictHandling {
    /// Clock for the time since which a name has been held.
    pub(crate) clock: Clock,
    /// Decides which of two actors keeps a name.
    pub(crate) resolver: Resolver,
}

/// Parts of the node that a directory's worker uses.
#[derive(Clone)]
struct DirectoryContext {
    table: NameTable,
    snapshots: Snapshots,
    lease_guard: LeaseGuard,
    conflict_handling: Option<ConflictHandling>,
}

/// One directory, on any replica.
struct DirectoryWorker {
    /// `None` until a replica has the directory. A fork keeps it.
    id: Option<PartitionId>,
    directory: Directory,
    context: DirectoryContext,
    /// Set if this is the state of a replica up to the commit index, and not a fork.
    table_feed: Option<TableFeed>,
}

struct TableFeed {
    partition: PartitionId,
    position: LogPosition,
    /// Changes that lead to the next position. `None`: the table needs the whole directory.
    step: Option<Step>,
}

impl TableFeed {
    const fn full(partition: PartitionId) -> Self {
        Self { partition, position: LogPosition::ZERO, step: None }
    }
}

fn empty_step() -> Step {
    Step {
        position: LogPosition::ZERO,
        changes: Vec::new(),
        claims: Vec::new(),
        meta: Vec::new(),
        events: Vec::new(),
    }
}

impl StateMachine for DirectoryWorker {
    fn apply(&mut self, change: &[u8]) -> Result<(), MachineError> {
        let change: Change = codec::decode_body(change).map_err(MachineError::unreadable)?;
        let Some(step) = self.table_feed.as_mut().and_then(|feed| feed.step.as_mut()) else {
            self.directory.apply(&change);
            return Ok(());
        };

        let touched: Vec<Name> = match &change {
            Change::NodeRemoved { node } => self.directory.on_node(node).cloned().collect(),
            Change::MetaPut { .. } | Change::MetaRemoved { .. } | Change::Clock { .. } => Vec::new(),
            // The same entry adds the child again, and the messages that wait for it have to stay.
            Change::Released { name, reason: Reason::Moved, .. }
                if self.directory.get(name).is_some_and(|claim| claim.child().is_some()) =>
            {
                Vec::new()
            }
            Change::Transferred { transferred, .. } => vec![transferred.name.clone()],
            Change::Claimed { name, .. }
            | Change::Updated { name, .. }
            | Change::Released { name, .. }
            | Change::ChildAdded { name, .. }
            | Change::Assigned { name, .. }
            | Change::Started { name, .. }
            | Change::Stopping { name, .. }
            | Change::Unassigned { name, .. } => vec![name.clone()],
        };

        let events = self.directory.apply(&change);
        if step.changes.is_empty() {
            // Most steps have one change, and a `Vec` would otherwise allocate capacity for four.
            step.changes = Vec::with_capacity(1);
            step.claims = Vec::with_capacity(touched.len());
            step.events = events;
        } else {
            step.events.extend(events);
        }

        if let Change::MetaPut { key, .. } | Change::MetaRemoved { key, .. } = &change {
            step.meta.push((key.clone(), self.directory.meta(key).cloned()));
        }
        step.changes.push(change);
        for name in touched {
            let claim = self.directory.get(&name).cloned();
            step.claims.push((name, claim));
        }
        Ok(())
    }

    fn attach_to_replica(&mut self, partition: PartitionId) {
        self.id = Some(partition);
        self.table_feed = Some(TableFeed { step: Some(empty_step()), ..TableFeed::full(partition) });
    }

    fn handle_committed(&mut self, position: LogPosition) {
        let Some(feed) = &mut self.table_feed else { return };
        let partition = feed.partition;
        let previous = std::mem::replace(&mut feed.position, position);
        let applied = match feed.step.replace(empty_step()) {
            Some(step) => {
                let step = Step { position, ..step };
                self.context.table.apply_step(partition, previous, self.directory.last_number(), step)
            }
            None => false,
        };
        if !applied {
            self.context.table.replace_directory(partition, position, &self.directory);
        }
    }

    fn fork(&self) -> Result<Box<dyn StateMachine>, MachineError> {
        let directory = self.directory.clone();
        let context = self.context.clone();
        Ok(Box::new(Self { id: self.id, directory, context, table_feed: None }))
    }

    fn snapshot(&self) -> Result<Bytes, MachineError> {
        codec::encode_state(&self.directory).map_err(MachineError::unwritable)
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), MachineError> {
        self.directory = codec::read_state(snapshot).map_err(MachineError::unreadable)?;
        if let Some(feed) = &mut self.table_feed {
            *feed = TableFeed::full(feed.partition);
        }
        Ok(())
    }

    fn query(&self, message: MessageId, body: Bytes) -> Reply {
        if message == read_id(KIND)
            && let Ok(query) = codec::decode::<DirectoryQuery>(&body, body.len())
        {
            // A backup would treat the children that are still only in the arbiter's copy as missing.
            if self.id.is_some_and(|id| self.context.table.state_awaits_copy(id, &self.directory)) {
                return Err(RejectReason::ConsistentSnapshotLost.error(CONSISTENT_SNAPSHOT_LOST));
            }
            return Ok(codec::encode(&query.answer(&self.directory)));
        }
        Err(RejectReason::UnknownMessage(message)
            .error(format!("a directory replica does not handle messages of type {message}")))
    }

    fn into_worker(self: Box<Self>, info: WorkerInfo, change_buffer: ChangeBuffer) -> Box<dyn RunningWorker> {
        Box::new(Primary {
            directory: self.directory,
            context: self.context,
            change_buffer,
            id: info.partition(),
            is_open: false,
            next_specs: SortedMap::new(),
        })
    }
}

/// One directory on its primary.
struct Primary {
    directory: Directory,
    context: DirectoryContext,
    change_buffer: ChangeBuffer,
    id: PartitionId,
    /// True once this primary has raised the fencing tokens.
    is_open: bool,
    next_specs: SortedMap<Name, NextSpec>,
}

/// The specification that a child gets once its instance with this number has exited.
struct NextSpec {
    number: FencingToken,
    spec: Arc<Specification>,
    from: NodeBoot,
}

impl Primary {
    fn handle_message(&mut self, message: MessageId, body: &[u8]) -> Reply {
        let unreadable = |err: codec::DecodeError| {
            CallError::Rejected(format!("the request to a directory is malformed: {err}").into())
        };

        if message == log_message() {
            self.open()?;
            let changes: Vec<Change> = codec::decode_body(body).map_err(unreadable)?;
            let changes: Vec<Change> =
                changes.into_iter().map(|it| self.directory.respect_termination(it)).collect();
            self.commit_all(&changes, true)?;
            return Ok(Bytes::new());
        }

        let request: Request = codec::decode_body(body).map_err(unreadable)?;
        if let Request::Restore(part) = &request {
            self.restore(part)?;
            return Ok(encode_body(&DirectoryReply::Ok(EntryState { number: None })));
        }

        if let Request::Discard(surplus) = &request {
            if self.is_restoring_for(surplus.lineage) {
                surplus.changes(&self.directory).iter().try_for_each(|change| self.commit(change))?;
            }
            return Ok(encode_body(&DirectoryReply::Ok(EntryState { number: None })));
        }

        self.open()?;
        if let Request::Shards { set, order, from } = &request {
            return Ok(encode_body(&self.handle_order(set, order, from)?));
        }

        if let Request::Job { name, order } = &request {
            return Ok(encode_body(&self.handle_job_order(name, order)?));
        }

        // The child's memory is from before the restore, which its save would undo.
        if matches!(request, Request::Save { .. }) && self.context.lease_guard.restore_pause().blocks_calls()
        {
            return Err(runtime_rejection("a restore is unfinished; the state was not saved"));
        }

        self.prepare(&request)?;
        let outcome: DirectoryReply = match self.validate(&request) {
            Ok(mut changes) => {
                if matches!(request, Request::PutMeta { .. } | Request::Save { .. })
                    && !self.context.lease_guard.mark_relied_on()
                {
                    return Err(CallError::NotReady);
                }
                changes.extend(jobs::changes_for(&self.directory, &request));
                self.commit_all(&changes, false)?;
                let number = self.number(&request);
                self.assign_if_added(request.name(), &changes)?;
                Ok(EntryState { number })
            }
            Err((changes, rejected)) => {
                self.context.table.counters().count_rejected();
                self.commit_all(&changes, false)?;
                Err(rejected)
            }
        };
        Ok(encode_body(&outcome))
    }

    fn open(&mut self) -> Result<(), CallError> {
        if self.is_open {
            return Ok(());
        }
        if self.context.table.state_awaits_copy(self.id, &self.directory) {
            return Err(CallError::NotReady);
        }

        let snapshot = self.context.snapshots.newest().ok_or(CallError::NotReady)?;
        self.raise_tokens(&snapshot)?;
        self.is_open = true;
        Ok(())
    }

    fn raise_tokens(&mut self, snapshot: &Snapshot) -> Result<(), CallError> {
        fences::opening(&self.directory, self.id, snapshot).map_or(Ok(()), |change| self.commit(&change))
    }

    /// A step of a restore that arrives late must not change a directory that is already serving.
    fn is_restoring_for(&self, lineage: Lineage) -> bool {
        self.context.table.state_awaits_copy(self.id, &self.directory)
            && self.context.snapshots.newest().is_some_and(|it| Lineage::from(&*it) == lineage)
    }

    /// Logs a part of the arbiter's copy.
    fn restore(&mut self, part: &Part) -> Result<(), CallError> {
        let snapshot = self.context.snapshots.newest().ok_or(CallError::NotReady)?;
        if !self.is_restoring_for(part.lineage) || !part.is_next(&self.directory) {
            return Ok(());
        }

        self.raise_tokens(&snapshot)?;
        part.changes(&self.directory).iter().try_for_each(|change| self.commit(change))?;
        self.context.table.handle_part_logged(self.id, self.directory.last_number());
        Ok(())
    }

    /// Takes the step that some requests need before their own changes.
    fn prepare(&mut self, request: &Request) -> Result<(), CallError> {
        match request {
            Request::Inherit(heir) => fences::raise(&self.directory, self.id, heir.last_token)
                .map_or(Ok(()), |change| self.commit(&change)),
            Request::Terminate { name } => self.check_not_shard(name),
            Request::Respecify { name, spec, from } => {
                self.next_specs.remove(name);
                if let Some(claim) = self.directory.get(name)
                    && claim.child().is_some_and(|child| !is_same_child(&child.spec, spec))
                {
                    let next = NextSpec { number: claim.number, spec: Arc::clone(spec), from: from.clone() };
                    self.next_specs.insert(name.clone(), next);
                }
                self.apply_next_spec(name)
            }
            _ => Ok(()),
        }
    }

    /// Replaces a child's specification once the child is waiting for a node. The child keeps its records, including
    /// its tree record.
    fn apply_next_spec(&mut self, name: &Name) -> Result<(), CallError> {
        let Some(next) = self.next_specs.get(name) else { return Ok(()) };
        if self.directory.get(name).is_some_and(|claim| claim.number == next.number) {
            let Some(changes) = self.directory.replacement(name, &next.spec, &next.from) else {
                return Ok(());
            };
            changes.iter().try_for_each(|change| self.commit(change))?;
        }
        self.next_specs.remove(name);
        Ok(())
    }

    /// Returns the changes for a request. A rejected request can have changes too.
    fn validate(&self, request: &Request) -> Result<Vec<Change>, (Vec<Change>, Refused)> {
        if let Some(result) = tumen_core::names::children::shards::validate_request(&self.directory, request)
        {
            return result.map_err(|rejected| (Vec::new(), rejected));
        }
        if let Some(changes) = ending::validate_request(&self.directory, request) {
            return Ok(changes);
        }
        match request {
            Request::TransferClaim(transferred) => self.validate_transfer(transferred),
            Request::InTree { record, request } => {
                let mut changes = self.validate(request)?;
                // An owner never withdraws a declaration that a builder has made.
                changes.retain(|change| !matches!(change, Change::MetaRemoved { .. }));
                self.directory.validate_in_tree(record, changes).map_err(|rejected| (Vec::new(), rejected))
            }
            other => self.validate_change(other).map_err(|rejected| (Vec::new(), rejected)),
        }
    }

    fn validate_transfer(
        &self,
        transferred: &TransferredClaim,
    ) -> Result<Vec<Change>, (Vec<Change>, Refused)> {
        let is_member = |node: &_| self.context.table.is_member(node);
        match self
            .directory
            .validate_transfer(transferred, is_member)
            .map_err(|rejected| (Vec::new(), rejected))?
        {
            TransferCheck::Accepted(changes) => Ok(changes),
            TransferCheck::Contested(conflict) => {
                let conflict_handling = self.context.conflict_handling.as_ref();
                let winner = conflict_handling
                    .map_or(Some(Resolution::Here), |handling| handling.resolver.decide(&conflict));
                tracing::debug!(
                    name = %conflict.name, ?winner,
                    "both sides of the cluster have a holder of this name, conflict resolved"
                );
                self.directory.resolve_transfer(transferred, winner)
            }
        }
    }

    fn validate_change(&self, request: &Request) -> Result<Vec<Change>, Refused> {
        let directory = &self.directory;
        let is_member = |node: &_| self.context.table.is_member(node);
        Ok(match request {
            Request::Claim { name, holder, value } => {
                directory.validate_claim(name, holder, value, is_member)?
            }
            Request::Release { name, holder, reason } => {
                directory.validate_release(name, holder, reason).into_iter().collect()
            }
            Request::Update { name, holder, value } => vec![directory.validate_update(name, holder, value)?],
            Request::Start { name, .. } | Request::KeepRunning { name, .. }
                if declaration::is_renamed(directory, name) || Paused::read(directory, name).is_some() =>
            {
                let number = directory.last_number();
                return Err(Refused::AlreadyRegistered { name: name.clone(), holder: None, number });
            }
            Request::Start { name, spec, value } => match directory.validate_start(name, spec, value)? {
                Some(added) => vec![added],
                None => declaration::withdrawal(directory, name),
            },
            Request::KeepRunning { name, spec, value, from } => {
                directory.validate_keep_running(name, spec, value, from)?
            }
            Request::Terminate { name } => return Err(Refused::NotFound(name.clone())),
            Request::Move { name } => directory.validate_move(name).into_iter().collect(),
            Request::PutSchedules { name, claim_number: number, value } => {
                schedules::validate_put(directory, name, *number, value)?.into_iter().collect()
            }
            Request::Save { saved, holder } => saved::validate_save(directory, saved, holder)?,
            Request::Respecify { name, .. } if !self.next_specs.contains_key(name) => Vec::new(),
            Request::Respecify { name, .. } => directory.validate_move(name).into_iter().collect(),
            Request::Declare { name } => declaration::validate_declare(directory, name),
            Request::Retire { name, to, is_inherited } => {
                declaration::validate_retire(directory, name, to, *is_inherited)
            }
            Request::Inherit(heir) => declaration::validate_inherit(directory, heir)?,
            Request::Reopen { key, era, vacated } => era::validate_reopen(directory, key, *era, vacated),
            Request::Tree(order) => directory.validate_order(order)?,
            Request::TransferClaim(_)
            | Request::InTree { .. }
            | Request::Restore(_)
            | Request::Discard(_)
            | Request::Shards { .. }
            | Request::Job { .. } => Vec::new(),
            Request::TransferMeta { key, .. } if directory.meta(key).is_some() => Vec::new(),
            Request::TransferMeta { key, value } if saved::is_key(key) => {
                saved::validate_transfer(directory, key, value)?
            }
            Request::PutMeta { key, value } if saved::is_key(key) => {
                saved::validate_restore(directory, key, value)?
            }
            Request::PutMeta { key, value } if trial::is_key(key) => {
                vec![Change::MetaPut { key: key.clone(), value: value.clone() }]
            }
            Request::RemoveMeta { key } if saved::is_key(key) => saved::validate_removal(directory, key)?,
            Request::PutMeta { key, value } | Request::TransferMeta { key, value } => {
                directory.validate_put_meta(key, value)?.into_iter().collect()
            }
            Request::RemoveMeta { key } => vec![directory.validate_remove_meta(key)?],
        })
    }

    /// Places a new child in the request's own log entry, which saves its start one fsync.
    fn assign_if_added(&mut self, name: &Name, changes: &[Change]) -> Result<(), CallError> {
        if changes.iter().any(|change| matches!(change, Change::ChildAdded { .. }))
            && let Some(chooser) = self.context.table.chooser(self.id)
            && let Some(assigned) = chooser.assign_added(&mut self.directory, name)
        {
            return self.commit_all(&[assigned], true);
        }
        Ok(())
    }

    /// Present claim number of the request's name or key.
    fn number(&self, request: &Request) -> Option<FencingToken> {
        match request {
            Request::PutMeta { key, .. }
            | Request::TransferMeta { key, .. }
            | Request::RemoveMeta { key } => self.directory.meta(key).map(|meta| meta.number),
            _ => self.directory.get(request.name()).map(|claim| claim.number),
        }
    }

    /// `is_own`: the changes come from the agent.
    fn commit_all(&mut self, changes: &[Change], is_own: bool) -> Result<(), CallError> {
        if let Some(conflict_handling) = &self.context.conflict_handling
            && !changes.is_empty()
        {
            let at = conflict_handling.clock.unix();
            if at.0 >= self.directory.clock().0 + CLOCK_EVERY_MS {
                self.commit(&Change::Clock { at })?;
            }
        }
        let mut instances = InstanceLog::default();
        for change in changes {
            instances.observe(&self.directory, change);
            let of_state = ending::changes_for(&self.directory, change);
            let of_tree = self.directory.tree_change_for(change, is_own);
            let of_trial = trial::change_for(&self.directory, change);
            for change in of_state.iter().chain(&of_tree).chain(&of_trial).chain([change]) {
                if self.may_log(change) {
                    let dated = Note::dated(change, || self.context.lease_guard.clock().unix());
                    self.commit(dated.as_ref().unwrap_or(change))?;
                }
            }
            if let Change::Unassigned { name, .. } | Change::Released { name, .. } = change {
                self.apply_next_spec(name)?;
            }
        }

        let results = instances.into_changes(&self.directory, || self.context.lease_guard.clock().unix().0);
        results.iter().try_for_each(|change| self.commit(change))
    }

    fn commit(&mut self, change: &Change) -> Result<(), CallError> {
        let directory = &mut self.directory;
        self.change_buffer
            .commit(encode_body(change), || drop(directory.apply(change)))
            .map_err(|err| CallError::Rejected(err.to_string().into()))
    }

    /// Returns whether a change may be logged now. The note about an owner's termination may not, while it could reach
    /// the wrong children: those that a restore brings back.
    fn may_log(&self, change: &Change) -> bool {
        if !matches!(change, Change::MetaPut { key, .. } if Register::of(key) == Some(Register::Ended)) {
            return true;
        }
        !self.context.lease_guard.restore_pause().blocks_timers()
    }
}

impl RunningWorker for Primary {
    fn handle<'a>(&'a mut self, message: MessageId, body: Bytes) -> BoxFuture<'a, Reply> {
        Box::pin(std::future::ready(self.handle_message(message, &body)))
    }

    fn change_buffer(&mut self) -> Option<&mut ChangeBuffer> {
        Some(&mut self.change_buffer)
    }
}

/// Encodes a value as the body of a message.
pub(crate) fn encode_body<T: serde::Serialize>(value: &T) -> Bytes {
    let mut body = BytesMut::with_capacity(64);
    codec::encode_body_into(value, &mut body).expect("plain data, and not too long");
    body.freeze()
}
