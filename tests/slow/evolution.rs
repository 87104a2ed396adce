//! Each change of a type that the guide lists, deployed forward, back and forward again, with writes while both versions run.
//! The changed type lies at each depth of an entity's state and of a replicated worker's.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::worker::StoredState;

use crate::assert_fails;

const KEYS: u8 = 8;

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct Old {
    id: u8,
    count: u64,
    removed: u32,
    #[serde(alias = "amount")]
    balance: u32,
    number: u32,
    plain: u32,
    status: OldStatus,
    left: u8,
    right: u8,
}

#[derive(Clone, Default, Serialize, Deserialize)]
enum OldStatus {
    #[default]
    Open,
    Paid,
    #[serde(other)]
    Unknown,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct New {
    id: u8,
    count: u64,
    added: String,
    #[serde(alias = "balance")]
    amount: u32,
    number: u64,
    #[serde(default = "some")]
    plain: Option<u32>,
    status: NewStatus,
    right: u8,
    left: u8,
}

/// The old version can't read `None`.
const fn some() -> Option<u32> {
    Some(0)
}

#[derive(Clone, Default, Serialize, Deserialize)]
enum NewStatus {
    Refunded {
        cents: u32,
    },
    Disputed,
    Paid,
    #[default]
    Open,
}

trait Item: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    fn count(&mut self) -> &mut u64;
}

impl Item for Old {
    fn count(&mut self) -> &mut u64 {
        &mut self.count
    }
}

