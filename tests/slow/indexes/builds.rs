//! Deploys that add, change and remove an index.

use std::cell::Cell;

use futures_util::future::try_join_all;
use tokio::time::sleep;
use tumen::Builder;
use tumen::index::Index;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::worker::StoredState;

use super::keys;
use crate::http_client::http;
use crate::{SECOND, assert_fails};

#[derive(Default, Serialize, Deserialize)]
pub(super) struct Parcel {
    pub(super) weight: u64,
    note: String,
}

#[tumen::entity("parcel")]
impl Parcel {
    pub(super) fn weigh(&mut self, weight: u64, note_len: usize) {
        self.weight = weight;
        self.note = "x".repeat(note_len);
    }

    pub(super) fn expire(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.remind("end", SECOND / 10)
    }

    fn on_reminder(&mut self, cx: &mut EntityContext<Self>) {
        cx.delete();
    }
}

pub(super) type ByWeight = Index<Parcel, u64>;

pub(super) const WEIGHT: ByWeight = Index::new("weight", |parcel, values| values.add(parcel.weight));
/// The same index after a change that its version doesn't announce.
pub(super) const DOUBLED: ByWeight = Index::new("weight", |parcel, values| values.add(2 * parcel.weight));
const UP_TO_WEIGHT: ByWeight =
    Index::new("up-to", |parcel, values| values.add(Vec::from_iter(0..parcel.weight)));

pub(super) fn with_index(node: Builder, index: Option<ByWeight>) -> Builder {
    node.entity::<Parcel>(move |e| index.into_iter().fold(e, |e, index| e.index(index)))
}

async fn one_node(index: Option<ByWeight>, weights: &[u64]) -> TestCluster {
    let cluster =
        TestCluster::new(1).seed(4).disks().start(move |node| with_index(node, index).partitions(1)).await;
    let node = cluster.node(0);
    let weigh =
        async |(key, weight): (usize, &u64)| node.entity::<Parcel>(key.to_string()).weigh(*weight, 0).await;
    try_join_all(weights.iter().enumerate().map(weigh)).await.unwrap();
    cluster
}

async fn deploy(cluster: &TestCluster, index: Option<ByWeight>) -> Node {
    cluster.deploy(move |node| with_index(node, index).partitions(1));
    cluster.rolling_restart().await;
    sleep(2 * SECOND).await;
    cluster.node(0)
}

#[tokio::test]
async fn a_build_names_the_entities_that_stop_it_until_they_are_mended() {
    let mut weights = vec![64; 140];
    weights[98..100].fill(65);
    let cluster = one_node(None, &weights).await;
    assert_fails(UP_TO_WEIGHT.find(&cluster.node(0), ..).await, "finish the deploy");

    let node = deploy(&cluster, Some(UP_TO_WEIGHT)).await;
    assert_fails(
        UP_TO_WEIGHT.find(&node, ..).await,
        r#"the entity "98" cannot be indexed: it has 65 values"#,
    );
    let status = node.admin().indexes().await.remove(0);
    assert!(status.ready == 0 && status.indexed > 100 && status.failed.len() == 2, "{status:?}");
    let is_reported = || node.health().reasons.iter().any(|reason| reason.code() == "indexes_not_ready");
    assert!(is_reported());

    node.entity::<Parcel>("98").weigh(1, 0).await.unwrap();
    node.entities::<Parcel>().delete("99").await.unwrap();
    sleep(2 * SECOND).await;
    assert_eq!(UP_TO_WEIGHT.find(&node, ..).count().await.unwrap(), 138 * 64 + 1);
    assert!(!is_reported());
}

