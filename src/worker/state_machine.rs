//! Conversion of a replicated worker into the untyped state machine that the runtime hosts on each replica.

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tumen_actors::calls::delivery::Delivery;
use tumen_actors::calls::state_machine::{
    ChangeBuffer, Completeness, StateFormat, StateMachine, StoredState as StoredBytes,
};
use tumen_actors::calls::worker::GuardedMachine;
use tumen_actors::calls::{MachineError, MergeError, RunningWorker, WorkerFactory, WorkerInfo, WorkerKind};
use tumen_actors::supervision::{Failure, StopSignal};
use tumen_actors::table::Seen;
use tumen_actors::tasks::Tasks;
use tumen_core::cluster::deploys::stored_names::Usage;
use tumen_core::encoding::{Encoding, StateHash, decode_positional, decode_reporting_skipped};
use tumen_core::partitions::entry::Change;
use tumen_core::partitions::reject_reason::RejectReason;
use tumen_core::partitions::request::{MessageId, Reply};
use tumen_core::table::{Part, Payload};

use super::any_state::AnyState;
use super::context::Context;
use super::handlers::{
    PreparedKind, RespondToQuery, TypedWorker, WorkerHandlers, WorkerKindResult, failure_of_start, owner_of,
    prepare_kind,
};
use super::kv::values::Values;
use super::merge::MergeFunction;
use super::outside_changes::OutsideChanges;
use super::replicated::Replicated;
use super::unknown::UnknownData;
use crate::error::Error;
use crate::message::decode;
use crate::message::pieces::is_piece;
use crate::message::table::{MessageEntry, SortedMessages, find_message};
use crate::node::deploys::program_types::TypeForm;
use crate::node::{Application, NodeCell};
use crate::schema::names::TypeProbe;
use crate::stored_state::replay_memory::ReplayMemory;
use crate::stored_state::{Reading, StoredState, with_encoding};

/// Converts a kind of replicated worker into an untyped value.
pub(crate) fn replicated_kind<W: Replicated>(
    application: &mut Application,
    handlers: impl FnOnce(WorkerHandlers<W>) -> WorkerHandlers<W>,
) -> WorkerKindResult {
    let (PreparedKind { kind, messages, queries, table }, merge) =
        prepare_kind(application, |own| handlers(own).backs_up_whole_states())?;
    let owner = owner_of(W::KIND);
    application.types.add(&owner, "", Usage::State(W::STATE_VERSION), TypeForm::Stored(TypeProbe::of::<W>()));
    application.types.add(&owner, "Change", Usage::Changes, TypeForm::Stored(TypeProbe::of::<W::Change>()));

    let node = application.node();
    let replay_memory = application.replay_memory.get_or_insert_default().clone();
    let create = move || -> Box<dyn StateMachine> {
        Box::new(TypedStateMachine {
            worker: W::default(),
            unknown: UnknownData::none(),
            replay_memory: replay_memory.clone(),
            table: Arc::clone(&table),
            merge,
            node: node.clone(),
        })
    };

    let begin = WorkerFactory::Replicated(Arc::new(move || GuardedMachine::around(create())));
    Ok(WorkerKind {
        name: kind,
        messages,
        queries,
        mode: W::MODE,
        can_merge: merge.is_some(),
        streams_casts: false,
        self_contained: Vec::new(),
        state_type: (!W::IS_BUILT_IN).then(std::any::type_name::<W>),
        has_start: W::HAS_START,
        supervision: W::SUPERVISION,
        factory: begin,
    })
}

/// The worker on any replica.
struct TypedStateMachine<W> {
    worker: W,
    unknown: UnknownData,
    replay_memory: ReplayMemory,
    table: SortedMessages,
    merge: Option<MergeFunction<W>>,
    node: NodeCell,
}

impl<W: Replicated> TypedStateMachine<W> {
    fn replace_worker(&mut self, mut worker: W) {
        match (self.worker.table_values(), worker.table_values()) {
            (Some(values), Some(read)) => values.replace_by(read),
            _ => self.worker = worker,
        }
    }

