//! The end of each life: a backup under load at a random moment, and its restore in place or into a cluster of another shape.
//! The restored cluster must be in a state in which the original could have crashed. The restore of one busy entity comes first.

pub(crate) mod business;
pub(crate) mod chains;
pub(crate) mod subscriptions;
pub(crate) mod wallets;

use std::cell::RefCell;
use std::collections::BTreeSet;

use tokio::time::sleep;
use tumen::testing::TestCluster;

use self::business::{CHARGES, Consumer, Customer, Issuer, USERS, Visitor, outside};
use self::chains::Chain;
use self::subscriptions::{Subscriber, check_purchases};
use self::wallets::restore_a_busy_wallet;
use super::{Life, Platform};
use crate::SECOND;
use crate::backup_client::{Backup, Existing, Operator};

const CUSTOMERS: u32 = 24;
const SUBSCRIBERS: usize = 6;
/// Number of records in the queue. The consumer needs longer for them than the load lasts.
const RECORDS: u64 = 200;

impl Life {
    pub(super) async fn live_through_disaster(self) {
        outside(std::mem::take);
        let cluster = &self.cluster;
        cluster.set_latency(SECOND / 1000 * self.pick(&[1, 2, 5]));
        let mut broken = Vec::from_iter(restore_a_busy_wallet(cluster).await.err());

        let chains = [Chain::new(cluster, "chain-a").await, Chain::new(cluster, "chain-b").await];
        self.begin_business().await;

        let has_fault = cluster.numbers().len() >= 3 && cluster.random(3) == 0;
        let failures = RefCell::new(Vec::new());
        let note = |reason| failures.borrow_mut().push(reason);
        let backup = tokio::select! {
            biased;
            _ = async { tokio::join!(biased; chains[0].run(cluster, note), chains[1].run(cluster, note)) } => unreachable!(),
            backup = self.back_up_beside(has_fault) => backup,
        };
        assert!(has_fault || failures.borrow().is_empty(), "writes failed beside a backup: {failures:?}");
        // The clients' last requests end.
        sleep(SECOND).await;

        let cluster = self.restore_somewhere(&backup).await;
        sleep(SECOND).await;
        outside(|outside| outside.issues_tickets = false);
        sleep(15 * SECOND).await;

        for chain in &chains {
            broken.extend(chain.check(&cluster).await.err());
        }
        broken.extend(check_queue(&cluster).await.err());
        broken.extend(check_tickets(&cluster).await.err());
        broken.extend(check_bills().err());
        broken.extend(check_purchases(SUBSCRIBERS).err());
        broken.extend(check_tokens().err());
        assert!(broken.is_empty(), "after the disaster: {}", broken.join("; "));
        cluster.assert_invariants();
    }

    async fn begin_business(&self) {
        let node = self.cluster.any_node();
        for number in 0..CUSTOMERS {
            let due_in = SECOND / 100 * self.cluster.random(400) as u32;
            node.entity::<Customer>(format!("customer-{number}")).subscribe(number, due_in).await.unwrap();
        }
        for number in 0..SUBSCRIBERS {
            let length = SECOND / 100 * self.cluster.random(300) as u32;
            node.entity::<Subscriber>(format!("subscriber-{number}")).start_trial(length).await.unwrap();
        }
        node.spawn_child::<Consumer>("consumer", self.pick(&[1_u64, 1, 50])).await.unwrap();
        node.spawn_child::<Issuer>("issuer", ()).await.unwrap();
        outside(|outside| outside.queue_len = RECORDS);
        outside(|outside| outside.issues_tickets = true);
    }

    /// Takes a backup, perhaps while a node freezes, and lets the application continue for a while.
    async fn back_up_beside(&self, has_fault: bool) -> Backup {
        self.sleep_up_to(2 * SECOND).await;
        let freezing = async {
            if has_fault {
                self.sleep_up_to(SECOND / 20).await;
                self.cluster.freeze(self.pick(&self.cluster.numbers()[1..]));
                sleep(2 * SECOND).await;
                self.cluster.heal();
            }
        };
        let (backup, ()) = tokio::join!(biased; Operator::of(&self.cluster).back_up(), freezing);
        self.sleep_up_to(2 * SECOND).await;
        self.cluster.settle().await;
        backup
    }

    async fn restore_somewhere(self, backup: &Backup) -> TestCluster {
        if self.cluster.random(2) == 0 {
            eprintln!("a restore in place");
            Operator::of(&self.cluster).restore(backup, Existing::Replace).await;
            return self.cluster;
        }

        let partitions = self.pick(&[1, 3, 5]);
        eprintln!("a restore into {partitions} partitions");
        let seed = self.cluster.seed();
        let platform = self.platform;
        let setup = self.orders().release.setup(platform);
        let now = self.cluster.any_node().now();
        self.cluster.kill_all().await;
        drop(self);

        // The new cluster was founded before the old one issued its last tokens.
        let builder = match platform {
            Platform::Disks => TestCluster::new(3).disks(),
            Platform::Pods => TestCluster::new(2).fleet().arbiter(),
        };
        let cluster = builder
            .seed(seed)
            .start(move |node| setup(node).partitions(partitions).await_restore(true))
            .await;
        for number in cluster.numbers() {
            cluster.set_clock(number, now + SECOND);
        }
        let is_paused = cluster.any_node().runtime().lease_guard().restore_pause().blocks_calls();
        assert!(is_paused, "the new cluster doesn't await its restore");

        // As with `--without ledger`, whose whole states fit only the same number of partitions.
        let mut backup = backup.clone();
        backup.kinds.retain(|(kind, _)| kind != "ledger");
        Operator::of(&cluster).restore(&backup, Existing::Empty).await;
        cluster
    }
}

async fn check_queue(cluster: &TestCluster) -> Result<(), String> {
    let mut counted = 0;
    for user in 0..USERS {
        counted += cluster.any_node().entity::<Visitor>(format!("user-{user}")).visits().await.unwrap();
    }
    if counted == RECORDS { Ok(()) } else { Err(format!("{counted} of {RECORDS} records count")) }
}

async fn check_tickets(cluster: &TestCluster) -> Result<(), String> {
    let last = outside(|outside| outside.last_ticket);
    assert!(last > 0);
    for ticket in 1..=last {
        if cluster.any_node().entity::<Visitor>(format!("ticket-{ticket}")).visits().await.unwrap() > 1 {
            return Err(format!("the ticket {ticket} was issued twice"));
        }
    }
    Ok(())
}

fn check_bills() -> Result<(), String> {
    let charges = outside(|outside| outside.charges.clone());
    let wrong =
        (0..CUSTOMERS).filter(|number| charges.get(number).map_or(0, BTreeSet::len) != CHARGES).count();
    if wrong > 0 {
        return Err(format!("{wrong} of {CUSTOMERS} customers have not paid exactly once"));
    }

    let ids: BTreeSet<&u128> = charges.values().flatten().collect();
    if ids.len() == CUSTOMERS as usize * CHARGES { Ok(()) } else { Err("two charges share an id".to_owned()) }
}

fn check_tokens() -> Result<(), String> {
    let tokens = outside(|outside| outside.tokens.clone());
    if tokens.is_sorted_by(|one, next| one < next) {
        Ok(())
    } else {
        Err(format!("the tokens were {tokens:?}"))
    }
}
