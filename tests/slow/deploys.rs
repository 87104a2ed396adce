//! Rolling deploys that change an entity's type, or add the first entity to an application.

use futures_util::future::join_all;
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::worker::StoredState;

use crate::{SECOND, assert_fails};

#[derive(Default, Serialize, Deserialize)]
struct First {
    visits: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Grown {
    #[serde(default)]
    note: String,
    visits: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Migrated(u64);

messages! {
    Visit -> u64;
    Note(String) -> String;
}

impl Entity for First {
    const KIND: &'static str = "guest";
}

impl Entity for Grown {
    const KIND: &'static str = "guest";
}

impl Entity for Migrated {
    const KIND: &'static str = "guest";
    const STATE_VERSION: u32 = 1;

    fn migrate(_: u32, state: StoredState<'_>) -> Result<Self> {
        Ok(Self(state.read::<First>()?.visits))
    }
}

macro_rules! counts_visits {
    ($($entity:ident.$field:tt)*) => {$(
        impl EntityHandler<Visit> for $entity {
            async fn handle(&mut self, _: Visit, _: &mut EntityContext<Self>) -> Result<u64> {
                self.$field += 1;
                Ok(self.$field)
            }
        }
    )*};
}
counts_visits!(First.visits Grown.visits Migrated.0);

impl EntityHandler<Note> for Grown {
    async fn handle(&mut self, Note(note): Note, _: &mut EntityContext<Self>) -> Result<String> {
        Ok(std::mem::replace(&mut self.note, note))
    }
}

fn first(node: Builder) -> Builder {
    node.entity::<First>(|e| e.handles::<Visit>())
}

fn grown(node: Builder) -> Builder {
    node.entity::<Grown>(|e| e.handles::<Visit>().handles::<Note>())
}

#[tokio::test]
async fn a_field_is_added_and_the_deploy_is_taken_back_and_nothing_is_lost() {
    let cluster = TestCluster::new(3).seed(3).start(first).await;
    let mut visits = 0;
    let mut deploy = async |version: fn(Builder) -> Builder| {
        cluster.deploy(version);
        for number in 0..3 {
            let client = cluster.node((number + 1) % 3);
            let load = async {
                for _ in 0..10 {
                    visits += 1;
                    let visit = async |guest: u8| {
                        client.entity::<First>(guest.to_string()).call(Visit).await.unwrap()
                    };
                    assert_eq!(join_all((0..20).map(visit)).await, [visits; 20]);
                    tokio::time::sleep(SECOND / 20).await;
                }
            };
            tokio::join!(load, cluster.restart(number));
            cluster.settle().await;
        }
    };
    let note = async |guest: u8| {
        cluster.node(0).entity::<Grown>(guest.to_string()).call(Note("vip".into())).await.unwrap()
    };
    deploy(grown).await;
    assert_eq!(join_all((0..20).map(note)).await, [""; 20]);
    deploy(first).await;
    deploy(grown).await;
    assert_eq!(join_all((0..20).map(note)).await, ["vip"; 20], "the first version kept the field");
    cluster.assert_invariants();
}

#[tokio::test]
async fn a_state_is_migrated_when_it_is_used_and_only_that_entity_is_closed_to_the_previous_version() {
    let cluster = TestCluster::new(3).seed(4).start(first).await;
    let visit = async |guest: &str| cluster.node(0).entity::<First>(guest).call(Visit).await;
    assert_eq!((visit("ann").await.unwrap(), visit("ben").await.unwrap()), (1, 1));
    cluster.deploy(|node| node.entity::<Migrated>(|e| e.handles::<Visit>()));
    cluster.rolling_restart().await;
    assert_eq!(visit("ann").await.unwrap(), 2);
    cluster.deploy(first);
    cluster.rolling_restart().await;
    assert_fails(visit("ann").await, "STATE_VERSION 1, this program 0; it stays stored");
    assert_eq!(visit("ben").await.unwrap(), 2);
}

/// Its name comes after that of the entities' worker.
impl Worker for First {
    const KIND: &'static str = "visits";
}

impl Replicated for First {
    type Change = u64;

    fn apply(&mut self, visits: u64) {
        self.visits = visits;
    }
}

impl Handle<Visit> for First {
    async fn handle(&mut self, _: Visit, cx: &mut Context<Self>) -> Result<u64> {
        cx.commit(self, self.visits + 1).map(|()| self.visits)
    }
}

#[tokio::test]
async fn an_application_with_replicated_workers_gets_its_first_entity() {
    let before = |node: Builder| node.partitions(1).replicated::<First>(|w| w.handles::<Visit>());
    let cluster = TestCluster::new(3).seed(5).start(before).await;
    // With this many entries the log is trimmed, so restarted nodes need a state snapshot.
    const MANY: u64 = 5500;
    let worker = async |_| cluster.node(0).call("any", Visit).await.unwrap();
    let entity = async |_| cluster.node(0).entity::<First>("ann").call(Visit).await.unwrap();
    join_all((0..MANY).map(worker)).await;
    for has_entities in [true, false, true] {
        cluster.deploy(move |node| if has_entities { first(before(node)) } else { before(node) });
        cluster.rolling_restart().await;
    }
    join_all((0..MANY).map(entity)).await;
    cluster.rolling_restart().await;
    assert_eq!((worker(0).await, entity(0).await), (MANY + 1, MANY + 1));
}

#[tokio::test]
async fn the_first_entity_runs_on_the_first_node_of_its_deploy_and_outlives_it() {
    let cluster = TestCluster::new(3).seed(6).start(Builder::kv).await;
    cluster.deploy(|node| first(node.kv()));
    cluster.restart(0).await;
    cluster.settle().await;
    let key = (0..100).map(|n| n.to_string()).find(|key| cluster.primary_of(key) == 0).unwrap();
    assert_eq!(cluster.node(0).entity::<First>(&key).call(Visit).await.unwrap(), 1);
    cluster.rolling_restart().await;
    assert_eq!(cluster.node(0).entity::<First>(&key).call(Visit).await.unwrap(), 2);
}
