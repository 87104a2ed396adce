//! The schemas in `/openapi.json`, compared with real values of many shapes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU8;
use std::time::{Duration, SystemTime};

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::http_client::HttpClient;

#[derive(Default, Serialize, Deserialize)]
struct Mirror;

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Echo<T>(T);

impl<T: Serialize + DeserializeOwned + Send + 'static> Message for Echo<T> {
    type Reply = T;
}

impl Entity for Mirror {
    const KIND: &'static str = "mirror";
}

impl<T: Serialize + DeserializeOwned + Send + 'static> EntityQuery<Echo<T>> for Mirror {
    fn query(&self, Echo(value): Echo<T>) -> Result<T> {
        Ok(value)
    }
}

#[derive(Serialize, Deserialize)]
enum Filter {
    Not(Box<Filter>),
    Both(Box<Filter>, Box<Filter>),
    Tag(String),
}

#[derive(Serialize, Deserialize)]
struct Folder {
    parent: Option<Box<Folder>>,
    files: BTreeMap<String, File>,
    pair: (Filter, u8),
}

#[derive(Serialize, Deserialize)]
enum File {
    Link { to: Vec<Folder> },
    Size(u64),
}

#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Nest(Vec<Nest>);

#[derive(Serialize, Deserialize)]
struct Endless(Option<Box<Endless>>);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Order {
    #[serde(alias = "article", alias = "sku")]
    item_name: String,
    #[serde(default, rename = "n")]
    count: u32,
    #[serde(skip)]
    _cache: u8,
    #[serde(default, alias = "fast")]
    is_express: bool,
    #[serde(default)]
    state: Option<State>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum State {
    #[serde(alias = "fresh", alias = "created")]
    New,
    #[serde(alias = "settled")]
    Paid {
        #[serde(alias = "amount")]
        cents: i64,
        by: String,
    },
    Sent(u8, String),
}

#[derive(Serialize, Deserialize)]
enum Colour {
    Red,
    #[serde(other)]
    Other,
}

#[derive(Serialize, Deserialize)]
struct Flat {
    id: u8,
    #[serde(flatten)]
    rest: BTreeMap<String, String>,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Untagged {
    Number(u8),
    List(Vec<Untagged>),
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "type")]
enum Internal {
    Leaf,
    Node { next: Box<Internal> },
}

#[derive(Serialize, Deserialize)]
#[serde(tag = "t", content = "c")]
enum Adjacent {
    Leaf,
    Text(String),
    Node(Box<Adjacent>),
}

#[derive(Serialize, Deserialize)]
struct Mixed {
    flat: Flat,
    untagged: Untagged,
    internal: Internal,
    adjacent: Adjacent,
    any: Value,
    last: bool,
}

#[derive(Serialize, Deserialize)]
struct Wrapper<T> {
    value: T,
}

mod other {
    #[derive(serde::Serialize, serde::Deserialize)]
    pub(super) struct Wrapper {
        pub(super) value: bool,
    }
}

type SameNames = (Wrapper<u8>, Wrapper<Wrapper<String>>, other::Wrapper);

#[derive(Serialize, Deserialize)]
struct Library {
    address: IpAddr,
    pair: (SocketAddr, u8),
    time: SystemTime,
    period: Duration,
    bytes: bytes::Bytes,
    array: [i8; 2],
    set: BTreeSet<NonZeroU8>,
    by_number: BTreeMap<u8, f32>,
    result: std::result::Result<(), char>,
}

/// Each type contains the next one four times, so the schema has more paths than it can describe.
type Four<T> = Wrapper<(Vec<T>, Vec<T>, Vec<T>, Vec<T>)>;

macro_rules! wide {
    ($($name:ident($inner:ty))*) => {$(
        #[derive(Serialize, Deserialize)]
        struct $name(Four<$inner>);
    )*};
}

wide!(W1(W2) W2(W3) W3(W4) W4(W5) W5(W6) W6(W7) W7(W8) W8(W1));

/// Checks a value against the keywords that the schemas use.
fn conforms(value: &Value, schema: &Value) -> bool {
    let has_type = |name: &Value| match name.as_str().unwrap() {
        "null" => value.is_null(),
        "boolean" => value.is_boolean(),
        "integer" => value.is_i64() || value.is_u64(),
        "number" => value.is_number(),
        "string" => value.is_string(),
        "array" => value.is_array(),
        "object" => value.is_object(),
        other => panic!("unknown type {other}"),
    };
    let elements = value.as_array().into_iter().flatten();
    let fields = value.as_object().into_iter().flatten();
    schema.as_object().unwrap().iter().all(|(keyword, rule)| {
        let mut rules = rule.as_array().into_iter().flatten();
        match keyword.as_str() {
            "type" if rule.is_array() => rules.any(has_type),
            "type" => has_type(rule),
            "const" => value == rule,
            "minimum" => value.as_f64().is_none_or(|number| number >= rule.as_f64().unwrap()),
            "anyOf" => rules.any(|rule| conforms(value, rule)),
            "items" => elements.clone().all(|element| conforms(element, rule)),
            "prefixItems" => elements.clone().zip(rules).all(|(element, rule)| conforms(element, rule)),
            "required" => rules.all(|name| value.get(name.as_str().unwrap()).is_some()),
            "properties" => {
                fields.clone().all(|(name, field)| rule.get(name).is_none_or(|rule| conforms(field, rule)))
            }
            "additionalProperties" => fields.clone().all(|(_, field)| conforms(field, rule)),
            "deprecated" | "description" => true,
            other => panic!("unknown keyword {other}"),
        }
    })
}

async fn start() -> (TestCluster, HttpClient, Value) {
    let setup = |node: tumen::Builder| {
        node.partitions(1).entity::<Mirror>(|e| {
            e.queries_http::<Echo<Filter>>("filter")
                .queries_http::<Echo<Folder>>("folder")
                .queries_http::<Echo<Nest>>("nest")
                .queries_http::<Echo<Endless>>("endless")
                .queries_http::<Echo<Order>>("order")
                .queries_http::<Echo<Vec<Colour>>>("colours")
                .queries_http::<Echo<Mixed>>("mixed")
                .queries_http::<Echo<Untagged>>("untagged")
                .queries_http::<Echo<SameNames>>("same")
                .queries_http::<Echo<Library>>("library")
                .queries_http::<Echo<W1>>("wide")
                .queries_http::<Echo<Value>>("any")
        })
    };
    let cluster = TestCluster::new(1).seed(1).start(setup).await;
    let http = HttpClient::of(&cluster);
    let (status, description) = http.send("GET /openapi.json", "").await;
    assert!(status == 200 && description.len() < 2 << 20, "{status}, {} bytes", description.len());
    (cluster, http, serde_json::from_str(&description).unwrap())
}

/// The schemas of a message and of its reply.
fn schemas<'a>(description: &'a Value, name: &str) -> [&'a Value; 2] {
    let operation = &description["paths"][format!("/entities/mirror/{{key}}/{name}")]["post"];
    [&operation["requestBody"], &operation["responses"]["2XX"]]
        .map(|body| &body["content"]["application/json"]["schema"])
}

