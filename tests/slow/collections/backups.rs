//! Backups and exports have each entity as it was at one moment, however large it is.

use serde_json::Value;

use super::*;
use crate::http_client::{HttpClient, http};

/// Each call moves one number from the queue to the map, so both together always have all numbers.
#[derive(Default, Serialize, Deserialize)]
struct Mill {
    todo: Queue<(u64, String)>,
    done: Map<u64, String>,
}

messages! {
    Load(u64) -> ();
    Grind -> ();
}

impl Entity for Mill {
    const KIND: &'static str = "mill";
}

impl EntityHandler<Load> for Mill {
    async fn handle(&mut self, Load(count): Load, _: &mut EntityContext<Self>) -> Result<()> {
        (0..count).try_for_each(|number| self.todo.push(&(number, "x".repeat(10_000))))
    }
}

impl EntityHandler<Grind> for Mill {
    async fn handle(&mut self, _: Grind, _: &mut EntityContext<Self>) -> Result<()> {
        let Some((number, text)) = self.todo.pop().await? else { return Ok(()) };
        self.done.insert(&number, &text).await.map(drop)
    }
}

const MILLS: [(&str, u64); 3] = [("empty", 0), ("large", 300), ("small", 3)];

fn mills(node: Builder) -> Builder {
    node.entity::<Mill>(|e| e.handles::<Load>().handles::<Grind>())
}

async fn loaded(seed: u64) -> TestCluster {
    let cluster = TestCluster::new(3).seed(seed).start(|node| mills(node).partitions(1)).await;
    for (name, count) in MILLS {
        cluster.node(0).entity::<Mill>(name).call(Load(count)).await.unwrap();
    }
    cluster
}

/// Returns the number of items that the large mill has ground.
async fn assert_whole(cluster: &TestCluster) -> usize {
    let mut ground = 0;
    for (name, count) in MILLS {
        let mill = cluster.any_node().entities::<Mill>().get(name).await.unwrap().unwrap();
        let done = mill.done.range(.., usize::MAX).await.unwrap();
        ground = ground.max(done.len());
        assert_eq!(done.len(), mill.done.len());
        assert!(
            done.into_iter().chain(mill.todo.range(..).await.unwrap()).map(|(number, _)| number).eq(0..count),
            "{name}"
        );
    }
    ground
}