    #[cold]
    fn apply_pieces(&mut self, changes: &[Change]) -> Result<Completeness, MachineError> {
        // An entry is applied completely or not at all.
        let mut pieces = self.unknown.pieces.clone();
        let mut read = None;
        for change in changes {
            read = pieces.add(Bytes::copy_from_slice(&change.payload.bytes()))?.or(read);
        }

        let mut completeness = Completeness::Complete;
        if let Some(state) = read {
            (self.worker, self.unknown, completeness) = state;
        }
        self.unknown.pieces = pieces;
        Ok(completeness)
    }

    #[inline]
    fn apply_decoded(&mut self, change: &Change, decoded: W::Change, reading: Option<Reading>) {
        self.unknown.apply(&mut self.worker, change, decoded, reading, &self.replay_memory);
    }
}

impl<W: Replicated> StateMachine for TypedStateMachine<W> {
    fn apply(&mut self, change: &[u8]) -> Result<(), MachineError> {
        self.worker.apply(decode(change, Encoding::Positional).map_err(MachineError::unreadable)?);
        Ok(())
    }

    fn apply_all(&mut self, changes: &[Change]) -> Result<Completeness, MachineError> {
        if super::backup::is_reset(changes) {
            self.worker = W::default();
            self.unknown = UnknownData::none();
            return Ok(Completeness::Complete);
        }
        if let [Change { encoding: Encoding::Named, payload: Payload::Encoded(first), .. }, ..] = changes
            && is_piece(first)
        {
            return self.apply_pieces(changes);
        }
        self.unknown.check_capacity(&self.replay_memory).map_err(MachineError::unreadable)?;

        let mut completeness = Completeness::Complete;
        let mut read = |change: &Change| -> Result<(W::Change, Option<Reading>), MachineError> {
            match change.encoding {
                Encoding::Positional => {
                    Ok((decode_positional(&change.payload.bytes()).map_err(MachineError::unreadable)?, None))
                }
                Encoding::Named => {
                    let read = decode_reporting_skipped(&change.payload.bytes())
                        .map_err(MachineError::unreadable)?;
                    let reading = Reading::of(&read);
                    if reading.lacks_data() {
                        completeness = Completeness::Partial;
                    }
                    Ok((read.value, Some(reading)))
                }
            }
        };

        if let [change] = changes {
            let (decoded, reading) = read(change)?;
            self.apply_decoded(change, decoded, reading);
        } else {
            // All changes are decoded before the first one is applied, so an entry is applied completely or not at all.
            let mut all = Vec::with_capacity(changes.len());
            for change in changes {
                all.push((change, read(change)?));
            }
            for (change, (decoded, reading)) in all {
                self.apply_decoded(change, decoded, reading);
            }
        }

        self.unknown.compact(&self.worker, &self.replay_memory);
        Ok(completeness)
    }

    fn fork(&self) -> Result<Box<dyn StateMachine>, MachineError> {
        let (worker, _) = with_encoding(Encoding::Named, || self.worker.fork());
        let worker = worker.map_err(MachineError::unwritable)?;
        Ok(Box::new(Self {
            worker,
            unknown: self.unknown.clone(),
            replay_memory: self.replay_memory.clone(),
            table: Arc::clone(&self.table),
            merge: self.merge,
            node: self.node.clone(),
        }))
    }

    fn snapshot(&self) -> Result<Bytes, MachineError> {
        self.worker.snapshot().map_err(MachineError::unwritable)
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), MachineError> {
        self.replace_worker(W::restore(snapshot).map_err(MachineError::unreadable)?);
        self.unknown = UnknownData::none();
        Ok(())
    }

    fn write_state(&self) -> Result<StoredBytes, MachineError> {
        self.worker.write_checked_state()
    }

    fn hash(&self) -> Result<StateHash, MachineError> {
        AnyState::hash(&self.worker).map_err(MachineError::unwritable)
    }

    fn write_obstacle(&self) -> Option<String> {
        let reason = self.unknown.check_writable(&self.replay_memory).err()?;
        Some(format!("a change is rejected, because {reason}"))
    }

