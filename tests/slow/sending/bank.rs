//! A bank keeps its total through faults.

use std::cell::Cell;
use std::collections::BTreeMap;

use futures_util::future::{join, join_all};

use super::*;

pub(super) const ACCOUNTS: usize = 8;
const OPENING: u64 = 1000;
pub(super) const TOTAL: u64 = ACCOUNTS as u64 * OPENING;

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: u64,
    is_open: bool,
    /// Numbers of the transfers to and from each other account, which show their order.
    sent: BTreeMap<String, u64>,
    received: BTreeMap<String, u64>,
    disorders: u64,
}

messages! {
    Open -> ();
    Transfer(String, u64) -> ();
    TransferByCall(String, u64) -> ();
    Deposit(String, u64, u64) -> ();
}

impl Entity for Account {
    const KIND: &'static str = "account";

    async fn on_returned(&mut self, returned: Returned, _: &mut EntityContext<Self>) -> Result<()> {
        let Deposit(_, _, amount) = returned.message().unwrap();
        self.balance += amount;
        Ok(())
    }
}

impl EntityHandler<Open> for Account {
    async fn handle(&mut self, _: Open, _: &mut EntityContext<Self>) -> Result<()> {
        (self.balance, self.is_open) = (OPENING, true);
        Ok(())
    }
}

impl EntityHandler<Transfer> for Account {
    async fn handle(&mut self, Transfer(to, amount): Transfer, cx: &mut EntityContext<Self>) -> Result<()> {
        self.balance = self.balance.checked_sub(amount).ok_or_else(|| Error::rejected("too little"))?;
        let number = *self.sent.entry(to.clone()).and_modify(|sent| *sent += 1).or_insert(1);
        let from = cx.key().to_owned();
        cx.send::<Self>(to, Deposit(from, number, amount))
    }
}

impl EntityHandler<TransferByCall> for Account {
    async fn handle(
        &mut self,
        TransferByCall(to, amount): TransferByCall,
        cx: &mut EntityContext<Self>,
    ) -> Result<()> {
        self.balance -= amount;
        cx.entity::<Self>(to).call(Deposit(String::new(), 0, amount)).await
    }
}

impl EntityHandler<Deposit> for Account {
    async fn handle(
        &mut self,
        Deposit(from, number, amount): Deposit,
        _: &mut EntityContext<Self>,
    ) -> Result<()> {
        if !self.is_open {
            return Err(Error::rejected("no such account"));
        }
        self.disorders +=
            u64::from(number > 0 && self.received.insert(from, number).unwrap_or(0) + 1 != number);
        self.balance += amount;
        Ok(())
    }
}

pub(super) fn accounts(node: Builder) -> Builder {
    node.entity::<Account>(|e| {
        e.handles::<Open>().handles::<Transfer>().handles::<TransferByCall>().handles::<Deposit>()
    })
}

fn name(number: usize) -> String {
    format!("account-{number}")
}

pub(super) async fn open(cluster: &TestCluster) {
    for number in 0..ACCOUNTS {
        cluster.node(0).entity::<Account>(name(number)).call(Open).await.unwrap();
    }
    sleep(SECOND / 4).await;
}

async fn pay(node: &Node, from: usize, to: usize, amount: u64) -> Result<()> {
    node.entity::<Account>(name(from)).call(Transfer(name(to), amount)).await
}

/// Pays from four clients until `work` has finished. A ninth of the payments goes to an account that doesn't exist.
/// Returns the number that were acknowledged.
pub(super) async fn pay_during<T>(
    cluster: &TestCluster,
    pause: Duration,
    work: impl Future<Output = T>,
) -> (T, usize) {
    let is_done = Cell::new(false);
    let paid = Cell::new(0);
    let client = async |_| {
        while !is_done.get() {
            let node = cluster.node(cluster.random(3));
            let amount = cluster.random(9) as u64 + 1;
            let result = pay(&node, cluster.random(ACCOUNTS), cluster.random(ACCOUNTS + 1), amount).await;
            paid.set(paid.get() + usize::from(result.is_ok()));
            sleep(pause).await;
        }
    };
    let work = async {
        let result = work.await;
        is_done.set(true);
        result
    };
    (join(work, join_all((0..4).map(client))).await.0, paid.get())
}

/// Returns the total once all messages have arrived, and checks that each came once and in order.
pub(super) async fn total(cluster: &TestCluster) -> u64 {
    drain(cluster).await;
    let mut all = BTreeMap::new();
    for number in 0..ACCOUNTS {
        all.insert(
            name(number),
            cluster.any_node().entities::<Account>().get(&name(number)).await.unwrap().unwrap(),
        );
    }
    for (to, account) in &all {
        assert_eq!(account.disorders, 0, "{to}");
        for (from, sender) in &all {
            assert_eq!(sender.sent.get(to), account.received.get(from), "from {from} to {to}");
        }
    }
    assert_eq!(backlog(cluster).await.dead, 0);
    assert_eq!(gaps(cluster).await, [0, 0]);
    all.values().map(|account| account.balance).sum()
}

/// The numbers of messages that arrived without their cause, and of those that are missing.
async fn gaps(cluster: &TestCluster) -> [u64; 2] {
    let check = cluster.any_node().admin().check_messages().await.unwrap();
    assert!(check.unanswered.is_empty() && check.uncounted == 0, "{check:?}");
    [check.gaps.iter().map(|gap| gap.without_cause).sum(), check.gaps.iter().map(|gap| gap.missing).sum()]
}

