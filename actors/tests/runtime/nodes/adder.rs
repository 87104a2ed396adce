//! A replicated worker for tests. It counts how often each name was added.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tumen_actors::calls::state_machine::{ChangeBuffer, StateMachine};
use tumen_actors::calls::{Kinds, MachineError, RunningWorker, WorkerFactory, WorkerInfo, WorkerKind};
use tumen_actors::codec;
use tumen_core::cluster::placement::snapshot::Mode;
use tumen_core::ids::Kind;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::supervision::Supervision;

/// Name that a primary adds in its `hand_over` hook.
pub const HANDED_OVER: &str = "handed over";
/// If this name was added, the `hand_over` hook never returns.
pub const HANGS: &str = "hangs at the end";

/// Number of additions for each name.
type Counts = BTreeMap<String, u64>;

#[derive(Default)]
struct Adder(Counts);

pub fn add() -> MessageId {
    MessageId::of("add")
}

pub fn count() -> MessageId {
    MessageId::of("count")
}

/// Decodes the number in a reply.
pub fn number(reply: Reply) -> Result<u64, CallError> {
    reply.map(|bytes| codec::decode_body(&bytes).expect("a number"))
}

/// Like [`add`], for the other kind, which has the mode `async`.
pub fn add_loosely() -> MessageId {
    MessageId::of("add loosely")
}

pub fn kinds() -> Kinds {
    let make = || -> Box<dyn StateMachine> { Box::new(Adder::default()) };
    let hosted = WorkerKind {
        name: Kind::new("adder").expect("valid"),
        messages: vec![(add(), "add"), (count(), "count")],
        queries: vec![count()],
        mode: None,
        can_merge: false,
        streams_casts: false,
        self_contained: Vec::new(),
        state_type: None,
        has_start: false,
        supervision: Supervision::new(),
        factory: WorkerFactory::Replicated(Arc::new(make)),
    };
    let loose = WorkerKind {
        name: Kind::new("loose").expect("valid"),
        messages: vec![(add_loosely(), "add loosely")],
        queries: Vec::new(),
        mode: Some(Mode::Async),
        can_merge: false,
        streams_casts: false,
        self_contained: Vec::new(),
        state_type: None,
        has_start: false,
        supervision: Supervision::new(),
        factory: WorkerFactory::Replicated(Arc::new(make)),
    };
    Kinds::new(vec![hosted, loose]).expect("valid")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn encoded(count: u64) -> Bytes {
    let mut bytes = bytes::BytesMut::new();
    codec::encode_body_into(&count, &mut bytes).expect("encodable");
    bytes.freeze()
}

impl Adder {
    fn count(&self, name: &[u8]) -> Bytes {
        encoded(self.0.get(&text(name)).copied().unwrap_or(0))
    }
}

impl StateMachine for Adder {
    fn apply(&mut self, change: &[u8]) -> Result<(), MachineError> {
        *self.0.entry(text(change)).or_default() += 1;
        Ok(())
    }

    fn fork(&self) -> Result<Box<dyn StateMachine>, MachineError> {
        Ok(Box::new(Self(self.0.clone())))
    }

    fn snapshot(&self) -> Result<Bytes, MachineError> {
        let mut bytes = Vec::new();
        codec::write_state(&self.0, &mut bytes).map_err(MachineError::unwritable)?;
        Ok(bytes.into())
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), MachineError> {
        self.0 = codec::read_state(snapshot).map_err(MachineError::unreadable)?;
        Ok(())
    }

    fn query(&self, _: MessageId, body: Bytes) -> Reply {
        Ok(self.count(&body))
    }

    fn into_worker(self: Box<Self>, _: WorkerInfo, journal: ChangeBuffer) -> Box<dyn RunningWorker> {
        Box::new(Primary { adder: *self, journal })
    }
}

struct Primary {
    adder: Adder,
    journal: ChangeBuffer,
}

impl Primary {
    fn add(&mut self, name: &Bytes) {
        let adder = &mut self.adder;
        let apply = || drop(adder.apply(name));
        self.journal.commit(name.clone(), apply).expect("small");
    }
}

impl RunningWorker for Primary {
    fn handle(&mut self, message: MessageId, body: Bytes) -> BoxFuture<'_, Reply> {
        Box::pin(async move {
            if message == count() {
                return self.adder.query(message, body);
            }
            self.add(&body);
            let name = text(&body);
            if name.starts_with("slow") {
                tokio::time::sleep(Duration::from_millis(200)).await;
            }
            if name.starts_with("panic") {
                panic!("as requested");
            }
            if name.starts_with("refuse") {
                return Err(CallError::Rejected("as requested".into()));
            }
            Ok(self.adder.count(&body))
        })
    }

    fn change_buffer(&mut self) -> Option<&mut ChangeBuffer> {
        Some(&mut self.journal)
    }

    fn hand_over(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.add(&Bytes::from_static(HANDED_OVER.as_bytes()));
            if self.adder.0.contains_key(HANGS) {
                std::future::pending::<()>().await;
            }
        })
    }
}
