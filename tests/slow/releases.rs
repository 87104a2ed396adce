//! A random series of releases of one application, deployed under load. Kinds, messages, fields and variants are added,
//! removed, renamed and taken back. After each deploy all data is compared with a model.
//!
//! `TUMEN_RELEASE_RUNS` sets the number of seeds.

mod desks;

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use self::desks::Desks;
use crate::SECOND;
use crate::kinds::{self, Kind, Sums};

const KEYS: usize = 6;
const DEPLOYS: usize = 6;

#[tokio::test]
async fn a_random_series_of_releases_keeps_all_data() {
    for seed in 0..std::env::var("TUMEN_RELEASE_RUNS").map_or(2, |runs| runs.parse().unwrap()) {
        let cluster = TestCluster::new(3).seed(seed).start(|node| node.partitions(3)).await;
        let mut model = Model::default();
        let mut release = Release::default();
        for nth in 0..=DEPLOYS {
            // The last release reads everything that any other one wrote.
            let next = if nth < DEPLOYS { Release::random(&cluster) } else { Release::complete() };
            eprintln!("seed {seed}: {next:?}");
            deploy(&cluster, &mut model, &release, &next).await;
            if cluster.random(4) == 0 {
                cluster.random_fault().await;
            }
            model.compare(&cluster.any_node(), &next).await;
            release = next;
        }
        cluster.assert_invariants();
    }
}

/// Replaces one node after the other, while a client on another node uses the messages of that node's release.
async fn deploy(cluster: &TestCluster, model: &mut Model, old: &Release, new: &Release) {
    let setup = new.clone();
    cluster.deploy(move |node| setup.register(node.partitions(3)));
    let shared: Vec<Kind> = old.kinds.iter().copied().filter(|kind| new.kinds.contains(kind)).collect();
    for number in 0..3 {
        let client = (number + 1) % 3;
        let node = cluster.node(client);
        let used = if client < number { new } else { old };
        let load = async {
            for _ in 0..4 {
                model.sums.add_and_check(&node, &shared).await;
                model.change(cluster, &node, used, [old, new]).await;
                tokio::time::sleep(SECOND / 5).await;
            }
        };
        tokio::join!(load, cluster.restart(number));
        cluster.settle().await;
    }
    for _ in 0..4 {
        model.change(cluster, &cluster.any_node(), new, [new, new]).await;
    }
}

/// One version of the application.
#[derive(Clone, Debug, Default)]
struct Release {
    /// Kinds whose types never change.
    kinds: Vec<Kind>,
    /// Kinds that store accounts.
    stores: Vec<Store>,
    shape: Shape,
    deposit: DepositType,
    desk: Option<desks::Version>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Store {
    Entity,
    Worker,
}

/// The type of an account.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Shape {
    #[default]
    Plain,
    Grown,
    Renamed,
    Shrunk,
}

/// The type of the message that adds to a balance.
#[derive(Clone, Copy, Debug, Default)]
enum DepositType {
    #[default]
    First,
    Moved,
    Renamed,
}

impl Release {
    fn random(cluster: &TestCluster) -> Self {
        let Self { mut kinds, mut stores, .. } = Self::complete();
        kinds.retain(|_| cluster.random(2) > 0);
        stores.retain(|_| cluster.random(5) > 0);
        let shape = [Shape::Plain, Shape::Grown, Shape::Renamed, Shape::Shrunk][cluster.random(4)];
        let deposit = [DepositType::First, DepositType::Moved, DepositType::Renamed][cluster.random(3)];
        let desk =
            [None, Some(desks::Version::Plain), Some(desks::Version::Noted)][cluster.random(7).div_ceil(3)];
        Self { kinds, stores, shape, deposit, desk }
    }

    fn complete() -> Self {
        let kinds = vec![Kind::Bonus, Kind::Credits, Kind::Wallet];
        Self {
            kinds,
            stores: vec![Store::Entity, Store::Worker],
            shape: Shape::Grown,
            desk: Some(desks::Version::Noted),
            ..Self::default()
        }
    }

    fn has(&self, store: Store, action: Action) -> bool {
        self.stores.contains(&store) && self.shape.has(action)
    }

    fn register(&self, node: Builder) -> Builder {
        // Releases drop kinds on purpose, and may bring new ones in the same deploy.
        let node = ["bonus", "credits", "wallet", "account", "books", "desk"]
            .into_iter()
            .fold(node, Builder::removed_kind);
        let node = kinds::register(node, &self.kinds);
        let node = self.desk.iter().fold(node, |node, desk| desk.register(node));
        let node = match self.shape {
            Shape::Plain => self.register_shape::<Plain>(node),
            Shape::Grown => self.register_shape::<Grown>(node),
            Shape::Renamed => self.register_shape::<Renamed>(node),
            Shape::Shrunk => self.register_shape::<Shrunk>(node),
        };
        // The shapes follow each other in any order, so that each meets the unknown data of all others.
        node.without_recorded_types()
    }