    fn read_state(&mut self, stored: &StoredBytes) -> Result<Completeness, MachineError> {
        let (worker, unknown, completeness) = read_worker(stored)?;
        self.replace_worker(worker);
        self.unknown = unknown;
        Ok(completeness)
    }

    fn pending_changes(&self) -> Vec<Bytes> {
        self.unknown.pieces.incoming()
    }

    fn may_become_unreadable(&self) -> bool {
        W::CHECKS_READ_BACK && !W::IS_BUILT_IN
    }

    fn replay(&self) -> Option<(&StoredBytes, &[Change])> {
        self.unknown.replay()
    }

    fn attach_to_table(&mut self, table: &tumen_actors::table::Table) -> Option<Part> {
        self.worker.table_values().map(|values| values.attach_to(table))
    }

    fn query(&self, message: MessageId, body: Bytes) -> Reply {
        match find_message(&self.table, message) {
            Some(&MessageEntry { query: Some(query), encoding, .. }) => {
                query.get::<RespondToQuery<W>>()(&self.worker, &self.unknown, body, encoding)
            }
            _ => Err(RejectReason::UnknownMessage(message).error(format!(
                "{} does not answer messages of type {message} on a replica; send it to the primary",
                W::KIND
            ))),
        }
    }

    fn into_worker(self: Box<Self>, info: WorkerInfo, changes: ChangeBuffer) -> Box<dyn RunningWorker> {
        let mut cx = Context::with_changes(info, changes);
        cx.unknown = self.unknown;
        cx.replay_memory = self.replay_memory;
        let running = TypedWorker { worker: self.worker, cx, table: self.table };
        Box::new(PrimaryWorker { running, merge: self.merge, node: self.node })
    }
}

/// Reads a serialised state, and migrates it if it has an older version.
pub(super) fn read_worker<W: Replicated>(
    StoredBytes { format: description, bytes }: &StoredBytes,
) -> Result<(W, UnknownData, Completeness), MachineError> {
    let first = StateFormat { version: 0, encoding: Encoding::Positional };
    let StateFormat { version, encoding } = description.unwrap_or(first);
    let (worker, reading) = with_encoding(encoding, || match version.cmp(&W::STATE_VERSION) {
        Ordering::Equal => W::restore(bytes),
        Ordering::Less => W::migrate(version, StoredState { bytes, encoding }),
        Ordering::Greater => Err(Error::rejected(format!(
            "the state has STATE_VERSION {version}, but this program reads versions up to {}; a newer version of the application wrote it",
            W::STATE_VERSION
        ))),
    });
    let worker = worker.map_err(MachineError::unreadable)?;

    // A migration drops unknown data.
    let may_have_unknown = version == W::STATE_VERSION && encoding == Encoding::Named;
    let reading = if may_have_unknown { reading } else { Some(Reading::default()) };
    let unknown = match reading {
        Some(reading) => UnknownData::of_state(&worker, bytes, reading),
        None => UnknownData::of_own_format(&worker, bytes),
    };

    let lacks_data = reading.is_some_and(Reading::lacks_data);
    Ok((worker, unknown, if lacks_data { Completeness::Partial } else { Completeness::Complete }))
}

/// The worker on the primary.
struct PrimaryWorker<W> {
    running: TypedWorker<W>,
    merge: Option<MergeFunction<W>>,
    node: NodeCell,
}

impl<W: Replicated> PrimaryWorker<W> {
    /// Runs a handler. A test cluster then checks that only `apply` has changed the state.
    #[inline]
    fn run_checked<'a>(
        &'a mut self,
        handler: impl for<'b> FnOnce(&'b mut TypedWorker<W>) -> BoxFuture<'b, Reply> + Send + 'a,
    ) -> BoxFuture<'a, Reply> {
        let running = &mut self.running;
        if !running.cx.outside_changes.is_watching() {
            return handler(running);
        }
        Box::pin(async move {
            let reply = handler(running).await;
            running.cx.outside_changes.assert_none(&running.worker);
            reply
        })
    }
}

