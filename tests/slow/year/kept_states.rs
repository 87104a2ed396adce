//! The states of failed children stay, until an operator or their kind's retention deletes them.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;
use tumen::names::Name;
use tumen::prelude::*;
use tumen::supervision::Supervision;
use tumen::testing::TestCluster;
use tumen_core::names::directory_of;
use tumen_core::names::registry::meta::META_MAX;

use super::used;
use crate::SECOND;
use crate::http_client::http;

const HOUR: Duration = Duration::from_secs(3600);

struct Job;

#[tumen::child("job")]
impl Job {
    async fn start(fails: bool, cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.save(&1).await?;
        if fails { Err(Error::failed("bad input")) } else { Ok(Self) }
    }
}

struct Import;

#[tumen::child("import")]
impl Import {
    const SUPERVISION: Supervision = Supervision::new().keep_state_for(HOUR);

    async fn start(cx: &mut ChildContext<Self>) -> Result<Self> {
        cx.save(&1).await?;
        if cx.shard().is_some() {
            return Ok(Self);
        }
        cx.spawn_child::<Job>(format!("{}/step", cx.name()), false).await?;
        Err(Error::failed("bad input"))
    }
}

fn setup(node: tumen::Builder) -> tumen::Builder {
    node.partitions(1).health_interval(SECOND).register::<Job>().register::<Import>()
}

async fn kept(node: &Node) -> Vec<String> {
    sleep(SECOND).await;
    node.admin().kept_states().into_iter().map(|state| state.name).collect()
}

#[tokio::test]
async fn an_operator_deletes_by_kind_and_age() {
    let cluster = TestCluster::new(3).seed(1).start(setup).await;
    let node = cluster.node(0);
    for name in ["old", "revived"] {
        node.spawn_child::<Job>(name, true).await.unwrap_err();
    }
    cluster.advance(48 * HOUR).await;
    node.spawn_child::<Job>("new", true).await.unwrap_err();
    node.spawn_child::<Job>("revived", false).await.unwrap();
    sleep(11 * SECOND).await;
    assert_eq!(kept(&node).await, ["new", "old"]);

    let delete = async |body| http(&cluster, 1, "POST /cluster/child-states/delete", &[], body).await;
    assert_eq!(delete(r#"{"kind":"job"}"#).await.0, 400);
    assert_eq!(delete(r#"{"kind":"jobb","older_than_ms":0}"#).await.0, 404);
    assert_eq!(delete(r#"{"kind":"import","older_than_ms":0}"#).await.1, r#"{"deleted":0}"#);
    assert_eq!(delete(r#"{"kind":"job","older_than_ms":86400000}"#).await.1, r#"{"deleted":1}"#);
    assert_eq!(kept(&node).await, ["new"]);

    assert_eq!(node.admin().delete_kept_states("job", Duration::ZERO).await.unwrap(), 1);
    assert!(kept(&node).await.is_empty());
    assert!(node.runtime().names().table().has_state(&Name::new("revived").unwrap()));
}

#[tokio::test]
async fn a_retention_deletes_a_tree_and_spares_a_paused_set() {
    let cluster = TestCluster::new(3).seed(2).start(|node| setup(node).shards::<Import>("set", 1, ())).await;
    let node = cluster.node(0);
    sleep(SECOND).await;
    node.admin().pause_shards("set").await.unwrap();
    let paused = kept(&node).await;
    assert_eq!(paused.len(), 1);

    node.spawn_child::<Import>("a", ()).await.unwrap_err();
    cluster.advance(HOUR - 60 * SECOND).await;
    sleep(11 * SECOND).await;
    assert_eq!(kept(&node).await, ["a", "a/step", &paused[0]]);

    sleep(60 * SECOND).await;
    assert_eq!(kept(&node).await, paused);
}

#[tokio::test]
async fn health_and_the_gauge_warn_before_a_directory_is_full() {
    let cluster = TestCluster::new(1).seed(3).start(setup).await;
    let node = cluster.node(0);
    let is_low = || node.health().reasons.iter().any(|reason| reason.code() == "directory_low");
    let directory = directory_of(&Name::new("a").unwrap());
    let all = (0..).map(|nth| Name::new(format!("k{nth}")).unwrap());
    let mut names = all.filter(|name| directory_of(name) == directory);

    // Plain keys fill most of it, because they cost less time than children.
    let keys: Vec<Name> = names.by_ref().take(META_MAX * 4 / 5 - 20).collect();
    for keys in keys.chunks(500) {
        let puts = keys.iter().map(|key| node.runtime().names().put_meta(key, "1".into(), 5 * SECOND));
        join_all(puts).await.into_iter().for_each(|put| assert!(put.is_ok(), "{put:?}"));
    }
    sleep(3 * SECOND).await;
    assert!(!is_low());

    for name in names.take(20) {
        node.spawn_child::<Job>(name.as_bytes(), true).await.unwrap_err();
    }
    sleep(3 * SECOND).await;
    assert!(is_low());
    assert!(used(&cluster, "metadata_keys").await > 0.8);

    assert_eq!(node.admin().delete_kept_states("job", Duration::ZERO).await.unwrap(), 20);
    sleep(3 * SECOND).await;
    assert!(!is_low());
}
