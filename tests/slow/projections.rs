//! Projections under faults, in restores, in large builds and alongside older nodes.

#[path = "../applications/projections/application.rs"]
#[allow(dead_code, reason = "the program `applications` uses the rest")]
mod application;

use futures_util::future::join_all;
use serde_json::Value;
use tokio::time::sleep;
use tumen::Builder;
use tumen::testing::TestCluster;

use self::application::{Database, Fault, PARTITIONS, Seen, add, cart, catch_up, events, recreate};
use crate::SECOND;
use crate::http_client::http;

const ENTITIES: &str = "/backup/kinds/tumen.entities";

async fn request(cluster: &TestCluster, line: &str, body: &str) -> Value {
    let (status, text) = http(cluster, 0, line, &[], body).await;
    assert!(status < 300, "{line}: {status} {text}");
    serde_json::from_str(&text).unwrap_or_default()
}

async fn back_up(cluster: &TestCluster) -> String {
    let cut = &request(cluster, "POST /backup/cuts", "").await["cut"];
    let mut records = String::new();
    for index in 0..PARTITIONS {
        let (_, text) =
            http(cluster, 0, &format!("GET {ENTITIES}/partition-{index}?cut={cut}"), &[], "").await;
        records.extend(text.split_inclusive('\n').filter(|line| !line.starts_with(r#"{"end""#)));
    }
    records
}

/// Makes the requests of `tumen restore --replace`.
async fn roll_back(cluster: &TestCluster, records: &str) {
    let begin =
        async || request(cluster, "POST /restore", r#"{"backup": "monday", "overwrite": true}"#).await;
    let id = &begin().await["id"];
    for index in 0..PARTITIONS {
        let line = format!("POST {ENTITIES}/partition-{index}/clear?restore={id}");
        let mut cleared = request(cluster, &line, "{}").await;
        while !cleared["after"].is_null() {
            cleared = request(cluster, &line, &cleared.to_string()).await;
        }
    }

    request(cluster, &format!("DELETE /backup/messages?restore={id}"), "").await;

    let id = &begin().await["id"];
    request(cluster, &format!("DELETE /backup/messages?restore={id}"), "").await;
    request(cluster, &format!("POST {ENTITIES}?restore={id}"), records).await;
    let id = &request(cluster, &format!("POST /restore/children?restore={id}"), "").await["id"];
    request(cluster, &format!("DELETE /restore?restore={id}"), "").await;
}

#[tokio::test]
async fn faults_neither_lose_nor_reorder_a_change() {
    for seed in tumen_harness::storm_seeds(0, 25) {
        let database = Database::new();
        let cluster = TestCluster::new(3).seed(seed).disks().start(database.program(Some(1))).await;
        let keys = ["a", "b", "c", "d"];
        let mut expected = [const { Vec::new() }; 4];

        for _ in 0..4 {
            database.set([Fault::None, Fault::Down, Fault::LosesAnswers][cluster.random(3)]);
            for cents in 0..40 {
                let nth = cluster.random(keys.len());
                let cart = cart(&cluster, keys[nth]);
                if cluster.random(6) == 0 && matches!(expected[nth].last(), Some(Seen::Event(_))) {
                    cart.erase().await.unwrap();
                    expected[nth].push(Seen::Deleted);
                } else {
                    cart.add(cents).await.unwrap();
                    expected[nth].push(Seen::Event(cents));
                }
            }
            cluster.random_fault().await;
            cluster.settle().await;
        }

        database.set(Fault::None);
        database.assert_equals(&cluster, &keys).await;
        assert_eq!(keys.map(|key| database.applied(key)), expected, "seed {seed}");
    }
}

#[tokio::test]
async fn positions_grow_although_the_clock_goes_back() {
    let database = Database::new();
    let cluster = TestCluster::new(1).seed(1).disks().start(database.program(Some(1))).await;
    add(&cluster, "ann", [1]).await;
    cart(&cluster, "ann").erase().await.unwrap();
    catch_up(&cluster).await;

    recreate(&cluster, database.program(Some(1))).await;
    cluster.set_clock(0, cluster.node(0).now() - 3600 * SECOND);
    add(&cluster, "ann", [2]).await;
    catch_up(&cluster).await;
    assert_eq!(database.applied("ann"), [Seen::Event(1), Seen::Deleted, Seen::Event(2)]);
}

#[tokio::test]
async fn a_restore_takes_the_table_back_to_the_backup() {
    let database = Database::new();
    let cluster = TestCluster::new(3).seed(1).start(database.program(Some(1))).await;
    add(&cluster, "short", 1..=3).await;
    add(&cluster, "long", 1..=10).await;
    add(&cluster, "deleted-later", [4]).await;
    catch_up(&cluster).await;
    database.set(Fault::Down);
    add(&cluster, "deleted-before", [5]).await;
    cart(&cluster, "deleted-before").erase().await.unwrap();
    let records = back_up(&cluster).await;

    database.set(Fault::None);
    for key in ["short", "long", "new", "new-and-deleted"] {
        add(&cluster, key, [100]).await;
    }
    cart(&cluster, "deleted-later").erase().await.unwrap();
    catch_up(&cluster).await;
    database.set(Fault::Down);
    cart(&cluster, "new-and-deleted").erase().await.unwrap();
    add(&cluster, "short", [200]).await;

    roll_back(&cluster, &records).await;
    database.set(Fault::None);
    let keys = ["short", "long", "deleted-later", "deleted-before", "new", "new-and-deleted"];
    database.assert_equals(&cluster, &keys).await;
    assert_eq!(database.applied("long").last(), Some(&Seen::State(55)));
    assert_eq!(database.applied("new"), [Seen::Event(100), Seen::DeletedAfterGap]);
    drop(cluster);

    let database = Database::new();
    let cluster = TestCluster::new(1).seed(2).start(database.program(Some(1))).await;
    roll_back(&cluster, &records).await;
    database.assert_equals(&cluster, &keys).await;
    assert_eq!(database.applied("deleted-before")[..2], [Seen::Event(5), Seen::Deleted]);
}

#[tokio::test]
async fn a_rolling_deploy_adds_a_projection_under_load() {
    let database = Database::new();
    let cluster = TestCluster::new(3).seed(1).disks().start(database.program(None)).await;
    let keys: Vec<String> = (0..12).map(|key| key.to_string()).collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();

    for version in [Some(1), None, Some(2)] {
        cluster.deploy(database.program(version));
        let writing = async {
            for cents in 0..150 {
                sleep(SECOND / 50).await;
                let Some(node) = cluster.ready_nodes().pop() else { continue };
                let cart = node.entity::<application::Cart>(keys[cluster.random(keys.len())]);
                // A stopping node may reject it.
                drop(if cents % 7 == 0 { cart.erase().await } else { cart.add(cents).await });
            }
        };
        tokio::join!(biased; writing, cluster.rolling_restart());
    }
    database.assert_equals(&cluster, &keys).await;
    assert!(keys.iter().all(|key| !database.applied(key).is_empty()));
}

#[tokio::test]
async fn a_start_during_an_outage_keeps_few_cursors_in_memory() {
    let database = Database::new();
    let program = |version| {
        let program = database.program(version);
        move |node: Builder| program(node).partitions(1)
    };
    let cluster = TestCluster::new(1).seed(1).disks().start(program(None)).await;
    let keys: Vec<String> = (1000..2400).map(|key| key.to_string()).collect();
    for keys in keys.chunks(200) {
        join_all(keys.iter().map(|key| add(&cluster, key, [1]))).await;
    }
    cluster.node(0).admin().hold_effects().await.unwrap();

    recreate(&cluster, program(Some(1))).await;
    sleep(SECOND).await;
    let all = cluster.node(0).admin().projections().await.unwrap();
    let status = all.iter().find(|it| it.name == "cart.log").unwrap();
    assert_eq!((status.waiting, status.reason.as_deref()), (1024, Some("it is starting over")));

    // No round has reached these.
    add(&cluster, "2398", [2]).await;
    cart(&cluster, "2399").erase().await.unwrap();
    cluster.node(0).admin().release_effects().await.unwrap();
    database.assert_equals(&cluster, &keys.iter().map(String::as_str).collect::<Vec<_>>()).await;
    assert_eq!(database.applied("2398"), [vec![Seen::Reset], events([1, 2])].concat());
    assert_eq!(database.applied("2399"), [Seen::Reset, Seen::Event(1), Seen::Deleted]);
}
