//! The state that results from a replica's log: the workers' states and the executed requests.
//!
//! ```text
//!  log   1 2 3 4 5 6 7 8            every replica applies entries up to the commit index; the primary's workers run ahead,
//!        ───── state ▲ ▲ end        on their own forks of this state
//!         commit index └ workers
//! ```

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tumen_core::cluster::snapshot::Mode;
use tumen_core::encoding::Encoding;
use tumen_core::entities;
use tumen_core::ids::{GroupId, Kind, PartitionId};
use tumen_core::partitions::entry::{Entry, KindIndex};
use tumen_core::partitions::identity::LogPosition;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::partitions::session::Sessions;

use crate::codec;
use crate::partitions::replication::state_parts::StateParts;
use crate::partitions::state_machine::{
    Completeness, StateFormat, StateMachine, StateMachineFactory, StoredState,
};
use crate::partitions::worker::{Kinds, KindsByGroup, WorkerFactory, panic_text};

/// The replicated kinds of a node, sorted by name. Every node has the same list for a group.
#[derive(Clone, Default)]
pub(crate) struct ReplicatedKinds {
    kinds: Arc<[ReplicatedKind]>,
    common_encoding: CommonEncoding,
}

/// The replicated kinds of each group.
#[derive(Clone, Default)]
pub(crate) struct ReplicatedKindsByGroup {
    users: ReplicatedKinds,
    names: ReplicatedKinds,
    common_encoding: CommonEncoding,
}

/// The encoding that every member of the newest snapshot can read. All clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct CommonEncoding {
    /// True if a member runs the first release. It is false until the first snapshot arrives.
    is_positional: Arc<AtomicBool>,
}

impl CommonEncoding {
    pub(crate) fn get(&self) -> Encoding {
        if self.is_positional.load(Ordering::Relaxed) { Encoding::Positional } else { Encoding::Named }
    }

    pub(crate) fn set(&self, encoding: Encoding) {
        self.is_positional.store(encoding == Encoding::Positional, Ordering::Relaxed);
    }
}

impl ReplicatedKindsByGroup {
    pub(crate) fn of(&self, group: GroupId) -> &ReplicatedKinds {
        match group {
            GroupId::Users => &self.users,
            GroupId::Names => &self.names,
        }
    }

    pub(crate) fn new(kinds: &KindsByGroup) -> Self {
        let common_encoding = CommonEncoding::default();
        let of = |kinds| ReplicatedKinds {
            common_encoding: common_encoding.clone(),
            ..ReplicatedKinds::of(kinds)
        };
        Self { users: of(&kinds.users), names: of(&kinds.names), common_encoding }
    }

    /// The present encoding of states, changes and messages.
    pub(crate) const fn common_encoding(&self) -> &CommonEncoding {
        &self.common_encoding
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.users.is_empty() && self.names.is_empty()
    }
}

struct ReplicatedKind {
    name: Kind,
    can_merge: bool,
    factory: StateMachineFactory,
    messages: Box<[MessageId]>,
    mode: Option<Mode>,
}

impl ReplicatedKinds {
    pub(crate) fn of(kinds: &Kinds) -> Self {
        let replicated = kinds.iter().filter_map(|kind| match &kind.factory {
            WorkerFactory::Replicated(factory) => {
                let messages = kind.messages.iter().map(|(id, _)| *id).collect();
                let (name, can_merge, mode) = (kind.name.clone(), kind.can_merge, kind.mode);
                Some(ReplicatedKind { name, can_merge, factory: Arc::clone(factory), messages, mode })
            }
            WorkerFactory::Unreplicated(_) => None,
        });
        Self { kinds: replicated.collect(), common_encoding: CommonEncoding::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.kinds.is_empty()
    }

    /// Returns whether one of the kinds merges.
    pub(crate) fn any_can_merge(&self) -> bool {
        self.kinds.iter().any(|kind| kind.can_merge)
    }

    /// The kind's name, for messages.
    fn name_of(&self, index: usize) -> &str {
        self.kinds.get(index).map_or("a worker", |kind| kind.name.as_str())
    }

    /// Index of the kind that handles a message.
    fn kind_of(&self, message: MessageId) -> Option<usize> {
        self.kinds.iter().position(|kind| kind.messages.contains(&message))
    }

    /// Replication mode of this kind in a group with this mode.
    pub(crate) fn mode_of(&self, index: KindIndex, group: Mode) -> Mode {
        self.kinds.get(usize::from(index.0)).and_then(|kind| kind.mode).unwrap_or(group)
    }

    /// Mode of the log that all kinds share: the strictest of their modes.
    pub(crate) fn mode_of_log(&self, group: Mode) -> Mode {
        self.kinds.iter().map(|kind| kind.mode.unwrap_or(group)).max().unwrap_or(group)
    }
}

/// Reason why a replica's state is unusable. It stays unusable until another replica sends a state snapshot.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StateError {
    /// An entry or one of its changes is unreadable.
    #[error("the entry at {position} cannot be applied: {why}")]
    Entry {
        /// Position of the entry.
        position: LogPosition,
        /// Reason for the failure.
        why: String,
    },
    /// A state snapshot is unreadable.
    #[error("a state snapshot cannot be read: {0}")]
    Snapshot(String),
    /// The state can't be serialised.
    #[error("the state cannot be serialised: {0}")]
    Unwritable(String),
}

