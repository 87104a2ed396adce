//! Clients that cast to and call each sort of actor, through the ready nodes.

use std::time::Duration;

use futures_util::future::join_all;
use tokio_util::sync::CancellationToken;
use tumen::prelude::*;

use super::Life;
use super::application::{Account, Cache, KEYS, Ledger, Part, SET};
use super::model::{Model, Stamp, model};
use super::plan::Service;

/// A client waits up to this long between two requests.
const PAUSE_MAX: Duration = Duration::from_millis(500);
/// The same in steps with faults, which take much longer.
const PAUSE_MAX_IN_FAULTS: Duration = Duration::from_millis(1500);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Tree,
    Set,
    Cache,
    Account,
    Ledger,
}

impl Life {
    pub(super) async fn run_clients(&self, service: Service, is_over: &CancellationToken) {
        if service == Service::Closed {
            return;
        }
        let mut targets = vec![Target::Tree, Target::Cache, Target::Account, Target::Ledger];
        if service != Service::WithoutSet && self.orders().shards > 0 {
            targets.push(Target::Set);
        }
        let pause_max = if service == Service::Interrupted { PAUSE_MAX_IN_FAULTS } else { PAUSE_MAX };
        join_all(targets.into_iter().map(|target| self.run_client(target, pause_max, is_over))).await;
    }

    async fn run_client(&self, target: Target, pause_max: Duration, is_over: &CancellationToken) {
        while !is_over.is_cancelled() {
            let ready = self.cluster.ready_nodes();
            if !ready.is_empty() {
                self.send_through(&self.pick(&ready), target).await;
            }
            is_over.run_until_cancelled(self.sleep_up_to(pause_max)).await;
        }
    }

    async fn send_through(&self, node: &Node, target: Target) {
        let sent_at = self.begun.elapsed();
        let sent = self.send(node, target).await;
        model(|model| {
            model.events.absences.handle_wait(&format!("{target:?}"), self.begun.elapsed() - sent_at);
        });

        self.check_health(node, target, sent_at, &sent);

        let Err(err) = sent else { return };
        let failure = format!("{target:?} through {} at {sent_at:.3?}: {err}", node.name());
        tracing::info!(failure);
        model(|model| model.events.failed_calls.push(failure));
    }

    pub(super) async fn send(&self, node: &Node, target: Target) -> Result<()> {
        let next = || model(Model::next_stamp);
        match target {
            Target::Tree => {
                let name = self.pick(&["import", "import/read", "import/write"]);
                let child = node.child::<Part>(name);
                child.cast().note(name.to_owned(), expect_cast(node, target))?;
                child.write(name.to_owned(), next()).await.map(drop)
            }
            Target::Set => {
                let key = self.pick(&KEYS);
                let shard = node.shard::<Part>(SET, key);
                shard.cast().note(key.to_owned(), expect_cast(node, target))?;
                shard.write(key.to_owned(), next()).await.map(drop)
            }
            Target::Cache => {
                let cache = node.worker::<Cache>("cache");
                cache.cast().note(expect_cast(node, target))?;
                cache.note(next()).await
            }
            Target::Account => {
                write("account", async |stamp| node.entity::<Account>("account").write(stamp).await).await
            }
            Target::Ledger => {
                write("ledger", async |stamp| node.worker::<Ledger>("ledger").write(stamp).await).await
            }
        }
    }
}

pub(super) fn expect_cast(node: &Node, target: Target) -> Stamp {
    let stamp = model(Model::next_stamp);
    model(|model| model.events.open_casts.insert(stamp, format!("{target:?} from {}", node.name())));
    stamp
}

/// Makes a call that stores a value and returns the previous one.
async fn write(id: &str, call: impl AsyncFnOnce(Stamp) -> Result<Stamp>) -> Result<()> {
    let stamp = model(|model| model.offer(id));
    let previous = call(stamp).await?;
    model(|model| {
        if previous == stamp {
            model.events.doubles.push(format!("{id} has applied the write {stamp} twice"));
        }
        model.handle_found(id, previous);
        model.handle_stored(id, stamp);
    });
    Ok(())
}
