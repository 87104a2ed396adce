//! A deploy changes the type of a key, of a collection or of an event.

use futures_util::StreamExt;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tumen::Watched;
use tumen::collections::Key;
use tumen::entity::EventId;

use super::*;
use crate::http_client::{HttpClient, http};

#[derive(Default, Serialize, Deserialize)]
struct Ledger<C> {
    sums: C,
}

trait Stored: Default + Serialize + DeserializeOwned + Send + Sync + 'static {}
impl<T: Default + Serialize + DeserializeOwned + Send + Sync + 'static> Stored for T {}

impl<C: Stored> Entity for Ledger<C> {
    const KIND: &'static str = "ledger";
}

messages! {
    Use(String, Value) -> u64;
    Reset -> ();
}

impl<K: Key + Stored> EntityHandler<Use> for Ledger<Map<K, u64>> {
    async fn handle(&mut self, Use(method, key): Use, _: &mut EntityContext<Self>) -> Result<u64> {
        let key: K = serde_json::from_value(key).unwrap();
        Ok(match &*method {
            "insert" => self.sums.insert(&key, &100).await?.into(),
            "remove" => self.sums.remove(&key).await?.into(),
            "contains" => self.sums.contains_key(&key).await?.into(),
            "from" => self.sums.range(key.., 9).await?.len() as u64,
            "until" => self.sums.range_rev(..key, 9).await?.len() as u64,
            _ => self.sums.get(&key).await?.unwrap_or(0),
        })
    }
}

impl<C: Stored> EntityHandler<Reset> for Ledger<C> {
    async fn handle(&mut self, _: Reset, _: &mut EntityContext<Self>) -> Result<()> {
        Ok(self.sums = C::default())
    }
}

type Version = fn(Builder) -> Builder;

fn keyed<K: Key + Stored>(node: Builder) -> Builder {
    node.partitions(1).entity::<Ledger<Map<K, u64>>>(|e| e.handles::<Use>())
}

fn holding<C: Stored>(node: Builder) -> Builder {
    node.partitions(1).entity::<Ledger<C>>(|e| e.handles::<Reset>())
}

async fn call(cluster: &TestCluster, ledger: usize, method: &str, key: &Value) -> Result<u64> {
    cluster
        .node(0)
        .entity::<Ledger<Map<u8, u64>>>(&ledger.to_string())
        .call(Use(method.into(), key.clone()))
        .await
}

#[tokio::test]
async fn a_map_rejects_keys_of_another_type_and_every_version_shows_it() {
    let versions: [(Version, Value); 6] = [
        (keyed::<u64>, json!(7)),
        (keyed::<String>, json!("seven")),
        (keyed::<Vec<u8>>, json!([7])),
        (keyed::<(u64, String)>, json!([7, "a"])),
        (keyed::<(String, u64)>, json!(["a", 7])),
        (keyed::<(u64, String, i8)>, json!([7, "a", -1])),
    ];
    let cluster = TestCluster::new(1).seed(1).disks().start(keyed::<u64>).await;
    for (own, (version, key)) in versions.iter().enumerate() {
        redeploy(&cluster, *version).await;
        call(&cluster, own, "insert", key).await.unwrap();
    }
    for (own, (version, key)) in versions.iter().enumerate() {
        redeploy(&cluster, *version).await;
        assert_eq!(call(&cluster, own, "get", key).await.unwrap(), 100);
        for (other, (_, stored)) in versions.iter().enumerate() {
            for method in
                ["get", "insert", "remove", "contains", "from", "until"].iter().filter(|_| other != own)
            {
                assert_fails(
                    call(&cluster, other, method, key).await,
                    "a key of the map does not have the type",
                );
            }
            let stored = stored.as_str().map_or_else(|| stored.to_string(), str::to_owned);
            let shown = http(&cluster, 0, &format!("GET /entities/ledger/{other}"), &[], "").await;
            assert_eq!(shown, (200, json!({ "sums": { stored: 100 } }).to_string()));
        }
    }
}

#[tokio::test]
async fn an_integer_key_changes_its_width_and_a_map_becomes_nothing_else() {
    let cluster = TestCluster::new(1).seed(1).disks().start(keyed::<i64>).await;
    call(&cluster, 0, "insert", &json!(70_000)).await.unwrap();
    redeploy(&cluster, keyed::<u8>).await;
    call(&cluster, 0, "insert", &json!(7)).await.unwrap();
    let others: [Version; 7] = [
        holding::<String>,
        holding::<Value>,
        holding::<List<u64>>,
        holding::<Queue<u64>>,
        holding::<Vec<u8>>,
        holding::<BTreeMap<u64, u64>>,
        holding::<Option<List<u64>>>,
    ];
    for version in others {
        redeploy(&cluster, version).await;
        assert_fails(cluster.node(0).entity::<Ledger<u8>>("0").call(Reset).await, "cannot be read");
        let (_, shown) = http(&cluster, 0, "GET /state/entities/ledger/0", &[], "").await;
        assert!(shown.contains(r#"{"sums":{"7":100,"70000":100}}"#), "{shown}");
    }
    redeploy(&cluster, keyed::<i64>).await;
    assert_eq!(call(&cluster, 0, "from", &json!(0)).await.unwrap(), 2);
}

#[derive(Default, Serialize, Deserialize)]
struct OldBell;

#[tumen::entity("bell")]
impl OldBell {
    type Event = String;

    fn ring(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.emit(&"ding".into())
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Bell;

#[tumen::entity("bell")]
impl Bell {
    #[http]
    type Event = BTreeMap<(u8, u8), u8>;

    fn ring(&mut self, cx: &mut EntityContext<Self>) -> Result<()> {
        cx.emit(&[((1, 2), 3)].into())
    }
}

#[tokio::test]
async fn a_watcher_learns_of_an_unreadable_event_and_goes_on() {
    let cluster = TestCluster::new(1).seed(1).disks().start(Builder::register::<OldBell>).await;
    cluster.node(0).entity::<OldBell>("a").ring().await.unwrap();
    redeploy(&cluster, Builder::register::<Bell>).await;
    let bell = cluster.node(0).entity::<Bell>("a");
    let unreadable = bell.last_event().await.unwrap();
    bell.ring().await.unwrap();

    let mut events = bell.watch(EventId::START);
    assert_fails(events.next().await.unwrap(), &format!("the event {unreadable} of bell cannot be read"));
    assert!(matches!(events.next().await, Some(Ok(Watched::Event { id, .. })) if id.number() == 2));

    let response = HttpClient::of(&cluster).open("GET /entities/bell/a/events?after=0", &[], "").await;
    let frames = response.into_body().into_data_stream().skip(1).take(2);
    let frames: Vec<_> =
        frames.map(|frame| String::from_utf8(frame.unwrap().into()).unwrap()).collect().await;
    for part in ["event: missed", &format!("id: {unreadable}"), "unreadable"] {
        assert!(frames[0].contains(part), "{frames:?}");
    }
    assert!(frames[1].contains(r#"data: {"[1,2]":3}"#), "{frames:?}");
}
