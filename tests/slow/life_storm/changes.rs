//! Transfers that fail halfway. An error may say "nothing changed" only if no debit of its transfer has taken effect.

use std::collections::BTreeSet;

use futures_util::future::join_all;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tumen::prelude::*;

use super::Life;
use super::application::{Account, Cache, KEYS, Ledger, Part};
use super::clients::Target;
use super::model::{Model, Stamp, model};
use super::plan::Service;
use super::promises::Verdict;
use crate::SECOND;

const TARGETS: [Target; 4] = [Target::Tree, Target::Cache, Target::Account, Target::Ledger];

/// How a transfer fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Fault {
    Debit,
    Credit,
    MissingReceiver,
}

const FAULTS: [Fault; 3] = [Fault::Debit, Fault::Credit, Fault::MissingReceiver];

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Till {
    debits: BTreeSet<Stamp>,
}

#[tumen::entity("till")]
impl Till {
    /// Also rejects the debit of a handler that runs again after a failover.
    fn book(&mut self, stamp: Stamp, is_allowed: bool) -> Result<()> {
        if is_allowed && self.debits.insert(stamp) { Ok(()) } else { Err(Error::rejected("no")) }
    }

    fn has(&self, stamp: Stamp) -> bool {
        self.debits.contains(&stamp)
    }
}

/// The handler of each transfer.
pub(super) async fn transfer(node: &Node, stamp: Stamp, fault: Fault) -> Result<()> {
    till_of(node, stamp).book(stamp, fault != Fault::Debit).await?;
    sleep(SECOND / 50).await;
    if fault == Fault::MissingReceiver {
        return node.existing_entity::<Till>("missing").book(stamp, true).await;
    }
    till_of(node, stamp + 1).book(stamp, false).await
}

impl Life {
    /// Returns the transfers whose errors have said that nothing changed.
    pub(super) async fn run_transfers(
        &self,
        service: Service,
        is_over: &CancellationToken,
    ) -> Vec<(Stamp, Error)> {
        let mut unchanged = Vec::new();
        while service != Service::Closed && !is_over.is_cancelled() {
            let ready = self.cluster.ready_nodes();
            if !ready.is_empty() {
                let failed =
                    join_all(TARGETS.map(|target| send(self.pick(&ready), target, self.pick(&FAULTS)))).await;
                unchanged.extend(failed.into_iter().filter(|(_, error)| error.changed() == Some(false)));
            }
            is_over.run_until_cancelled(self.sleep_up_to(2 * SECOND)).await;
        }
        unchanged
    }

    /// At rest the errors are also exact, so that "unknown" is no way to pass.
    pub(super) async fn check_transfers(&self, unchanged: Vec<(Stamp, Error)>) -> Verdict {
        let node = self.cluster.any_node();
        let is_debited = async |stamp| till_of(&node, stamp).has(stamp).await.map_err(|err| err.to_string());
        for (stamp, error) in unchanged {
            if is_debited(stamp).await? {
                return Err(format!("the transfer {stamp} is debited, but its error denies that: {error}"));
            }
        }

        for target in TARGETS {
            let (stamp, error) = send(node.clone(), target, self.pick(&FAULTS)).await;
            let changed = error.changed();
            if is_debited(stamp).await? == (changed == Some(false)) {
                return Err(format!(
                    "a transfer through {target:?} wrongly has changed {changed:?}: {error}"
                ));
            }
        }
        Ok(())
    }
}

async fn send(node: Node, target: Target, fault: Fault) -> (Stamp, Error) {
    let stamp = model(Model::next_stamp);
    let result = match target {
        Target::Tree | Target::Set => node.child::<Part>("import/read").transfer(stamp, fault).await,
        Target::Cache => node.worker::<Cache>("cache").transfer(stamp, fault).await,
        Target::Account => node.entity::<Account>("teller").transfer(stamp, fault).await,
        Target::Ledger => node.worker::<Ledger>("ledger").transfer(stamp, fault).await,
    };
    (stamp, result.expect_err("each transfer fails"))
}

fn till_of(node: &Node, stamp: Stamp) -> EntityRef<Till> {
    node.entity(KEYS[stamp as usize % KEYS.len()])
}
