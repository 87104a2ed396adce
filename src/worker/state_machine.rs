//! Conversion of a replicated worker into the untyped state machine that the runtime hosts on each replica.

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::time::Instant;
use tumen_actors::partitions::state_machine::{
    ChangeBuffer, Completeness, StateFormat, StateMachine, StoredState as StoredBytes,
};
use tumen_actors::partitions::{RunningWorker, WorkerFactory, WorkerInfo, WorkerKind};
use tumen_core::encoding::{DecodedValue, Encoding, decode_positional, decode_reporting_skipped};
use tumen_core::partitions::entry::Change;
use tumen_core::partitions::request::{CallError, MessageId, Reply};

use super::context::Context;
use super::handlers::{PreparedKind, Table, TypedWorker, WorkerHandlers, WorkerKindResult, prepare_kind};
use super::merge::MergeFunction;
use super::message::decode;
use super::message_table::find_message;
use super::replicated::{Replicated, encoding_of};
use super::stored::{StoredState, with_encoding};
use crate::error::Error;
use crate::node::{Application, NodeCell};

/// Converts a kind of replicated worker into an untyped value.
pub(crate) fn replicated_kind<W: Replicated>(
    application: &mut Application,
    handlers: impl FnOnce(WorkerHandlers<W>) -> WorkerHandlers<W>,
) -> WorkerKindResult {
    let PreparedKind { kind, messages, queries, table, merge } = prepare_kind(application, handlers)?;
    let node = application.node();
    let create = move || -> Box<dyn StateMachine> {
        Box::new(TypedStateMachine {
            worker: W::default(),
            table: Arc::clone(&table),
            merge,
            node: node.clone(),
        })
    };
    let begin = WorkerFactory::Replicated(Arc::new(create));
    Ok(WorkerKind {
        name: kind,
        messages,
        queries,
        mode: W::MODE,
        can_merge: merge.is_some(),
        factory: begin,
    })
}

/// The worker on any replica.
struct TypedStateMachine<W> {
    worker: W,
    table: Table<W>,
    merge: Option<MergeFunction<W>>,
    node: NodeCell,
}

impl<W: Replicated> StateMachine for TypedStateMachine<W> {
    fn apply(&mut self, change: &[u8]) -> Result<(), String> {
        self.worker.apply(decode(change, Encoding::Positional).map_err(|why| why.to_string())?);
        Ok(())
    }

    fn apply_all(&mut self, changes: &[Change]) -> Result<Completeness, String> {
        let mut read = Completeness::Complete;
        let mut next = |change: &Change| match change.encoding {
            Encoding::Positional => decode_positional(&change.bytes).map_err(|why| why.to_string()),
            Encoding::Named => {
                let DecodedValue { value, has_skipped_fields: skipped } =
                    decode_reporting_skipped(&change.bytes).map_err(|why| why.to_string())?;
                if skipped {
                    read = Completeness::Partial;
                }
                Ok(value)
            }
        };
        if let [change] = changes {
            self.worker.apply(next(change)?);
        } else {
            // All changes are decoded before the first one is applied, so an entry is applied completely or not at all.
            let all: Vec<W::Change> = changes.iter().map(next).collect::<Result<_, String>>()?;
            all.into_iter().for_each(|change| self.worker.apply(change));
        }
        Ok(read)
    }

    fn fork(&self) -> Result<Box<dyn StateMachine>, String> {
        let (worker, _) = with_encoding(Encoding::Named, || self.worker.fork());
        let worker = worker.map_err(|why| why.to_string())?;
        Ok(Box::new(Self {
            worker,
            table: Arc::clone(&self.table),
            merge: self.merge,
            node: self.node.clone(),
        }))
    }

    fn snapshot(&self) -> Result<Bytes, String> {
        self.worker.snapshot().map_err(|why| why.to_string())
    }

    fn restore(&mut self, snapshot: &[u8]) -> Result<(), String> {
        self.worker = W::restore(snapshot).map_err(|why| why.to_string())?;
        Ok(())
    }