    fn register_shape<A: Account>(&self, node: Builder) -> Builder {
        macro_rules! with_messages {
            ($handlers:ident) => {{
                let mut handlers = match self.deposit {
                    DepositType::First => $handlers.handles::<Deposit>(),
                    DepositType::Moved => $handlers.handles::<moved::Deposit>(),
                    DepositType::Renamed => $handlers.handles::<Credit>(),
                };
                if self.shape.has(Action::Visit) {
                    handlers = handlers.handles::<Visit>();
                }
                if self.shape.has(Action::Annotate) {
                    handlers = handlers.handles::<Annotate>();
                }
                if self.shape.has(Action::Refund) {
                    handlers = handlers.handles::<Refund>();
                }
                handlers.queries::<Read>()
            }};
        }
        self.stores.iter().fold(node, |node, store| match store {
            Store::Entity => node.entity::<One<A>>(|handlers| with_messages!(handlers)),
            Store::Worker => node.replicated::<Books<A>>(|handlers| with_messages!(handlers)),
        })
    }
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Deposit,
    Visit,
    Annotate,
    Refund,
}

impl Shape {
    fn has(self, action: Action) -> bool {
        match action {
            Action::Deposit => true,
            Action::Visit => self != Self::Shrunk,
            Action::Annotate => self != Self::Plain,
            Action::Refund => matches!(self, Self::Grown | Self::Renamed),
        }
    }
}

/// What all acknowledged calls amount to.
#[derive(Default)]
struct Model {
    sums: Sums,
    desks: Desks,
    accounts: BTreeMap<(Store, usize), Expected>,
}

#[derive(Default)]
struct Expected {
    balance: u64,
    visits: u64,
    note: u64,
    refund: Option<u64>,
}

impl Model {
    /// Sends a random message of the release `used` to each account. Only a message that a running release doesn't know,
    /// or that could overwrite unknown data, may be rejected.
    async fn change(&mut self, cluster: &TestCluster, node: &Node, used: &Release, running: [&Release; 2]) {
        if let Some(desk) = used.desk.filter(|_| running.iter().all(|release| release.desk.is_some())) {
            self.desks.change(cluster, node, desk).await;
        }
        let accounts = used.stores.iter().flat_map(|store| (0..KEYS).map(|key| (*store, key)));
        let actions = [Action::Deposit, Action::Visit, Action::Annotate, Action::Refund];
        let calls: Vec<_> = accounts
            .map(|account| (account, actions[cluster.random(4)], 1 + cluster.random(1000) as u64))
            .filter(|(_, action, _)| used.shape.has(*action))
            .collect();
        let sent = calls.iter().map(|(account, action, number)| send(node, used, *account, *action, *number));
        for (result, (account, action, number)) in join_all(sent).await.into_iter().zip(calls) {
            if let Err(err) = result {
                // A worker's change replaces a whole account, which may have data of another shape.
                let could_overwrite =
                    account.0 == Store::Worker && err.to_string().contains("--drop-unknown-fields");
                let must_work =
                    !could_overwrite && running.iter().all(|release| release.has(account.0, action));
                assert!(!must_work && err.changed() == Some(false), "{action:?} of {account:?}: {err}");
                continue;
            }
            let expected = self.accounts.entry(account).or_default();
            match action {
                Action::Deposit => expected.balance += number,
                Action::Visit => expected.visits += number,
                Action::Annotate => expected.note = number,
                Action::Refund => expected.refund = Some(number),
            }
        }
    }

    /// Compares everything that a release can read.
    async fn compare(&mut self, node: &Node, release: &Release) {
        self.sums.add_and_check(node, &release.kinds).await;
        if release.desk.is_some() {
            self.desks.compare(node).await;
        }
        for (store, key) in release.stores.iter().flat_map(|store| (0..KEYS).map(|key| (*store, key))) {
            let Expected { balance, visits, note, refund } = *self.accounts.entry((store, key)).or_default();
            let status = match refund {
                None => json!("Open"),
                Some(cents) if release.shape.has(Action::Refund) => json!({"Refunded": {"cents": cents}}),
                Some(_) => json!("Unknown"),
            };
            let expected = match release.shape {
                Shape::Plain => json!({"balance": balance, "visits": visits, "status": status}),
                Shape::Grown => json!({"balance": balance, "visits": visits, "note": note, "status": status}),
                Shape::Renamed => json!({"cents": balance, "visits": visits, "note": note, "status": status}),
                Shape::Shrunk => json!({"cents": balance, "note": note, "status": status}),
            };
            let key = key.to_string();
            let found = match store {
                Store::Entity => node.entity::<One<Grown>>(&key).query(Read(key.clone())).await,
                Store::Worker => node.call(&key, Read(key.clone())).await,
            };
            let found: Value = serde_json::from_str(&found.unwrap()).unwrap();
            assert_eq!(found, expected, "account {key} in the {store:?}");
        }
    }
}

