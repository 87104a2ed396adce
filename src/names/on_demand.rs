//! Children that a call starts again if they have exited.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep, timeout};
use tumen_actors::names::NameFailure;
use tumen_actors::partitions::router::CallOptions;
use tumen_actors::task;
use tumen_core::backoff::Backoff;
use tumen_core::names::children::on_demand;
use tumen_core::names::registry::request::Request;
use tumen_core::names::{Name, Specification, directories, directory_of};
use tumen_core::supervision::Restart;

use crate::error::{Error, Result};
use crate::node::{Node, PreparedCall, ReplyBody};

/// Pauses before the starts for one call. A child that always stops before its first message must not keep the nodes busy.
const PAUSE: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(20));

/// All that is needed to start a child.
pub(super) struct OnDemand {
    pub(super) name: Name,
    pub(super) spec: Specification,
    pub(super) value: Bytes,
}

impl OnDemand {
    /// Starts the child if there is none, and waits until it runs.
    pub(super) async fn start(&self, node: &Node) -> Result<()> {
        self.mark_kind(node).await?;
        match node.get_or_start(&self.name, self.spec.clone(), self.value.clone()).await {
            Err(Error::Name(NameFailure::StartTimeout)) => {
                Err(Error::ChildWaits(format!("{}; the cluster keeps trying; retry later", self.state(node))))
            }
            other => other,
        }
    }

    /// Calls the child, and starts it each time the call finds none, until the deadline. The box keeps the futures of other calls small.
    pub(super) fn call<'a>(
        &'a self,
        node: &'a Node,
        prepared: PreparedCall,
        mut options: CallOptions,
    ) -> BoxFuture<'a, Result<ReplyBody>> {
        Box::pin(async move {
            let message = prepared.map_err(|error| *error)?;
            node.partition_client().inherit(&mut options)?;
            let begun = Instant::now();
            let time_left = || options.within.saturating_sub(begun.elapsed());
            let send = || {
                let options = CallOptions { within: time_left(), ..options };
                node.name_client().call_prepared((&self.name).into(), Ok(message.copy_without_key()), options)
            };

            let mut starts = 0;
            loop {
                match send().await {
                    // A handler's own `NotFound` arrives as a rejection, so no handler has returned this one.
                    Err(Error::NotFound(_)) => {
                        self.start_within(node, PAUSE.after(starts), time_left()).await?;
                    }
                    // The previous instance has returned the call unhandled. Calls on demand have no order to keep.
                    Err(Error::Name(NameFailure::Overtaken(_))) if !time_left().is_zero() => continue,
                    other => return other,
                }
                starts += 1;
            }
        })
    }

    /// Records that the kind runs on demand, before the child can stop and lose its state.
    async fn mark_kind(&self, node: &Node) -> Result<()> {
        if self.spec.restart == Restart::Permanent {
            return Ok(());
        }
        let own = directory_of(&self.name);
        let key = on_demand::key_of(&self.spec.kind, own);
        if node.names().table().meta(&key).is_some() {
            return Ok(());
        }

        // The other directories may have running children of this kind too, but this start doesn't depend on them.
        for other in directories().filter(|directory| *directory != own) {
            let key = on_demand::key_of(&self.spec.kind, other);
            if node.names().table().meta(&key).is_none() {
                task::spawn(put_mark(node.clone(), key));
            }
        }
        put_mark(node.clone(), key).await
    }

    async fn start_within(&self, node: &Node, delay: Duration, time: Duration) -> Result<()> {
        let start = async {
            sleep(delay).await;
            self.start(node).await
        };
        timeout(time, start).await.map_err(|_| {
            Error::NotRunning(
                format!("{}; the message was not handled; retry later", self.state(node)).into(),
            )
        })?
    }

    fn state(&self, node: &Node) -> String {
        let reason = node.name_client().reason_not_running(&self.name);
        reason.unwrap_or_else(|| format!("the child {} did not start in time", self.name))
    }
}

async fn put_mark(node: Node, key: Name) -> Result<()> {
    Ok(node.names().send(Request::PutMeta { key, value: Bytes::new() }, node.config().call_deadline).await?)
}
