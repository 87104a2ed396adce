//! Shares this node's handlers that wait for queue capacity with the other nodes, and fails those in a
//! [cycle](tumen_core::call_chain::wait_graph). A node without such handlers sends nothing.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tumen_core::call_chain::ActorLabel;
use tumen_core::call_chain::wait_graph::{WaitGraph, WaitPath};
use tumen_core::cluster::topics::MESSAGE_LEN_MAX;
use tumen_core::ids::NodeBoot;
use tumen_core::partitions::request::CallError;

use crate::cluster::pubsub::Hub;
use crate::node::health::retained_report::RetainedReport;
use crate::{call_chain, task};

/// Interval between two searches. Most waits are shorter, and never leave their node.
const SEARCH_EVERY: Duration = Duration::from_millis(50);
/// Total length of the labels that a node publishes. The oldest waits come first, and a deadlock only gets older.
const PUBLISHED_LEN_MAX: usize = 64 << 10;

pub(crate) struct CapacityWaits {
    id: NodeBoot,
    published: RetainedReport<Vec<WaitPath>>,
    /// The waits that began since the last search. `None` while no task searches.
    new_waits: Mutex<Option<Vec<Weak<CapacityWait>>>>,
}

/// A handler's wait for capacity in the queue of another actor. It lasts until it is dropped.
#[derive(Debug)]
pub struct CapacityWait {
    path: WaitPath,
    cycle: OnceLock<CallError>,
}

struct FollowedWait {
    wait: Weak<CapacityWait>,
    /// True if the last search has found a cycle. Another node's report may have been outdated, so a wait fails only
    /// if the next search agrees.
    is_suspect: bool,
}

impl CapacityWait {
    /// Checks that waiting can still help.
    ///
    /// # Errors
    /// The wait is part of a cycle, which the error names.
    pub fn check(&self) -> Result<(), CallError> {
        self.cycle.get().cloned().map_or(Ok(()), Err)
    }
}

impl CapacityWaits {
    pub(crate) fn new(id: NodeBoot, hub: &Hub) -> Arc<Self> {
        let published = RetainedReport::with_len_max(hub, "capacity-waits", MESSAGE_LEN_MAX);
        Arc::new(Self { id, published, new_waits: Mutex::default() })
    }

    /// Returns `None` outside of a handler, because no actor is blocked then.
    pub(crate) fn begin(self: &Arc<Self>, receiver: &ActorLabel) -> Option<Arc<CapacityWait>> {
        let chain = call_chain::current();
        if chain.actors().is_empty() {
            return None;
        }

        let path = chain.actors().iter().chain([receiver]).map(ToString::to_string).collect();
        let wait = Arc::new(CapacityWait { path, cycle: OnceLock::new() });
        let mut new_waits = self.new_waits.lock();
        if new_waits.is_none() {
            task::spawn(Arc::clone(self).follow());
        }
        new_waits.get_or_insert_default().push(Arc::downgrade(&wait));
        Some(wait)
    }

    async fn follow(self: Arc<Self>) {
        let mut followed = Vec::new();
        while self.add_new_waits(&mut followed) {
            tokio::time::sleep(SEARCH_EVERY).await;
            followed.retain(|it| it.wait.strong_count() > 0);
            self.search(&mut followed);
        }
    }

    /// Returns false if nothing waits. The next wait then starts another task.
    fn add_new_waits(&self, followed: &mut Vec<FollowedWait>) -> bool {
        let mut new_waits = self.new_waits.lock();
        let waits = new_waits.iter_mut().flat_map(std::mem::take);
        followed.extend(waits.map(|wait| FollowedWait { wait, is_suspect: false }));
        if followed.is_empty() {
            *new_waits = None;
        }
        !followed.is_empty()
    }

    fn search(&self, followed: &mut [FollowedWait]) {
        let own: Vec<_> = followed.iter().map(|it| it.wait.upgrade()).collect();
        let own_paths = || own.iter().flatten().map(|wait| &wait.path);
        let mut len = 0;
        let fitting = own_paths().take_while(|path| {
            len += path.iter().map(String::len).sum::<usize>();
            len <= PUBLISHED_LEN_MAX
        });
        self.published.publish(fitting.cloned().collect());

        let others: Vec<_> =
            self.published.collect(|it| *it != self.id).flat_map(|(_, paths)| paths).collect();
        let graph = WaitGraph::new(own_paths().chain(&others));
        for (followed, wait) in followed.iter_mut().zip(&own) {
            let Some(wait) = wait else { continue };
            let cycle = graph.check(&wait.path).err();
            let was_suspect = std::mem::replace(&mut followed.is_suspect, cycle.is_some());
            if was_suspect && let Some(cycle) = cycle {
                wait.cycle.get_or_init(|| cycle);
            }
        }
    }
}