/// Serialised state of one worker, or the reason why there is none.
pub(crate) type SerialisedState = (Kind, Result<Bytes, String>);

/// The state at one position of the log.
pub(crate) struct State {
    kinds: ReplicatedKinds,
    state_machines: Vec<Box<dyn StateMachine>>,
    sessions: Sessions,
    applied: LogPosition,
    /// True if fields of another program version were skipped since the last [`Self::take_partial`].
    is_partial: bool,
    /// The received bytes, if this program can't read them. Other nodes may be able to.
    unread_bytes: Option<Bytes>,
}

impl State {
    /// Creates the state of a partition before its first entry.
    pub(crate) fn new(kinds: ReplicatedKinds, partition: PartitionId) -> Self {
        let make = |kind: &ReplicatedKind| {
            let mut machine = (kind.factory)();
            machine.attach_to_replica(partition);
            machine
        };
        let state_machines = kinds.kinds.iter().map(make).collect();
        Self {
            kinds,
            state_machines,
            sessions: Sessions::default(),
            applied: LogPosition::ZERO,
            is_partial: false,
            unread_bytes: None,
        }
    }

    /// Creates a state that this program can't read. It keeps the bytes and sends them to others, and applies no
    /// entries.
    pub(crate) fn unreadable(
        kinds: ReplicatedKinds,
        partition: PartitionId,
        applied: LogPosition,
        bytes: Bytes,
    ) -> Self {
        Self { applied, unread_bytes: Some(bytes), ..Self::new(kinds, partition) }
    }

    /// Returns whether fields were skipped since the last call.
    pub(crate) const fn take_partial(&mut self) -> bool {
        std::mem::replace(&mut self.is_partial, false)
    }

    /// Position of the last applied entry.
    pub(crate) const fn applied(&self) -> LogPosition {
        self.applied
    }

    /// The executed requests.
    pub(crate) const fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// Applies the next entry. `None`: the entry has no data.
    pub(crate) fn apply(&mut self, position: LogPosition, data: Option<&Bytes>) -> Result<(), StateError> {
        if let Some(data) = data {
            let state_error = |why: String| StateError::Entry { position, why };
            let entry = Entry::decode(data.clone()).map_err(|why| state_error(why.to_string()))?;
            for changes in entry.changes().chunk_by(|one, next| one.kind == next.kind) {
                let index = usize::from(changes[0].kind.0);
                let machine = self.state_machines.get_mut(index);
                let machine =
                    machine.ok_or_else(|| state_error("this node has no worker of its kind".into()))?;
                let completeness = machine.apply_all(changes);
                let completeness = completeness.map_err(|why| {
                    state_error(format!("a change of {}: {why}", self.kinds.name_of(index)))
                })?;
                self.is_partial |= completeness == Completeness::Partial;
            }
            self.sessions.apply(position, &entry);
        }
        self.applied = position;
        self.notify_state_machines();
        Ok(())
    }

    /// Informs the workers that their state belongs to a replica, and of its position.
    pub(crate) fn notify_state_machines(&mut self) {
        let applied = self.applied;
        self.state_machines.iter_mut().for_each(|machine| machine.handle_committed(applied));
    }

    /// Creates a worker with the same state that can run ahead of this one.
    pub(crate) fn fork(&self, kind: KindIndex) -> Result<Box<dyn StateMachine>, StateError> {
        self.state_machines[usize::from(kind.0)].fork().map_err(StateError::Unwritable)
    }

    /// Answers a message that only reads.
    pub(crate) fn query(&self, message: MessageId, body: Bytes) -> Reply {
        match self.kinds.kind_of(message) {
            Some(index) => self.state_machines[index].query(message, body),
            None => {
                Err(CallError::Rejected(format!("no replicated worker handles messages of type {message}")))
            }
        }
    }