async fn send(
    node: &Node,
    used: &Release,
    account: (Store, usize),
    action: Action,
    number: u64,
) -> Result<()> {
    let key = account.1.to_string();
    macro_rules! call {
        ($message:path) => {
            match account.0 {
                Store::Entity => node.entity::<One<Grown>>(&key).call($message(key.clone(), number)).await,
                Store::Worker => node.call(&key, $message(key.clone(), number)).await,
            }
        };
    }
    match (action, used.deposit) {
        (Action::Deposit, DepositType::First) => call!(Deposit),
        (Action::Deposit, DepositType::Moved) => call!(moved::Deposit),
        (Action::Deposit, DepositType::Renamed) => call!(Credit),
        (Action::Visit, _) => call!(Visit),
        (Action::Annotate, _) => call!(Annotate),
        (Action::Refund, _) => call!(Refund),
    }
}

messages! {
    Deposit(String, u64) -> ();
    Visit(String, u64) -> ();
    Annotate(String, u64) -> ();
    Refund(String, u64) -> ();
    Read(String) -> String;
}

mod moved {
    use tumen::prelude::*;

    #[derive(Serialize, Deserialize)]
    pub(super) struct Deposit(pub(super) String, pub(super) u64);

    impl Message for Deposit {
        type Reply = ();
    }
}

#[derive(Serialize, Deserialize)]
struct Credit(String, u64);

impl Message for Credit {
    type Reply = ();

    fn name() -> &'static str {
        "slow::releases::Deposit"
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
enum FewStates {
    #[default]
    Open,
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Default, Serialize, Deserialize)]
enum AllStates {
    Refunded {
        cents: u64,
    },
    #[default]
    Open,
}

trait Account: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    fn act(&mut self, action: Action, number: u64);
}

/// Defines a shape: the present and the other name of its balance, its further fields, and what its actions do to them.
macro_rules! shape {
    ($name:ident, $balance:ident or $alias:literal, { $($field:ident: $type:ty),* },
     |$this:ident, $number:ident| $($action:ident => $effect:expr),*) => {
        #[derive(Clone, Default, Serialize, Deserialize)]
        #[serde(default)]
        struct $name {
            #[serde(alias = $alias)]
            $balance: u64,
            $($field: $type),*
        }

        impl Account for $name {
            fn act(&mut self, action: Action, $number: u64) {
                let $this = self;
                match action {
                    Action::Deposit => $this.$balance += $number,
                    $(Action::$action => $effect,)*
                    #[allow(unreachable_patterns, reason = "some shapes have all actions")]
                    _ => unreachable!("this release doesn't register {action:?}"),
                }
            }
        }
    };
}

shape!(Plain, balance or "cents", { visits: u64, status: FewStates }, |it, n| Visit => it.visits += n);
shape!(Grown, balance or "cents", { visits: u64, note: u64, status: AllStates }, |it, n|
    Visit => it.visits += n, Annotate => it.note = n, Refund => it.status = AllStates::Refunded { cents: n });
shape!(Renamed, cents or "balance", { status: AllStates, note: u64, visits: u64 }, |it, n|
    Visit => it.visits += n, Annotate => it.note = n, Refund => it.status = AllStates::Refunded { cents: n });
shape!(Shrunk, cents or "balance", { note: u64, status: FewStates }, |it, n| Annotate => it.note = n);

/// An entity that is one account.
#[derive(Default, Serialize, Deserialize)]
struct One<A>(A);

impl<A: Account> Entity for One<A> {
    const KIND: &'static str = "account";
}

impl<A: Account> EntityQuery<Read> for One<A> {
    fn query(&self, _: Read) -> Result<String> {
        Ok(json!(self.0).to_string())
    }
}

/// A replicated worker with the accounts of a partition.
#[derive(Default, Serialize, Deserialize)]
struct Books<A>(BTreeMap<String, A>);

impl<A: Account> Worker for Books<A> {
    const KIND: &'static str = "books";
}

impl<A: Account> Replicated for Books<A> {
    type Change = (String, A);

    fn apply(&mut self, (key, account): Self::Change) {
        self.0.insert(key, account);
    }
}

impl<A: Account> Query<Read> for Books<A> {
    fn query(&self, Read(key): Read) -> Result<String> {
        Ok(json!(self.0.get(&key).cloned().unwrap_or_default()).to_string())
    }
}

macro_rules! handlers {
    ($($message:ty => $action:ident),*) => {$(
        impl<A: Account> EntityHandler<$message> for One<A> {
            async fn handle(&mut self, message: $message, _: &mut EntityContext<Self>) -> Result<()> {
                self.0.act(Action::$action, message.1);
                Ok(())
            }
        }

        impl<A: Account> Handle<$message> for Books<A> {
            async fn handle(&mut self, message: $message, cx: &mut Context<Self>) -> Result<()> {
                let mut account = self.0.get(&message.0).cloned().unwrap_or_default();
                account.act(Action::$action, message.1);
                cx.commit(self, (message.0, account))
            }
        }
    )*};
}
handlers!(Deposit => Deposit, moved::Deposit => Deposit, Credit => Deposit, Visit => Visit, Annotate => Annotate, Refund => Refund);