#[tokio::test]
async fn a_build_continues_after_a_restart_and_a_removed_index_frees_its_space() {
    thread_local!(static LIGHT_SEEN: Cell<usize> = const { Cell::new(0) });
    let index = ByWeight::new("up-to", |parcel, values| {
        LIGHT_SEEN.set(LIGHT_SEEN.get() + usize::from(parcel.weight == 1));
        values.add(Vec::from_iter(0..parcel.weight));
    });
    // The first round has the 256 keys up to "59".
    let mut weights = [1; 300];
    weights[6..10].fill(2);
    weights[60..99].fill(2);
    weights[99] = 65;
    let cluster = one_node(None, &weights).await;

    let before = deploy(&cluster, Some(index)).await.admin().indexes().await;
    assert!(before[0].indexed == 256 && LIGHT_SEEN.take() >= 255, "{before:?}");
    assert_eq!(deploy(&cluster, Some(index)).await.admin().indexes().await, before);
    assert!(LIGHT_SEEN.get() < 128, "only a sample is read again: {}", LIGHT_SEEN.get());

    let storage = async || http(&cluster, 0, "GET /cluster/storage", &[], "").await.1;
    assert!(storage().await.contains("tumen.indexes"));
    deploy(&cluster, None).await;
    sleep(30 * SECOND).await;
    let storage = storage().await;
    assert!(storage.contains("parcel") && !storage.contains("tumen."), "{storage}");
}

#[tokio::test]
async fn health_is_degraded_while_only_some_nodes_have_an_index() {
    let cluster = TestCluster::new(2).seed(1).start(|node| with_index(node, None)).await;
    let is_reported =
        |number| cluster.node(number).health().reasons.iter().any(|it| it.code() == "indexes_not_ready");
    cluster.deploy(|node| with_index(node, Some(WEIGHT)));

    for (number, is_rejected) in [(0, true), (1, false)] {
        cluster.restart(number).await;
        cluster.settle().await;
        sleep(3 * SECOND).await;

        assert_eq!(WEIGHT.find(&cluster.node(0), ..).await.is_err(), is_rejected);
        assert_eq!([is_reported(0), is_reported(1)], [is_rejected; 2]);
    }
}

#[tokio::test]
async fn a_function_that_changes_unannounced_is_found_out() {
    let cluster = one_node(Some(WEIGHT), &[1, 2, 3]).await;
    let node = deploy(&cluster, Some(DOUBLED)).await;
    assert_eq!(keys(DOUBLED.find(&node, 4..)).await, "12");

    // No row is missing now, but some are left over.
    let heavy = ByWeight::new("weight", |parcel, values| values.add((parcel.weight == 3).then_some(6_u64)));
    let node = deploy(&cluster, Some(heavy)).await;
    assert_eq!(keys(heavy.find(&node, ..)).await, "2");
}

#[tokio::test]
async fn verification_names_a_wrong_entity_and_rebuilds_the_index() {
    thread_local!(static TARE: Cell<u64> = const { Cell::new(0) });
    let impure = ByWeight::new("weight", |parcel, values| values.add(parcel.weight + TARE.get()));
    let cluster = one_node(Some(impure), &[1]).await;
    cluster.assert_indexes().await;

    TARE.set(10);
    let check = cluster.node(0).admin().verify_indexes().await.unwrap().remove(0);
    assert_eq!((check.wrong, check.wrong_keys), (1, vec!["0".to_owned()]));
    cluster.assert_indexes().await;
    assert_eq!(keys(impure.find(&cluster.node(0), 11)).await, "0");
}

#[tokio::test]
async fn a_migration_and_a_changed_body_rebuild_the_index() {
    macro_rules! release {
        ($name:ident, $factor:literal) => {
            #[derive(Default, Serialize, Deserialize)]
            struct $name(u64);

            #[tumen::entity("parcel")]
            impl $name {
                const STATE_VERSION: u32 = 1;

                fn migrate(_: u32, state: StoredState<'_>) -> Result<Self> {
                    Ok(Self(1000 * state.read::<Parcel>()?.weight))
                }

                #[index]
                fn price(&self) -> u64 {
                    self.0 * $factor
                }
            }
        };
    }
    release!(Cheap, 2);
    release!(Dear, 3);
    const GRAMS: Index<Cheap, u64> = Index::new("weight", |parcel, values| values.add(parcel.0));

    let cluster = one_node(Some(WEIGHT), &[1]).await;
    cluster.deploy(|node| node.entity::<Cheap>(|e| e.index(GRAMS)).partitions(1));
    cluster.rolling_restart().await;
    cluster.assert_indexes().await;
    let node = cluster.node(0);
    assert_eq!(keys(GRAMS.find(&node, 1000)).await, "0");
    assert_eq!(keys(node.find::<Cheap>().by_price(2000)).await, "0");
    assert_fails(node.find::<Dear>().by_price(..).await, "another version");
}