    /// Serialises everything: position, sessions, and each worker's state.
    pub(crate) fn snapshot(&self) -> Result<StateParts, StateError> {
        if let Some(bytes) = &self.unread_bytes {
            return Ok(bytes.clone().into());
        }
        let unwritable = |why: String| StateError::Unwritable(why);
        let sessions = codec::encode_state(&(self.applied, &self.sessions));
        let sessions = sessions.map_err(|why| unwritable(why.to_string()))?;
        let encoding = self.kinds.common_encoding.get();
        let mut states = Vec::with_capacity(self.state_machines.len());
        for (index, machine) in self.state_machines.iter().enumerate() {
            let state = machine.write_state(encoding);
            let state = state.map_err(|why| unwritable(format!("{}: {why}", self.kinds.name_of(index))))?;
            // Until the first entity is stored, a program without entities can read the snapshot.
            if !(state.bytes.is_empty() && self.kinds.name_of(index) == entities::WORKER_KIND) {
                states.push(state);
            }
        }
        let sessions_len = Bytes::copy_from_slice(&(sessions.len() as u64).to_le_bytes());
        let count = Bytes::copy_from_slice(&(states.len() as u16).to_le_bytes());
        let mut parts = vec![sessions_len, sessions, count];
        parts.extend(states.into_iter().flat_map(|state| [header_of(&state), state.bytes]));
        Ok(StateParts(parts))
    }

    /// Serialises the state of each worker that merges, unless it equals that of a new worker. If that fails, the entry
    /// has the reason.
    pub(crate) fn export(&self) -> Vec<SerialisedState> {
        let mergeable = self.kinds.kinds.iter().zip(&self.state_machines).filter(|(kind, _)| kind.can_merge);
        let serialised = mergeable.filter_map(|(kind, machine)| {
            let serialise = || {
                let (bytes, empty) = (machine.snapshot()?, (kind.factory)().snapshot()?);
                Ok((bytes != empty).then_some(bytes))
            };
            let panicked =
                |panic: Box<dyn std::any::Any + Send>| Err(format!("it panicked: {}", panic_text(&*panic)));
            let serialised = catch_unwind(AssertUnwindSafe(serialise)).unwrap_or_else(panicked);
            Some((kind.name.clone(), serialised.transpose()?))
        });
        serialised.collect()
    }

    /// Reads the state that [`Self::snapshot`] wrote.
    pub(crate) fn restore(
        kinds: ReplicatedKinds,
        partition: PartitionId,
        mut bytes: Bytes,
    ) -> Result<Self, StateError> {
        let truncated = || StateError::Snapshot("it is truncated".into());
        let unreadable = |why: String| StateError::Snapshot(why);
        let mut state = Self::new(kinds, partition);
        let sessions = take_part(&mut bytes).ok_or_else(truncated)?;
        (state.applied, state.sessions) =
            codec::read_state(&sessions).map_err(|why| unreadable(why.to_string()))?;
        let kind_count = usize::from(bytes.try_get_u16_le().map_err(|_| truncated())?);
        if kind_count != state.state_machines.len()
            && state.kinds.name_of(kind_count) != entities::WORKER_KIND
        {
            let here = state.state_machines.len();
            return Err(unreadable(format!("it has {kind_count} kinds of workers, this node has {here}")));
        }
        for (index, machine) in state.state_machines.iter_mut().take(kind_count).enumerate() {
            let stored = take_state(&mut bytes).ok_or_else(truncated)?;
            let completeness = machine.read_state(&stored);
            let completeness =
                completeness.map_err(|why| unreadable(format!("{}: {why}", state.kinds.name_of(index))))?;
            state.is_partial |= completeness == Completeness::Partial;
        }
        if bytes.has_remaining() {
            return Err(unreadable(format!("it is followed by {} unexpected bytes", bytes.len())));
        }
        Ok(state)
    }
}

/// Flag in the length of a worker's state. A description of the format follows it. No state is that long, so
/// the first release refuses it and doesn't misread it.
const HAS_FORMAT: u64 = 1 << 63;

fn take_part(bytes: &mut Bytes) -> Option<Bytes> {
    let len = bytes.try_get_u64_le().ok()?;
    take(bytes, len)
}

/// The bytes that precede a worker's state.
fn header_of(StoredState { format, bytes: state }: &StoredState) -> Bytes {
    let mut bytes = BytesMut::new();
    match format {
        None => bytes.put_u64_le(state.len() as u64),
        Some(StateFormat { version, encoding }) => {
            bytes.put_u64_le(state.len() as u64 | HAS_FORMAT);
            bytes.put_u32_le(*version);
            bytes.put_u8(u8::from(*encoding == Encoding::Named));
        }
    }
    bytes.freeze()
}

fn take_state(bytes: &mut Bytes) -> Option<StoredState> {
    let len = bytes.try_get_u64_le().ok()?;
    let format = match len & HAS_FORMAT {
        0 => None,
        _ => {
            let version = bytes.try_get_u32_le().ok()?;
            let encoding = match bytes.try_get_u8().ok()? {
                0 => Encoding::Positional,
                1 => Encoding::Named,
                _ => return None,
            };
            Some(StateFormat { version, encoding })
        }
    };
    Some(StoredState { format, bytes: take(bytes, len & !HAS_FORMAT)? })
}

fn take(bytes: &mut Bytes, len: u64) -> Option<Bytes> {
    let len = usize::try_from(len).ok()?;
    (len <= bytes.len()).then(|| bytes.split_to(len))
}