    fn write_state(&self, encoding: Encoding) -> Result<StoredBytes, String> {
        // A state without a version would be read as version 0.
        let encoding = if W::STATE_VERSION > 0 { Encoding::Named } else { encoding_of::<W>(encoding) };
        let (bytes, _) = with_encoding(encoding, || self.worker.snapshot());
        let description = match encoding {
            Encoding::Positional => None,
            Encoding::Named => Some(StateFormat { version: W::STATE_VERSION, encoding }),
        };
        Ok(StoredBytes { format: description, bytes: bytes.map_err(|why| why.to_string())? })
    }

    fn read_state(
        &mut self,
        StoredBytes { format: description, bytes }: &StoredBytes,
    ) -> Result<Completeness, String> {
        let first = StateFormat { version: 0, encoding: Encoding::Positional };
        let StateFormat { version, encoding } = description.unwrap_or(first);
        let (worker, skipped) = with_encoding(encoding, || match version.cmp(&W::STATE_VERSION) {
            Ordering::Equal => W::restore(bytes),
            Ordering::Less => W::migrate(version, StoredState { bytes, encoding }),
            Ordering::Greater => Err(Error::rejected(format!(
                "the state has STATE_VERSION {version}, but this program reads versions up to {}; a newer version of the application wrote it",
                W::STATE_VERSION
            ))),
        });
        self.worker = worker.map_err(|why| why.to_string())?;
        Ok(if skipped { Completeness::Partial } else { Completeness::Complete })
    }

    fn query(&self, message: MessageId, body: Bytes) -> Reply {
        let found = find_message(&self.table, message);
        match found.and_then(|handler| Some((handler.encoding, handler.function.query?))) {
            Some((encoding, query)) => query(&self.worker, body, encoding),
            None => Err(CallError::Rejected(format!(
                "{} does not answer messages of type {message} on a replica; send it to the primary",
                W::KIND
            ))),
        }
    }

    fn into_worker(self: Box<Self>, info: WorkerInfo, changes: ChangeBuffer) -> Box<dyn RunningWorker> {
        let cx = Context::with_changes(info, changes);
        let running = TypedWorker { worker: self.worker, cx, table: self.table };
        Box::new(PrimaryWorker { running, merge: self.merge, node: self.node })
    }
}

/// The worker on the primary.
struct PrimaryWorker<W> {
    running: TypedWorker<W>,
    merge: Option<MergeFunction<W>>,
    node: NodeCell,
}

impl<W: Replicated> RunningWorker for PrimaryWorker<W> {
    fn handle<'a>(&'a mut self, message: MessageId, body: Bytes) -> BoxFuture<'a, Reply> {
        self.running.cx.has_handler_begun = false;
        self.running.handle(message, body)
    }

    fn has_refused(&self) -> bool {
        !self.running.cx.has_handler_begun
    }

    fn change_buffer(&mut self) -> Option<&mut ChangeBuffer> {
        self.running.cx.changes.as_mut()
    }

    fn promote(&mut self) -> BoxFuture<'_, Result<(), String>> {
        let TypedWorker { worker, cx, .. } = &mut self.running;
        let started = async {
            cx.node = self.node.wait().await;
            worker.on_start(cx).await?;
            worker.on_promote(cx).await
        };
        started.map(|result| result.map_err(|why| why.to_string())).boxed()
    }

    fn next_timer(&self) -> Option<Instant> {
        self.running.next_timer()
    }

    fn handle_timer(&mut self) -> BoxFuture<'_, Reply> {
        self.running.handle_timer()
    }

    fn hand_over(&mut self) -> BoxFuture<'_, ()> {
        let TypedWorker { worker, cx, .. } = &mut self.running;
        worker.on_handover(cx).boxed()
    }

    fn changes_to_merge(&self, state: &[u8]) -> Result<Vec<Bytes>, String> {
        match self.merge {
            Some(merge) => merge(&self.running.worker, state),
            None => Err(format!("{} does not merge", W::KIND)),
        }
    }

    fn apply_change(&mut self, change: Bytes) -> Result<(), String> {
        let TypedWorker { worker, cx, .. } = &mut self.running;
        let decoded = decode(&change, Encoding::Named)
            .map_err(|why| format!("a change of the merge cannot be decoded: {why}"))?;
        cx.commit(worker, decoded).map_err(|why| why.to_string())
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
