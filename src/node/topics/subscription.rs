//! The stream of a subscription. That of snapshots has the present snapshot first, then each new one in order.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::stream::{self, Stream, StreamExt};
use tokio::sync::broadcast;
use tokio::sync::broadcast::error::RecvError;
use tumen_actors::node::{Event, Runtime};
use tumen_actors::task;
use tumen_core::cluster::placement::snapshot::Snapshot;
use tumen_core::{ClusterId, Version};

/// A new partition assignment (snapshot) was committed.
#[derive(Clone, Debug)]
pub struct AssignmentsUpdated {
    /// The snapshot.
    pub snapshot: Arc<Snapshot>,
    /// Number of snapshots that were skipped between the previous event and this one. Snapshots are skipped
    /// only if the node was disconnected or the subscriber was too slow.
    pub skipped: u64,
}

/// An ordered stream of events of one type. The stream ends when the node stops.
pub struct Subscription<T> {
    events: Pin<Box<dyn Stream<Item = T> + Send>>,
}

impl<T> Subscription<T> {
    pub(crate) fn new(events: impl Stream<Item = T> + Send + 'static) -> Self {
        // A subscriber may poll again after the end.
        Self { events: Box::pin(events.fuse()) }
    }

    /// Waits for the next event. Returns `None` once the node has stopped.
    pub async fn next(&mut self) -> Option<T> {
        poll_fn(|cx| self.events.poll_next_unpin(cx)).await
    }
}

impl<T: Send + 'static> Subscription<T> {
    /// Sends the events to a ractor actor, in order, until the actor exits or the subscription closes.
    ///
    /// # Panics
    /// The method was called outside a tokio runtime.
    pub fn forward_to<M: ractor::Message>(
        self,
        actor: &ractor::ActorRef<M>,
        into: impl Fn(T) -> M + Send + 'static,
    ) {
        task::spawn(self.send_all(actor.clone(), into));
    }

    pub(crate) async fn send_all<M: ractor::Message>(
        mut self,
        actor: ractor::ActorRef<M>,
        into: impl Fn(T) -> M,
    ) {
        loop {
            let event = tokio::select! {
                biased;
                event = self.next() => event,
                _ = actor.wait(None) => None,
            };
            if event.is_none_or(|event| actor.cast(into(event)).is_err()) {
                return;
            }
        }
    }
}

impl<T> Stream for Subscription<T> {
    type Item = T;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<T>> {
        self.events.poll_next_unpin(cx)
    }
}

impl<T> fmt::Debug for Subscription<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Subscription")
    }
}

impl Subscription<AssignmentsUpdated> {
    pub(crate) fn of_snapshots(runtime: &Runtime) -> Self {
        // The subscription begins before the present snapshot is read. A snapshot that is committed in between is then
        // received twice, and the second one is recognised by its version.
        let events = runtime.events();
        let snapshots = SnapshotEvents { first: runtime.snapshots().newest(), events, last: None };
        let events = stream::unfold(snapshots, |mut state| async move { Some((state.next().await?, state)) });
        Self::new(events)
    }
}

struct SnapshotEvents {
    first: Option<Arc<Snapshot>>,
    events: broadcast::Receiver<Event>,
    last: Option<SnapshotId>,
}

#[derive(Clone, Copy)]
struct SnapshotId {
    cluster: ClusterId,
    version: Version,
}

impl SnapshotEvents {
    async fn next(&mut self) -> Option<AssignmentsUpdated> {
        loop {
            let snapshot = match self.first.take() {
                Some(first) => first,
                None => match self.events.recv().await {
                    Ok(Event::SnapshotApplied { snapshot, .. }) => snapshot,
                    // The next snapshot's version shows how many were missed.
                    Ok(_) | Err(RecvError::Lagged(_)) => continue,
                    Err(RecvError::Closed) => return None,
                },
            };
            let id = SnapshotId { cluster: snapshot.cluster, version: snapshot.version };
            if let Some(skipped) = skipped_between(self.last, id) {
                self.last = Some(id);
                return Some(AssignmentsUpdated { snapshot, skipped });
            }
        }
    }
}

/// Returns the number of snapshots that were left out before this one. `None` if it was delivered already.
fn skipped_between(last: Option<SnapshotId>, next: SnapshotId) -> Option<u64> {
    match last {
        // A node that leaves its own cluster for an older one begins with that cluster's snapshots.
        Some(last) if last.cluster == next.cluster => {
            next.version.0.checked_sub(last.version.0)?.checked_sub(1)
        }
        _ => Some(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plans_are_told_once_and_gaps_are_counted() {
        let at = |cluster, version| SnapshotId { cluster: ClusterId(cluster), version: Version(version) };
        assert_eq!(skipped_between(None, at(1, 7)), Some(0));
        assert_eq!(skipped_between(Some(at(1, 7)), at(1, 7)), None);
        assert_eq!(skipped_between(Some(at(1, 7)), at(1, 6)), None);
        assert_eq!(skipped_between(Some(at(1, 7)), at(1, 8)), Some(0));
        assert_eq!(skipped_between(Some(at(1, 7)), at(1, 10)), Some(2));
        assert_eq!(skipped_between(Some(at(1, 7)), at(2, 3)), Some(0), "another cluster");
    }
}