impl<W: Replicated> RunningWorker for PrimaryWorker<W> {
    fn handle<'a>(&'a mut self, message: MessageId, body: Bytes) -> BoxFuture<'a, Reply> {
        self.running.cx.has_handler_begun = false;
        self.running.cx.is_handling_message = true;
        self.run_checked(move |running| running.handle(message, body))
    }

    fn prefetch(&mut self, batch: &[Delivery]) -> Option<BoxFuture<'static, ()>> {
        self.running.worker.table_values()?.prefetch(batch)
    }

    fn set_key(&mut self, key: Option<Bytes>) {
        self.running.set_key(key);
    }

    fn take_seen(&mut self) -> Seen {
        self.running.worker.table_values().map_or(Seen::Logged, Values::take_seen)
    }

    fn has_rejected(&self) -> bool {
        !self.running.cx.has_handler_begun
    }

    fn change_buffer(&mut self) -> Option<&mut ChangeBuffer> {
        self.running.worker.table_values().into_iter().for_each(Values::handle_taken);
        self.running.cx.is_handling_message = false;
        self.running.cx.changes.as_mut()
    }

    fn hash_state(&self) -> Option<StateHash> {
        AnyState::hash(&self.running.worker).ok()
    }

    fn write_state(&self) -> Option<StoredBytes> {
        let TypedWorker { worker, cx, .. } = &self.running;
        // Only the replica can write the changes that follow a state.
        let is_whole = cx.unknown.replay().is_none() && cx.unknown.pieces.incoming().is_empty();
        is_whole.then(|| worker.write_checked_state().ok())?
    }

    fn connect(&mut self, signal: StopSignal, tasks: Tasks) {
        self.running.connect(signal, tasks);
    }

    fn promote(&mut self) -> BoxFuture<'_, Result<(), Failure>> {
        let TypedWorker { worker, cx, .. } = &mut self.running;
        let started = async {
            cx.node = self.node.wait().await;
            cx.checks_each_change = cx.node.is_simulated();
            if cx.checks_each_change && !W::IS_BUILT_IN {
                cx.outside_changes = OutsideChanges::watch(worker);
            }
            worker.on_start(cx).await?;
            worker.on_promote(cx).await?;
            cx.outside_changes.assert_none(worker);
            cx.spawner.commit();
            Ok(())
        };
        started.map(|result| result.map_err(failure_of_start)).boxed()
    }

    fn next_timer(&self) -> Option<Instant> {
        self.running.next_timer()
    }

    fn limit_of_next_timer(&self) -> Option<&'static str> {
        self.running.limit_of_next_timer()
    }

    fn name_of_next_timer(&self) -> Option<Arc<str>> {
        self.running.name_of_next_timer()
    }

    fn handle_timer(&mut self) -> BoxFuture<'_, Reply> {
        self.run_checked(TypedWorker::handle_timer)
    }

    fn hand_over(&mut self) -> BoxFuture<'_, ()> {
        let TypedWorker { worker, cx, .. } = &mut self.running;
        worker.on_handover(cx).boxed()
    }

    fn changes_to_merge(&self, state: &[u8]) -> Result<Vec<Bytes>, MergeError> {
        match self.merge {
            Some(merge) => merge(&self.running.worker, state),
            None => Err(MergeError::NotRegistered(W::KIND)),
        }
    }

    fn apply_change(&mut self, change: Bytes) -> Result<(), MergeError> {
        let TypedWorker { worker, cx, .. } = &mut self.running;
        let decoded = decode(&change, Encoding::Named).map_err(MergeError::UnreadableChange)?;
        cx.commit(worker, decoded).map_err(|err| MergeError::Rejected(err.to_string()))
    }

    fn stop(&mut self) -> BoxFuture<'_, ()> {
        let TypedWorker { worker, cx, .. } = &mut self.running;
        async {
            worker.on_demote(cx).await;
            worker.on_stop(cx).await;
        }
        .boxed()
    }
}
