//! A replicated worker for tests that can merge its state: a set that only grows. A second kind can't merge.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tumen_actors::calls::state_machine::{ChangeBuffer, StateMachine};
use tumen_actors::calls::{
    Kinds, MachineError, MergeError, RunningWorker, WorkerFactory, WorkerInfo, WorkerKind,
};
use tumen_actors::codec;
use tumen_core::ids::Kind;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::supervision::Supervision;

/// State of a worker.
pub type Set = BTreeSet<String>;

/// A worker panics if it is to merge a state with this value.
pub const PANICS: &str = "panics when it is merged";
/// A worker panics if it applies this value.
pub const PANICS_LATER: &str = "panics when it is taken in";
/// A state with this value can't be serialised.
pub const UNWRITABLE: &str = "cannot be written";

#[derive(Default)]
struct Gatherer(Set);

/// The kind that merges.
pub fn gatherer() -> Kind {
    Kind::new("gatherer").expect("valid")
}

/// The kind that doesn't merge.
pub fn hermit() -> Kind {
    Kind::new("hermit").expect("valid")
}

/// Adds a value and returns the size of the set.
pub fn gather() -> MessageId {
    MessageId::of("gather")
}

/// Like [`gather`], for the kind that doesn't merge.
pub fn keep() -> MessageId {
    MessageId::of("keep")
}

/// Returns all values.
pub fn all() -> MessageId {
    MessageId::of("all")
}

/// Returns the size of the set.
pub fn size() -> MessageId {
    MessageId::of("size")
}

pub fn number(reply: Reply) -> Result<u64, CallError> {
    reply.map(|bytes| codec::decode_body(&bytes).expect("a number"))
}

pub fn set(reply: Reply) -> Result<Set, CallError> {
    reply.map(|bytes| codec::read_state(&bytes).expect("a set"))
}

/// The serialised state of a replica with these values.
pub fn written(set: &Set) -> Bytes {
    let mut bytes = Vec::new();
    codec::write_state(set, &mut bytes).expect("encodable");
    bytes.into()
}

pub fn kinds() -> Kinds {
    let make = || -> Box<dyn StateMachine> { Box::new(Gatherer::default()) };
    let gatherer = WorkerKind {
        name: gatherer(),
        messages: vec![(gather(), "gather"), (all(), "all"), (size(), "size")],
        queries: vec![all(), size()],
        mode: None,
        can_merge: true,
        streams_casts: false,
        self_contained: Vec::new(),
        state_type: None,
        has_start: false,
        supervision: Supervision::new(),
        factory: WorkerFactory::Replicated(Arc::new(make)),
    };
    let hermit = WorkerKind {
        name: hermit(),
        messages: vec![(keep(), "keep")],
        queries: Vec::new(),
        mode: None,
        can_merge: false,
        streams_casts: false,
        self_contained: Vec::new(),
        state_type: None,
        has_start: false,
        supervision: Supervision::new(),
        factory: WorkerFactory::Replicated(Arc::new(make)),
    };
    Kinds::new(vec![gatherer, hermit]).expect("valid")
}

impl Gatherer {
    fn size(&self) -> Bytes {
        let mut bytes = bytes::BytesMut::new();
        codec::encode_body_into(&(self.0.len() as u64), &mut bytes).expect("encodable");
        bytes.freeze()
    }
}

impl StateMachine for Gatherer {
    fn apply(&mut self, change: &[u8]) -> Result<(), MachineError> {
        self.0.insert(String::from_utf8_lossy(change).into_owned());
        Ok(())
    }

    fn fork(&self) -> Result<Box<dyn StateMachine>, MachineError> {
        Ok(Box::new(Self(self.0.clone())))
    }

    fn snapshot(&self) -> Result<Bytes, MachineError> {
        if self.0.contains(UNWRITABLE) {
            return Err(MachineError::unwritable("cannot be written, as requested"));
        }
        Ok(written(&self.0))
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), MachineError> {
        self.0 = codec::read_state(snapshot).map_err(MachineError::unreadable)?;
        Ok(())
    }

    fn query(&self, message: MessageId, _: Bytes) -> Reply {
        Ok(if message == size() { self.size() } else { written(&self.0) })
    }

    fn into_worker(self: Box<Self>, _: WorkerInfo, journal: ChangeBuffer) -> Box<dyn RunningWorker> {
        Box::new(Primary { gatherer: *self, journal })
    }
}

struct Primary {
    gatherer: Gatherer,
    journal: ChangeBuffer,
}

impl RunningWorker for Primary {
    fn handle(&mut self, message: MessageId, body: Bytes) -> BoxFuture<'_, Reply> {
        Box::pin(async move {
            if message == all() || message == size() {
                return self.gatherer.query(message, body);
            }
            self.apply_change(body).map_err(|err| CallError::Rejected(err.to_string().into()))?;
            Ok(self.gatherer.size())
        })
    }

    fn change_buffer(&mut self) -> Option<&mut ChangeBuffer> {
        Some(&mut self.journal)
    }

    fn changes_to_merge(&self, state: &[u8]) -> Result<Vec<Bytes>, MergeError> {
        let mut other = Gatherer::default();
        other.restore(state).map_err(|err| MergeError::UnreadableState(err.to_string()))?;
        assert!(!other.0.contains(PANICS), "as requested");
        Ok(other.0.difference(&self.gatherer.0).cloned().map(Bytes::from).collect())
    }

    fn apply_change(&mut self, change: Bytes) -> Result<(), MergeError> {
        assert!(change != PANICS_LATER.as_bytes(), "as requested");
        let Self { gatherer, journal } = self;
        let apply = || drop(gatherer.apply(&change));
        journal.commit(change.clone(), apply).map_err(|err| MergeError::Rejected(err.to_string()))
    }
}