#[tokio::test]
async fn outboxes_and_inboxes_agree_while_messages_travel() {
    let cluster = TestCluster::new(3).seed(3).start(accounts).await;
    open(&cluster).await;
    let checks = async {
        for _ in 0..30 {
            assert_eq!(gaps(&cluster).await, [0, 0]);
            sleep(SECOND / 100).await;
        }
    };
    let ((), paid) = pay_during(&cluster, Duration::from_millis(1), checks).await;
    assert!(paid > 50, "{paid}");
}

#[tokio::test]
async fn a_recovery_shows_the_messages_that_lost_their_cause_or_their_effect() {
    let cluster =
        TestCluster::new(3).seed(4).disks().start(|node| accounts(node).set("replication", "1")).await;
    open(&cluster).await;
    let survivor = cluster.primary_of(name(0));
    let lost = (1..ACCOUNTS).find(|number| cluster.primary_of(name(*number)) != survivor).unwrap();
    let node = cluster.node(survivor);
    for (from, to) in [(lost, 0), (0, lost), (lost, 0), (0, lost), (lost, 0)] {
        pay(&node, from, to, 100).await.unwrap();
    }
    assert_eq!(total(&cluster).await, TOTAL);
    let mut stopped = std::collections::BTreeSet::new();
    for number in (0..3).filter(|number| *number != survivor) {
        stopped.insert(cluster.node(number).name().clone());
        cluster.crash(number).await;
    }
    sleep(10 * SECOND).await;
    node.admin().recover_cluster(&stopped, false).await.unwrap();
    cluster.settle().await;
    assert_eq!(gaps(&cluster).await, [3, 2]);

    // Further messages hide nothing.
    node.entity::<Account>(name(lost)).call(Open).await.unwrap();
    for _ in 0..4 {
        pay(&node, lost, 0, 1).await.unwrap();
        pay(&node, 0, lost, 1).await.unwrap();
        assert_eq!(gaps(&cluster).await, [3, 2]);
    }
    cluster.restart(survivor).await;
    cluster.settle().await;
    assert_eq!(gaps(&cluster).await, [3, 2]);
}

/// `TUMEN_LONG=1` runs 200 seeds. `TUMEN_BANK_SEEDS=FROM..TO` chooses them.
#[tokio::test]
async fn the_total_is_exact_after_faults_in_every_mode() {
    let chosen = std::env::var("TUMEN_BANK_SEEDS").ok().map(|text| {
        let (from, to) = text.split_once("..").unwrap();
        from.parse().unwrap()..to.parse().unwrap()
    });
    let usual = tumen_harness::shallow_or_deep(1, 4);
    for seed in chosen.unwrap_or(0..tumen_harness::quick_or_long(usual, 200)) {
        let mode = [Mode::Sync, Mode::Async, Mode::Strong, Mode::Sync][seed as usize % 4];
        let options = if seed % 4 >= 2 { TestCluster::new(3).disks() } else { TestCluster::new(3) };
        let cluster = options.seed(seed).start(move |node| accounts(node).mode(mode).partitions(4)).await;
        open(&cluster).await;
        let faults = async {
            for _ in 0..4 {
                cluster.random_fault().await;
            }
            if mode == Mode::Strong {
                cluster.crash_all().await;
                cluster.restart_all().await;
            }
        };
        let ((), paid) = pay_during(&cluster, SECOND / 20, faults).await;
        assert!(paid > 50, "seed {seed}: {paid}");
        assert_eq!(total(&cluster).await, TOTAL, "seed {seed}");
        cluster.assert_invariants();
    }
}

#[tokio::test]
async fn three_accounts_that_pay_each_other_are_never_rejected_and_never_wait() {
    let cluster = TestCluster::new(3).seed(1).start(accounts).await;
    open(&cluster).await;
    let client = async |nth: usize| {
        for _ in 0..20 {
            let begun = Instant::now();
            pay(&cluster.node(nth % 3), nth % 3, (nth + 1 + nth / 3 % 2) % 3, 1).await.unwrap();
            assert!(begun.elapsed() < SECOND / 20, "{:?}", begun.elapsed());
        }
    };
    join_all((0..96).map(client)).await;
    sleep(SECOND / 20).await;
    assert_eq!(backlog(&cluster).await.waiting, 0);
    assert_eq!(total(&cluster).await, TOTAL);
}

#[tokio::test]
async fn running_handlers_twice_repeats_no_message_and_no_nested_call() {
    let cluster = TestCluster::new(1).seed(2).handlers_twice().start(accounts).await;
    open(&cluster).await;
    pay(&cluster.node(0), 0, 1, 5).await.unwrap();
    pay(&cluster.node(0), 0, ACCOUNTS, 7).await.unwrap();
    assert_eq!(total(&cluster).await, TOTAL);
    cluster.node(0).entity::<Account>(name(0)).call(TransferByCall(name(1), 5)).await.unwrap();
    assert_eq!(total(&cluster).await, TOTAL);
    cluster.node(0).entity::<Account>(name(0)).send(TransferByCall(name(1), 5)).await.unwrap();
    assert_eq!(total(&cluster).await, TOTAL);
}