#[tokio::test]
async fn schemas_allow_what_the_node_accepts_and_returns_and_exclude_wrong_types() {
    let (_cluster, http, description) = start().await;
    let tag = json!({ "Tag": "a" });
    let folder = json!({ "parent": null, "files": { "a": { "Size": 1 } }, "pair": [tag, 1] });
    let mixed = json!({
        "flat": { "id": 1, "a": "b" }, "untagged": [1, [2]], "any": [{}], "last": true,
        "internal": { "type": "Node", "next": { "type": "Leaf" } },
        "adjacent": { "t": "Node", "c": { "t": "Text", "c": "a" } },
    });
    let library = json!({
        "address": "::1", "pair": ["127.0.0.1:1", 2], "period": { "secs": 1, "nanos": 2 }, "bytes": [1, 2],
        "time": { "secs_since_epoch": 1, "nanos_since_epoch": 2 }, "array": [-1, 1], "set": [1, 2],
        "by_number": { "1": 0.5 }, "result": { "Err": "e" },
    });
    // Each place of a value that is named here has a type in the schema, so an array of objects is wrong there.
    let cases = [
        ("filter", tag.clone(), "/Tag"),
        ("filter", json!({ "Both": [{ "Not": { "Not": tag } }, tag] }), ""),
        ("folder", folder.clone(), "/files/a/Size /pair/0/Tag /pair/1"),
        (
            "folder",
            json!({ "parent": folder, "files": { "a": { "Link": { "to": [folder] } } }, "pair": [tag, 1] }),
            "/files/a",
        ),
        ("nest", json!([[], [[]]]), ""),
        (
            "order",
            json!({ "itemName": "a", "n": 1, "isExpress": true, "state": "new" }),
            "/itemName /n /isExpress /state",
        ),
        ("order", json!({ "sku": "a", "fast": true, "state": "created" }), "/sku /fast"),
        (
            "order",
            json!({ "article": "a", "state": { "settled": { "amount": -1, "by": "b" } } }),
            "/state/settled/amount /state/settled/by",
        ),
        ("order", json!({ "sku": "a", "state": { "sent": [1, "b"] } }), "/state/sent/0 /state/sent/1"),
        ("colours", json!(["Red", "Mauve"]), "/0"),
        ("mixed", mixed, "/flat /adjacent/t /last"),
        ("untagged", json!([[1], 2]), ""),
        (
            "same",
            json!([{ "value": 1 }, { "value": { "value": "a" } }, { "value": true }]),
            "/0/value /1/value/value /2/value",
        ),
        ("library", library, "/address /pair/0 /period/secs /bytes /array/1 /set/0 /by_number/1 /result/Err"),
        ("wide", json!({ "value": [[{ "value": [[], [], [], []] }], [], [], []] }), "/value/0/0"),
    ];
    for (name, value, typed_places) in cases {
        let [message_schema, reply_schema] = schemas(&description, name);
        let (status, reply) = http.send(&format!("POST /entities/mirror/a/{name}"), value.to_string()).await;
        assert_eq!(status, 200, "{value}: {reply}");
        assert!(conforms(&value, message_schema), "{value} {message_schema}");
        assert!(conforms(&serde_json::from_str(&reply).unwrap(), reply_schema), "{reply} {reply_schema}");
        for place in typed_places.split_whitespace() {
            let mut wrong = value.clone();
            *wrong.pointer_mut(place).unwrap() = json!([{}]);
            assert!(!conforms(&wrong, message_schema), "{place} of {message_schema}");
        }
    }
    let fields = &schemas(&description, "order")[0]["properties"];
    let described = ["itemName", "sku", "n", "isExpress", "fast"]
        .map(|name| (fields[name]["type"].as_str().unwrap(), fields[name]["deprecated"] == true));
    assert_eq!(
        described,
        [("string", false), ("string", true), ("integer", false), ("boolean", false), ("boolean", true)]
    );
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn no_depth_of_a_body_ends_the_node() {
    let (_cluster, http, _) = start().await;
    let nested = |open: &str, inner: &str, close: &str, depth| {
        [&open.repeat(depth), inner, &close.repeat(depth)].concat()
    };
    for (name, open, inner, close) in [
        ("filter", r#"{"Not":"#, r#"{"Tag":"a"}"#, "}"),
        ("nest", "[", "", "]"),
        ("untagged", "[", "1", "]"),
        ("any", r#"{"a":"#, "1", "}"),
    ] {
        let request = format!("POST /entities/mirror/a/{name}");
        let deep = nested(open, inner, close, 120);
        assert_eq!(http.send(&request, deep.clone()).await, (200, deep));
        let (status, error) = http.send(&request, nested(open, inner, close, 200_000)).await;
        assert!(status == 400 && error.contains("recursion limit"), "{name}: {error}");
    }
    let (status, error) = http.send("POST /entities/mirror/a/endless", "1").await;
    assert!(status == 400 && error.contains("contains itself"), "{error}");
    let deep = nested("[", "", "]", 8000);
    for request in ["PUT /meta/a", "PUT /config/a", "POST /children", "PUT /cluster/settings/mode"] {
        assert_eq!(http.send(request, deep.clone()).await.0, 400, "{request}");
    }
    let unknown = format!(r#"{{"sku":"a","unknown":{}}}"#, nested("[", "", "]", 200_000));
    assert_eq!(http.send("POST /entities/mirror/a/order", unknown).await.0, 400);
}