impl Item for New {
    fn count(&mut self) -> &mut u64 {
        &mut self.count
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Places<T> {
    field: T,
    list: Vec<T>,
    map: BTreeMap<String, T>,
    option: Option<T>,
    payload: Option<std::result::Result<T, ()>>,
}

const SLOTS: [&str; 5] = ["/field", "/list/0", "/map/key", "/option", "/payload/Ok"];

impl<T: Item> Places<T> {
    fn of(json: &str) -> Self {
        // An edited struct keeps its unknown data only if it has an id.
        let item = |id: u8| {
            let mut fields: Value = serde_json::from_str(json).unwrap();
            fields["id"] = json!(id);
            serde_json::from_value::<T>(fields).unwrap()
        };
        let map = [("key".into(), item(3))].into();
        Self { field: item(1), list: vec![item(2)], map, option: Some(item(4)), payload: Some(Ok(item(5))) }
    }

    fn counts(&mut self) -> impl Iterator<Item = &mut u64> {
        let Self { field, list, map, option, payload } = self;
        let items = list.iter_mut().chain(map.values_mut()).chain(option).chain(payload.iter_mut().flatten());
        items.chain([field]).map(Item::count)
    }

    fn count(&mut self) {
        self.counts().for_each(|count| *count += 1);
    }
}

messages! {
    Set(String, String) -> ();
    Count(String) -> ();
    Read(String) -> String;
}

impl<T: Item> Entity for Places<T> {
    const KIND: &'static str = "places";
}

impl<T: Item> EntityHandler<Set> for Places<T> {
    async fn handle(&mut self, Set(_, json): Set, _: &mut EntityContext<Self>) -> Result<()> {
        *self = Self::of(&json);
        Ok(())
    }
}

impl<T: Item> EntityHandler<Count> for Places<T> {
    async fn handle(&mut self, _: Count, _: &mut EntityContext<Self>) -> Result<()> {
        self.count();
        Ok(())
    }
}

impl<T: Item> EntityQuery<Read> for Places<T> {
    fn query(&self, _: Read) -> Result<String> {
        Ok(json!(self).to_string())
    }
}

#[derive(Default, Serialize, Deserialize)]
struct ByKey<T>(BTreeMap<String, Places<T>>);

#[derive(Serialize, Deserialize)]
enum Change<T> {
    Put(String, Places<T>),
    Count(String),
    ResetCounts(String),
}

impl<T: Item> Worker for ByKey<T> {
    const KIND: &'static str = "by-key";
}

impl<T: Item> Replicated for ByKey<T> {
    type Change = Change<T>;

    fn apply(&mut self, change: Change<T>) {
        match change {
            Change::Put(key, places) => drop(self.0.insert(key, places)),
            Change::Count(key) => self.0.entry(key).or_default().count(),
            Change::ResetCounts(key) => self.0.entry(key).or_default().counts().for_each(|count| *count = 0),
        }
    }
}

impl<T: Item> ByKey<T> {
    /// A worker rejects a whole value that could overwrite unknown data, but still accepts an operation.
    fn put_or(&mut self, cx: &mut Context<Self>, put: Change<T>, operation: Change<T>) -> Result<()> {
        match cx.commit(self, put) {
            Err(err) if err.to_string().contains("--drop-unknown-fields") => cx.commit(self, operation),
            committed => committed,
        }
    }
}

impl<T: Item> Handle<Set> for ByKey<T> {
    async fn handle(&mut self, Set(key, json): Set, cx: &mut Context<Self>) -> Result<()> {
        self.put_or(cx, Change::Put(key.clone(), Places::of(&json)), Change::ResetCounts(key))
    }
}

/// Counts in both usual ways: by an operation, and by replacing the whole value.
impl<T: Item> Handle<Count> for ByKey<T> {
    async fn handle(&mut self, Count(key): Count, cx: &mut Context<Self>) -> Result<()> {
        let mut places = self.0[&key].clone();
        places.count();
        if places.field.count().is_multiple_of(3) {
            return cx.commit(self, Change::Count(key));
        }
        self.put_or(cx, Change::Put(key.clone(), places), Change::Count(key))
    }
}

impl<T: Item> Query<Read> for ByKey<T> {
    fn query(&self, Read(key): Read) -> Result<String> {
        Ok(json!(self.0[&key]).to_string())
    }
}

fn version<T: Item>(mut node: Builder) -> Builder {
    for root in ["places", "by-key", "by-key.Change.Put.1"] {
        for slot in ["field", "list", "map", "option", "payload.Ok"] {
            node = node
                .removed(format!("{root}.{slot}.removed"))
                .removed(format!("{root}.{slot}.status.Unknown"));
        }
    }
    node.partitions(3)
        .entity::<Places<T>>(|e| e.handles::<Set>().handles::<Count>().queries::<Read>())
        .replicated::<ByKey<T>>(|w| w.handles::<Set>().handles::<Count>().queries::<Read>())
}

struct Application {
    cluster: TestCluster,
    count: u64,
}

impl Application {
    async fn set(&mut self, item: &Value) {
        let node = &self.cluster.any_node();
        let set = async |key: String| {
            let set = || Set(key.clone(), item.to_string());
            node.entity::<Places<Old>>(&key).call(set()).await.unwrap();
            node.call(&key, set()).await.unwrap();
        };
        join_all((0..KEYS).map(|key| set(key.to_string()))).await;
        self.count = 0;
    }

    /// Replaces one node after the other, and counts after each.
    async fn deploy(&mut self, version: fn(Builder) -> Builder) {
        self.cluster.deploy(version);
        for number in 0..3 {
            self.cluster.restart(number).await;
            self.cluster.settle().await;
            let node = &self.cluster.any_node();
            let count = async |key: String| {
                node.entity::<Places<Old>>(&key).call(Count(key.clone())).await.unwrap();
                node.call(&key, Count(key.clone())).await.unwrap();
            };
            join_all((0..KEYS).map(|key| count(key.to_string()))).await;
            self.count += 1;
        }
    }

    /// Checks the count and these fields of each item.
    async fn expect(&self, fields: &Value, step: &str) {
        let node = self.cluster.any_node();
        for key in (0..KEYS).map(|key| key.to_string()) {
            let entity = node.entity::<Places<Old>>(&key).query(Read(key.clone())).await.unwrap();
            for (owner, state) in
                [("entity", entity), ("worker", node.call(&key, Read(key.clone())).await.unwrap())]
            {
                let state: Value = serde_json::from_str(&state).unwrap();
                for place in SLOTS {
                    let item = state.pointer(place).unwrap();
                    assert_eq!(item["count"], self.count, "{step}: {owner} {key}{place}");
                    for (name, value) in fields.as_object().unwrap() {
                        assert_eq!(&item[name], value, "{step}: {owner} {key}{place}/{name}");
                    }
                }
            }
        }
    }
}

/// Each pair has a value as one version writes it, and as the other one reads it.
async fn forward_back_forward([old, old_as_new]: [Value; 2], [new, new_as_old]: [Value; 2]) {
    let cluster = TestCluster::new(3).seed(34).start(version::<Old>).await;
    let mut application = Application { cluster, count: 0 };
    application.set(&old).await;
    application.deploy(version::<New>).await;
    application.expect(&old_as_new, "forward").await;
    application.set(&new).await;
    application.deploy(version::<Old>).await;
    application.expect(&new_as_old, "back").await;
    application.deploy(version::<New>).await;
    application.expect(&new, "forward again").await;
    application.cluster.assert_invariants();
}

macro_rules! changes {
    ($($name:ident: $old:tt => $old_as_new:tt, $new:tt => $new_as_old:tt;)*) => {$(
        #[tokio::test]
        async fn $name() {
            forward_back_forward([json!($old), json!($old_as_new)], [json!($new), json!($new_as_old)]).await;
        }
    )*};
}

changes! {
    a_field_is_added: {} => { "added": "" }, { "added": "vip" } => {};
    a_field_is_removed: { "removed": 7 } => {}, {} => { "removed": 7 };
    a_field_is_renamed: { "balance": 100 } => { "amount": 100 }, { "amount": 200 } => { "balance": 200 };
    a_number_is_widened: { "number": 1 } => { "number": 1 }, { "number": 70_000 } => { "number": 70_000 };
    a_value_becomes_an_option: { "plain": 1 } => { "plain": 1 }, { "plain": 2 } => { "plain": 2 };
    a_variant_is_added: {} => { "status": "Open" }, { "status": { "Refunded": { "cents": 250 } } } => { "status": "Unknown" };
    a_unit_variant_is_added: {} => { "status": "Open" }, { "status": "Disputed" } => { "status": "Unknown" };
    fields_and_variants_are_reordered:
        { "left": 1, "right": 2, "status": "Paid" } => { "left": 1, "right": 2, "status": "Paid" },
        { "left": 3, "right": 4, "status": "Open" } => { "left": 3, "right": 4, "status": "Open" };
}

/// Defines a version of an account, which adds to one field and replies with the balance.
macro_rules! account {
    ($name:ident $fields:tt, $sum:ident, $balance:ident $(, $extra:item)*) => {
        #[derive(Default, Serialize, Deserialize)]
        struct $name $fields

        impl Entity for $name {
            const KIND: &'static str = "account";
            $($extra)*
        }

        impl EntityHandler<Visit> for $name {
            async fn handle(&mut self, _: Visit, _: &mut EntityContext<Self>) -> Result<u32> {
                self.$sum += 1;
                Ok(self.$balance)
            }
        }

        impl $name {
            fn register(node: Builder) -> Builder {
                // These versions leave the states that programs wrote before the cluster recorded names.
                node.partitions(3).entity::<Self>(|e| e.handles::<Visit>()).without_recorded_types()
            }
        }
    };
}

messages! {
    Visit -> u32;
}

account!(
    WithoutAlias {
        #[serde(default)]
        balance: u32,
        visits: u32
    },
    visits,
    balance
);
account!(
    Renamed {
        #[serde(alias = "balance")]
        amount: u32,
        visits: u32
    },
    amount,
    amount
);
// What 0.1.1 stored after a version without the alias had changed the state of `Renamed`.
account!(BothNames { balance: u32, visits: u32, amount: u32 }, amount, amount);
account!(
    Migrated { cents: u32 },
    cents,
    cents,
    const STATE_VERSION: u32 = 1;,
    fn migrate(_: u32, state: StoredState<'_>) -> Result<Self> {
        Ok(Self { cents: 100 * state.read::<Renamed>()?.amount })
    }
);

async fn visit_with(cluster: &TestCluster, version: fn(Builder) -> Builder, key: &str) -> Result<u32> {
    cluster.deploy(version);
    cluster.rolling_restart().await;
    cluster.node(0).entity::<Renamed>(key).call(Visit).await
}

#[tokio::test]
async fn a_renamed_field_survives_a_version_that_lacks_the_alias() {
    let cluster = TestCluster::new(3).seed(35).start(Renamed::register).await;
    assert_eq!(cluster.node(0).entity::<Renamed>("ann").call(Visit).await.unwrap(), 1);
    assert_eq!(visit_with(&cluster, WithoutAlias::register, "ann").await.unwrap(), 0);
    assert_eq!(visit_with(&cluster, Renamed::register, "ann").await.unwrap(), 2);
}

#[tokio::test]
async fn a_state_with_both_names_of_a_field_opens_and_migrates() {
    let cluster = TestCluster::new(3).seed(36).start(BothNames::register).await;
    for key in ["ann", "ben"] {
        assert_eq!(cluster.node(0).entity::<Renamed>(key).call(Visit).await.unwrap(), 1);
    }
    assert_eq!(visit_with(&cluster, Renamed::register, "ann").await.unwrap(), 2);
    assert_eq!(cluster.node(1).entities::<Renamed>().get("ben").await.unwrap().unwrap().amount, 1);
    assert_eq!(visit_with(&cluster, Migrated::register, "ben").await.unwrap(), 101);
}

#[tokio::test]
async fn the_state_version_is_raised() {
    let cluster = TestCluster::new(3).seed(37).start(Renamed::register).await;
    let keys: Vec<String> = (0..KEYS).map(|key| key.to_string()).collect();
    let visit = async |key: &String| cluster.node(0).entity::<Renamed>(key).call(Visit).await;
    assert!(join_all(keys.iter().map(visit)).await.iter().all(Result::is_ok));
    cluster.deploy(Migrated::register);
    cluster.restart(0).await;
    cluster.settle().await;
    let (migrated, others): (Vec<_>, Vec<_>) = keys.iter().partition(|key| cluster.primary_of(key) == 0);
    assert_eq!((visit(migrated[0]).await.unwrap(), visit(others[0]).await.unwrap()), (101, 2));
    assert_fails(
        visit_with(&cluster, Renamed::register, migrated[0]).await,
        "STATE_VERSION 1, this program 0",
    );
    assert_eq!(visit_with(&cluster, Migrated::register, migrated[0]).await.unwrap(), 102);
    assert_eq!(visit(others[0]).await.unwrap(), 201);
}
