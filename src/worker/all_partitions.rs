//! Calls a method on the workers of all partitions.

use std::collections::BTreeMap;
use std::fmt;
use std::marker::PhantomData;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use serde::de::DeserializeOwned;
use tumen_actors::partitions::router::CallOptions;
use tumen_core::PartitionId;

use super::handle::Worker;
use crate::error::{Error, Result};
use crate::message::Message;
use crate::methods::ActorMethods;
use crate::methods::delivery::{Deliver, Deliveries, deliveries};
use crate::methods::message::{Method, MethodMessage};
use crate::node::{Node, PreparedCall, ReplyBody, read_reply};

/// Default number of calls that are in flight.
const CONCURRENCY: usize = 16;

impl Node {
    /// Calls a method on the worker of every partition, for example to add up their counters. You get a result for each
    /// partition, so one that fails doesn't hide the others.
    ///
    /// The partitions respond at different times, so the results are not a consistent snapshot. A method that reads
    /// `cx.key()` fails, because these calls have no key.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # #[derive(Default)] struct Limiter;
    /// # #[tumen::worker("limiter")] impl Limiter { fn users(&self) -> u64 { 0 } }
    /// # async fn f(node: Node) -> Result<()> {
    /// let counts = node.workers::<Limiter>().users().await?;
    /// let total: u64 = counts.into_values().sum::<Result<_>>()?;
    /// # Ok(()) }
    /// ```
    #[doc(alias("multi_call", "broadcast", "fan-out"))]
    pub fn workers<W: Worker + ActorMethods>(&self) -> Deliveries<W, AllPartitions> {
        deliveries::<W, _>(AllPartitions(self.clone()))
    }
}

/// See [`Node::workers`].
pub struct AllPartitions(Node);

/// A call of the workers of all partitions, whose method returns `T` or fails with `E`. [`Node::workers`] creates it.
///
/// Awaiting it fails as a whole only if nothing was sent: the parameters can't be encoded, or the node doesn't know the
/// partitions yet.
#[must_use = "nothing is sent until this is awaited"]
pub struct CallOfAll<T, E = Error> {
    node: Node,
    prepared: PreparedCall,
    options: CallOptions,
    concurrency: usize,
    result: PhantomData<fn() -> (T, E)>,
}

impl<W: Method<P>, P> Deliver<MethodMessage<W, P>> for AllPartitions
where
    MethodMessage<W, P>: Message,
{
    type Output = CallOfAll<W::Reply, W::Error>;

    fn deliver(self, message: MethodMessage<W, P>) -> Self::Output {
        let Self(node) = self;
        let options = node.partition_client().declared(W::CALL_DEADLINE, node.call_options());
        let prepared = node.worker_client().prepare(None, &message, &options);
        CallOfAll { node, prepared, options, concurrency: CONCURRENCY, result: PhantomData }
    }
}

impl<T, E> CallOfAll<T, E> {
    /// Sets how many partitions are called concurrently. The default is 16, and the minimum is 1.
    pub fn concurrency(self, calls: usize) -> Self {
        Self { concurrency: calls.max(1), ..self }
    }

    /// Sets the timeout of each partition's call. It begins when that call is sent.
    pub fn within(self, time: Duration) -> Self {
        Self { options: self.node.partition_client().within(time, self.options), ..self }
    }
}

impl<T: DeserializeOwned + 'static, E: From<Error> + 'static> IntoFuture for CallOfAll<T, E> {
    type Output = Result<BTreeMap<PartitionId, Result<T, E>>>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        let replies = call_all(self.node, self.prepared, self.options, self.concurrency);
        let read = |(partition, reply)| (partition, read_reply(reply).map_err(E::from));
        Box::pin(replies.map(move |replies| Ok(replies?.into_iter().map(read).collect())))
    }
}

impl<T, E> fmt::Debug for CallOfAll<T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CallOfAll").field("concurrency", &self.concurrency).finish_non_exhaustive()
    }
}

async fn call_all(
    node: Node,
    prepared: PreparedCall,
    options: CallOptions,
    concurrency: usize,
) -> Result<Vec<(PartitionId, Result<ReplyBody>)>> {
    let message = prepared.map_err(|error| *error)?;
    // Without a snapshot the list would be empty, which a caller would take for a sum of zero.
    node.partition_client().check_partition(PartitionId::user(0))?;

    let call = |partition| {
        let call = node.worker_client().call_partition_prepared(partition, Ok(message.clone()), options);
        call.map(move |result| (partition, result.map(|(reply, _)| reply)))
    };
    let calls: Vec<_> = node.partition_client().of_users().into_iter().map(call).collect();
    Ok(stream::iter(calls).buffer_unordered(concurrency).collect().await)
}