/// Sends each line on its own, the last one first, and all of them twice.
async fn restore(cluster: &TestCluster, lines: &[&str]) {
    let (_, json) = http(cluster, 0, "POST /restore", &[], r#"{"backup": "monday"}"#).await;
    let id = serde_json::from_str::<Value>(&json).unwrap()["id"].as_u64().unwrap();
    let write = async |line: &&str| {
        let (status, reason) =
            http(cluster, 0, &format!("POST /backup/kinds/tumen.entities?restore={id}"), &[], line).await;
        assert_eq!(status, 200, "{reason}");
    };
    join_all(lines.iter().rev().map(&write)).await;
    join_all(lines.iter().filter(|line| line.len() < 1000).map(&write)).await;
    let (_, json) = http(cluster, 0, &format!("POST /restore/children?restore={id}"), &[], "").await;
    let id = serde_json::from_str::<Value>(&json).unwrap()["id"].as_u64().unwrap();
    assert_eq!(http(cluster, 0, &format!("DELETE /restore?restore={id}"), &[], "").await.0, 204);
}

#[tokio::test]
async fn a_backup_under_load_is_restored_in_any_order_and_replaces_later_changes() {
    let cluster = loaded(1).await;
    let large = cluster.node(0).entity::<Mill>("large");
    large.call(Grind).await.unwrap();
    let response =
        HttpClient::of(&cluster).open("GET /backup/kinds/tumen.entities/partition-0", &[], "").await;
    for _ in 0..200 {
        large.call(Grind).await.unwrap();
    }
    let backup = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
    let mut lines: Vec<_> = std::str::from_utf8(&backup).unwrap().lines().collect();
    assert!(lines.pop().unwrap().starts_with(r#"{"end""#) && lines.len() > 10);
    restore(&cluster, &lines).await;
    assert_eq!(assert_whole(&cluster).await, 1);
    join_all((0..3).map(|node| cluster.crash(node))).await;

    let cluster = TestCluster::new(3).seed(2).start(|node| mills(node).partitions(5)).await;
    restore(&cluster, &lines).await;
    cluster.node(0).entity::<Mill>("large").call(Grind).await.unwrap();
    cluster.rolling_restart().await;
    assert_eq!(assert_whole(&cluster).await, 2);
}

#[tokio::test]
async fn a_backup_fails_rather_than_mixing_two_moments_of_an_entity() {
    let cluster = loaded(3).await;
    let primary = cluster.primary_of("large");
    let request = "GET /backup/kinds/tumen.entities/partition-0";
    let response = HttpClient::at(&cluster, (primary + 1) % 3).open(request, &[], "").await;
    cluster.crash(primary).await;
    cluster.settle().await;
    let backup = axum::body::to_bytes(response.into_body(), usize::MAX).await.unwrap();
    let last = std::str::from_utf8(&backup).unwrap().lines().last().unwrap();
    assert!(last.starts_with(r#"{"error""#) && last.contains("repeat the command"), "{last:.300}");
}

#[tokio::test]
async fn exports_have_the_items() {
    let cluster = loaded(4).await;
    cluster.node(0).entity::<Mill>("large").call(Grind).await.unwrap();
    let (_, lines) = http(&cluster, 1, "GET /state/entities/mill", &[], "").await;
    let lines: Vec<Value> = lines.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(lines[3]["end"], 3);
    assert_eq!(lines[1]["state"]["todo"].as_array().unwrap().len(), 299);
    assert_eq!(lines[1]["state"]["done"]["0"].as_str().unwrap().len(), 10_000);
    let (_, small) = http(&cluster, 1, "GET /entities/mill/small", &[], "").await;
    assert_eq!(serde_json::from_str::<Value>(&small).unwrap(), lines[2]["state"]);
}

/// It has keys and numbers that JSON can't represent.
#[derive(Default, Serialize, Deserialize)]
struct Odd {
    pairs: Map<(String, i8), u128>,
    blobs: Map<Vec<u8>, Option<f32>>,
    grids: List<BTreeMap<(u8, u8), f64>>,
    plain: BTreeMap<Option<std::result::Result<u8, ()>>, bool>,
}

#[tumen::entity("odd")]
impl Odd {
    #[http]
    async fn fill(&mut self) -> Result<BTreeMap<(u8, u8), u8>> {
        self.pairs.insert(&("a".to_owned(), -1), &u128::MAX).await?;
        self.blobs.insert(&vec![0, 255], &Some(0.1)).await?;
        self.grids.push(&[((1, 2), f64::NAN), ((3, 4), f64::NEG_INFINITY)].into())?;
        self.plain = [(None, false), (Some(Ok(1)), true)].into();
        Ok([((1, 2), 3)].into())
    }
}

#[tokio::test]
async fn any_keys_and_numbers_are_shown_exported_and_restored() {
    const STATE: &str = concat!(
        r#"{"pairs":{"[\"a\",-1]":340282366920938463463374607431768211455},"blobs":{"[0,255]":0.1},"#,
        r#""grids":[{"[1,2]":"NaN","[3,4]":"-inf"}],"plain":{"null":false,"{\"Ok\":1}":true}}"#,
    );
    let cluster = TestCluster::new(1).seed(1).start(|node| node.partitions(1).register::<Odd>()).await;
    let ask = async |request: &str| http(&cluster, 0, request, &[], "").await.1;
    assert_eq!(ask("POST /entities/odd/a/fill").await, r#"{"[1,2]":3}"#);
    assert_eq!(ask("GET /entities/odd/a").await, STATE);
    let backup = ask("GET /backup/kinds/tumen.entities/partition-0").await;
    cluster.node(0).entities::<Odd>().delete("a").await.unwrap();
    restore(&cluster, &backup.lines().rev().skip(1).collect::<Vec<_>>()).await;
    assert_eq!(
        ask("GET /state/entities/odd").await,
        format!("{{\"key\":\"a\",\"state\":{STATE}}}\n{{\"end\":1}}\n")
    );
}
