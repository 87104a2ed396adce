//! Collections inside generated combinations of serde's shapes are shown and exported whole.

use serde_json::{Value, json};

use super::*;
use crate::http_client::http;

#[derive(Default, Serialize, Deserialize)]
enum Shape {
    #[default]
    Unit,
    List(List<u64>),
    Queue(Queue<Option<String>>),
    Map(Map<String, List<u64>>),
    Optional(Option<Box<Shape>>),
    Pair(Box<Shape>, Box<Shape>),
    Many(Vec<Shape>),
    Named(BTreeMap<String, Shape>),
    Flat {
        number: u64,
        #[serde(flatten)]
        rest: Box<Untagged>,
    },
    Untagged(Box<Untagged>),
    Internal(Box<Internal>),
    Adjacent(Box<Adjacent>),
    Shadowed(Box<Shadowed>),
}

/// Each variant reads the collections before it finds that it doesn't fit.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    First { inner: Shape, first: u64 },
    Second { inner: Shape, second: u64 },
    Third { inner: Shape, third: u64 },
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Internal {
    Only { inner: Shape },
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type", content = "inner")]
enum Adjacent {
    Only(Shape),
}

/// The stored form of a list fits the first variant.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Shadowed {
    Text(String),
    Items(Box<List<u64>>),
}

#[derive(Default, Serialize, Deserialize)]
struct Holder {
    shape: Shape,
}

#[tumen::entity("holder")]
impl Holder {
    fn fill(&mut self, json: String) {
        self.shape = serde_json::from_str(&json).unwrap();
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Bare {}

#[tumen::entity("holder")]
impl Bare {}

fn generate(cluster: &TestCluster, depth: usize) -> Value {
    let inner = || generate(cluster, cluster.random(depth));
    let numbers: Vec<_> = (0..cluster.random(6)).map(|_| cluster.random(1000)).collect();
    let variant = ["first", "second", "third"][cluster.random(3)];
    let choice = if depth == 0 { cluster.random(3) } else { 3 + cluster.random(8) };
    match choice {
        0 => json!({ "List": numbers }),
        1 => json!({ "Queue": [variant, null] }),
        2 => json!({ "Map": { variant: numbers } }),
        3 => json!({ "Optional": inner() }),
        4 => json!({ "Pair": [inner(), inner()] }),
        5 => json!({ "Many": [inner(), "Unit", inner()] }),
        6 => json!({ "Named": { "a": inner(), "b": inner() } }),
        7 => json!({ "Flat": { "number": 1, "inner": inner(), variant: 2 } }),
        8 => json!({ "Untagged": { "inner": inner(), variant: 3 } }),
        9 => json!({ "Internal": { "type": "Only", "inner": inner() } }),
        _ => json!({ "Adjacent": { "type": "Only", "inner": inner() } }),
    }
}

async fn get(cluster: &TestCluster, path: &str) -> Vec<Value> {
    let (_, body) = http(cluster, 0, &format!("GET {path}"), &[], "").await;
    body.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

async fn assert_shown(cluster: &TestCluster, states: &[Value]) {
    let exported = get(cluster, "/state/entities/holder").await;
    assert_eq!(exported.last(), Some(&json!({ "end": states.len() })));
    for line in &exported[..states.len()] {
        let key: usize = line["key"].as_str().unwrap().parse().unwrap();
        assert_eq!(line["state"], states[key]);
        assert_eq!(get(cluster, &format!("/entities/holder/{key}")).await[0], states[key]);
        assert_eq!(get(cluster, &format!("/state/entities/holder/{key}")).await[0]["state"], states[key]);
    }
}

#[tokio::test]
async fn a_state_is_either_rejected_or_shown_and_exported_whole() {
    let cluster = TestCluster::new(1).seed(1).disks().start(Builder::register::<Holder>).await;
    let first = cluster.node(0).entity::<Holder>("0");
    assert_fails(first.fill(json!({ "Shadowed": [1] }).to_string()).await, "with all its collections");

    let mut states = Vec::new();
    for key in 0..quick_or_long(100, 2000) {
        let key = key.to_string();
        // The list makes sure that each state has a stored collection.
        let shape = json!({ "Pair": [generate(&cluster, 6), { "List": [1] }] });
        cluster.node(0).entity::<Holder>(&key).fill(shape.to_string()).await.unwrap();
        let copy = cluster.node(0).entities::<Holder>().get(&key).await.unwrap().unwrap();
        assert_eq!(json!(copy.shape), shape);
        states.push(json!({ "shape": shape }));
    }
    assert_shown(&cluster, &states).await;

    redeploy(&cluster, |node| node.register::<Bare>().removed("holder.shape")).await;
    assert_shown(&cluster, &states).await;
}
