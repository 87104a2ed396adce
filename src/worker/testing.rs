//! Runs a single worker as the runtime does.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tumen_actors::calls::state_machine::DurableLog;
use tumen_actors::calls::{ChangeBuffer, RunningWorker, WorkerFactory, WorkerInfo, WorkerKind};
use tumen_actors::supervision::Failure;
use tumen_core::encoding::Encoding;
use tumen_core::partitions::entry::{Changes, KindIndex};
use tumen_core::partitions::fence::Fence;
use tumen_core::partitions::request::{CallError, MessageId, Reply};
use tumen_core::{Epoch, Generation, NodeName, PartitionId};

use super::WorkerKindResult;
use crate::message::{Message, decode, encode};

pub(crate) fn worker_info() -> WorkerInfo {
    let fence = Fence { generation: Generation(1), partition: PartitionId::user(3), epoch: Epoch(7) };
    WorkerInfo { fence, partition_name: "partition-3".into(), node: NodeName::new("node-1").unwrap() }
}

/// A journal for a worker without replicas. Its changes are durable immediately.
struct NoReplicas;

impl DurableLog for NoReplicas {
    fn make_durable(&self, _: Changes) -> BoxFuture<'_, Result<(), CallError>> {
        Box::pin(async { Ok(()) })
    }
}

/// Starts a worker.
pub(crate) async fn start_host(kind: WorkerKind) -> Result<Box<dyn RunningWorker>, Failure> {
    match kind.factory {
        WorkerFactory::Unreplicated(start) => {
            let mut worker = start(worker_info()).await?;
            worker.promote().await?;
            Ok(worker)
        }
        WorkerFactory::Replicated(make) => {
            let changes = ChangeBuffer::new(KindIndex(0), std::sync::Arc::new(NoReplicas));
            Ok(make().into_worker(worker_info(), changes))
        }
    }
}

pub(crate) struct TestWorker {
    worker: Box<dyn RunningWorker>,
}

impl TestWorker {
    pub(crate) async fn start(per_node: WorkerKindResult) -> Self {
        Self { worker: start_host(per_node.unwrap()).await.unwrap() }
    }

    pub(crate) async fn call<M: Message>(&mut self, message: &M) -> Result<M::Reply, CallError> {
        let id = MessageId::of(M::name());
        let body = encode(message, Encoding::Named).unwrap();
        let reply = self.send(id.in_encoding(Encoding::Named), body).await?;
        Ok(decode(&reply, Encoding::Named).unwrap())
    }

    pub(crate) async fn send(&mut self, message: MessageId, body: Bytes) -> Reply {
        self.worker.handle(message, body).await
    }

    pub(crate) async fn stop(&mut self) {
        self.worker.stop().await;
    }
}
