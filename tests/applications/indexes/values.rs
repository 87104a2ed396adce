//! The types of values: their order, their matches, and their texts over HTTP.

use std::cmp::Ordering;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use proptest::prelude::{
    ProptestConfig, Strategy, any, prop, prop_assert, prop_assert_eq, prop_oneof, proptest,
};
use proptest::test_runner::RngSeed;
use serde_json::{Value, json};
use tumen::index::{IndexEnum, IndexValue, IndexValues, Match, Prefix};
use tumen::prelude::*;
use tumen::testing::TestCluster;

use super::keys;
use crate::assert_fails;
use crate::http_client::http;

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize, IndexEnum)]
enum Status {
    #[default]
    Open,
    Closed,
    #[serde(rename = "on-hold")]
    OnHold,
}

#[derive(Default, Serialize, Deserialize)]
struct Ticket {
    status: Status,
    agent: Option<String>,
    score: f64,
    due_ms: Option<i64>,
}

#[tumen::entity("ticket")]
impl Ticket {
    fn set(&mut self, to: Self) {
        *self = to;
    }

    #[index]
    fn status(&self) -> Status {
        self.status
    }

    #[index]
    fn score(&self) -> f64 {
        self.score
    }

    #[index]
    fn rough(&self) -> f32 {
        self.score as f32
    }

    #[index]
    fn due(&self) -> (Option<SystemTime>,) {
        (self.due_ms.map(|ms| time_at(i128::from(ms) * 1_000_000)),)
    }

    #[index]
    #[http]
    fn desk<'a>(&'a self, key: &'a str) -> (Option<&'a str>, Status, Option<i64>, bool, &'a str) {
        (self.agent.as_deref(), self.status, self.due_ms, self.score > 0.0, key)
    }
}

fn time_at(nanos: i128) -> SystemTime {
    let distance = Duration::new((nanos.abs() / 1_000_000_000) as u64, (nanos.abs() % 1_000_000_000) as u32);
    if nanos < 0 { UNIX_EPOCH - distance } else { UNIX_EPOCH + distance }
}

async fn start() -> TestCluster {
    let cluster = TestCluster::new(1).seed(1).start(|node| node.partitions(2).register::<Ticket>()).await;
    for (key, status, agent, score, due_ms) in [
        ("a", Status::Open, None, -1.5, Some(-1)),
        ("b", Status::Closed, Some("null"), -0.0, Some(951_825_600_250)),
        ("c", Status::Open, Some(""), 0.1, None),
        ("d", Status::OnHold, Some("ann"), f64::NAN, Some(-62_135_596_800_000)),
        ("e", Status::Open, Some("ann"), f64::INFINITY, Some(0)),
    ] {
        let ticket = Ticket { status, agent: agent.map(String::from), score, due_ms };
        cluster.node(0).entity::<Ticket>(key).set(ticket).await.unwrap();
    }
    cluster.assert_indexes().await;
    cluster
}

async fn get(cluster: &TestCluster, path: &str) -> (u16, Value) {
    let (status, body) = http(cluster, 0, &format!("GET {path}"), &[], "").await;
    (status, body.parse().unwrap())
}

async fn column(cluster: &TestCluster, lookup: &str, field: &str) -> Vec<Value> {
    let (status, page) = get(cluster, &format!("/indexes/ticket/{lookup}")).await;
    assert_eq!(status, 200, "{lookup}: {page}");
    page["found"].as_array().unwrap().iter().map(|it| it[field].clone()).collect()
}

#[tokio::test]
async fn a_program_finds_variants_floats_options_times_and_keys() {
    let cluster = start().await;
    let all = cluster.node(0).find::<Ticket>();
    assert_eq!(keys(all.by_status(Status::Open)).await, "ace");
    assert_eq!(keys(all.by_status(..)).await, "baced");

    assert_eq!(keys(all.by_score(..)).await, "dabce");
    assert_eq!(keys(all.by_score(0.0)).await, "b");
    assert_eq!(keys(all.by_score(..0.1)).await, "ab");
    assert_eq!(keys(all.by_score(-f64::NAN)).await, "d");
    assert_eq!(keys(all.by_score(f64::NAN..)).await, "");
    assert_eq!(keys(all.by_score(..=f64::NAN)).await, "");
    assert_eq!(keys(all.by_rough(0.1)).await, "c");

    assert_eq!(keys(all.by_due(..)).await, "cdaeb");
    assert_eq!(keys(all.by_due((None,))).await, "c");
    assert_eq!(keys(all.by_due((..UNIX_EPOCH,))).await, "da");

    assert_eq!(keys(all.by_desk((None, ..))).await, "a");
    assert_eq!(keys(all.by_desk((Prefix::new(""),))).await, "cedb");
    assert_eq!(keys(all.by_desk((Some("ann"), Status::OnHold, ..0))).await, "d");
    assert_eq!(keys(all.by_desk(("", Status::Open, None, true, "c"))).await, "c");
    let page = all.by_desk(("ann", Status::Open, Some(0))).await.unwrap();
    assert_eq!(page.found[0].value, (Some("ann".into()), Status::Open, Some(0), true, "e".into()));
}

#[tokio::test]
async fn http_takes_and_shows_them_as_people_write_them() {
    let cluster = start().await;
    for (lookup, expected) in [
        ("status?value=Open", "ace"),
        ("status?value=on-hold", "d"),
        ("score?value=-1.5", "a"),
        ("score?value=NaN", "d"),
        ("score?to=1e-1", "ab"),
        ("score?from=-0&to=inf", "bc"),
        ("rough?value=0.1", "c"),
        ("due?to=1970-01-01T00:00:00Z", "da"),
        ("due?value=2000-02-29T14:30:00.25%2B02:30", "b"),
        ("due?value=1969-12-31t18:59:59.999-05:00", "a"),
        ("due?none=0", "c"),
        ("desk?none=0&value=Open", "a"),
        ("desk?value=null", "b"),
        ("desk?none=2&value=&value=Open&value=true", "c"),
        ("desk?prefix=a", "ed"),
    ] {
        let found = column(&cluster, lookup, "key").await;
        assert_eq!(found.iter().filter_map(Value::as_str).collect::<String>(), expected, "{lookup}");
    }
    for (lookup, reason) in [
        ("status?value=open", "one of Open, Closed, on-hold"),
        ("status?from=Closed", "no ranges"),
        ("status?none=0", "never none"),
        ("score?from=NaN", "in no range"),
        ("due?value=null", "name the part in `none`"),
        ("due?value=2001-02-29T00:00:00Z", "a time such as"),
        ("due?value=2000-02-29T00:00:00", "a time such as"),
        ("due?value=2000-02-29T14:30:00+02:30", "%2B"),
        ("desk?none=2&value=ann", "each part before it"),
        ("desk?none=0&none=0", "once"),
    ] {
        let (status, refusal) = get(&cluster, &format!("/indexes/ticket/{lookup}")).await;
        assert!(status == 400 && refusal.to_string().contains(reason), "{lookup}: {refusal}");
    }

    assert_eq!(json!(column(&cluster, "rough", "value").await), json!(["NaN", -1.5, 0.0, 0.1, "inf"]));
    assert_eq!(column(&cluster, "desk", "value").await[0], json!([null, "Open", -1, false, "a"]));
    let times = json!([
        null,
        "0001-01-01T00:00:00Z",
        "1969-12-31T23:59:59.999Z",
        "1970-01-01T00:00:00Z",
        "2000-02-29T12:00:00.25Z"
    ]);
    assert_eq!(json!(column(&cluster, "due", "value").await), times);

    let (_, description) = get(&cluster, "/openapi.json").await;
    let operation = description["paths"]["/indexes/ticket/desk"]["get"].to_string();
    assert!(
        operation.contains(r#"["Open","Closed","on-hold"]"#) && operation.contains("[0,2]"),
        "{operation}"
    );
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn each_time_on_a_page_finds_its_entity_again() {
    let cluster = start().await;
    for number in 0..100 {
        // These are the years 1 to 9993.
        let day = cluster.random(3_650_000) as i64 - 719_162;
        let due_ms = Some(day * 86_400_000 + cluster.random(86_400_000) as i64);
        let ticket = Ticket { due_ms, ..Ticket::default() };
        cluster.node(0).entity::<Ticket>(number.to_string()).set(ticket).await.unwrap();
    }

    let all = "due?from=0000-01-01T00:00:00Z&limit=200";
    let times = column(&cluster, all, "value").await;
    assert_eq!(times.len(), 104);
    for (time, key) in times.iter().zip(column(&cluster, all, "key").await) {
        assert_eq!(column(&cluster, &format!("due?value={}", time.as_str().unwrap()), "key").await, [key]);
    }
}

#[tokio::test]
async fn a_deploy_may_reorder_and_add_variants() {
    mod next {
        use tumen::index::{Index, IndexEnum};
        use tumen::prelude::*;

        #[derive(Clone, Copy, Default, Serialize, Deserialize, IndexEnum)]
        pub(super) enum Status {
            Spam,
            Closed,
            #[serde(rename = "on-hold")]
            Waiting,
            #[default]
            Open,
        }

        pub(super) const STATUS: Index<super::Ticket, Status> =
            Index::<super::Ticket, Status>::new("shown", |ticket, values| {
                values.add(if ticket.score < 0.0 { Status::Spam } else { Status::Waiting });
            });
    }
    use tumen::index::Index;

    // The same index, as the previous program knows it. Only the nodes' program writes rows.
    const FORMER: Index<Ticket, Status> = Index::<Ticket, Status>::new("shown", |_, _| {});
    let cluster =
        TestCluster::new(1).seed(2).start(|node| node.entity::<Ticket>(|e| e.index(next::STATUS))).await;
    let node = cluster.node(0);
    for (key, score) in [("a", 1.0), ("b", -1.0)] {
        node.entity::<Ticket>(key).set(Ticket { score, ..Ticket::default() }).await.unwrap();
    }

    assert_eq!(keys(FORMER.find(&node, Status::OnHold)).await, "a");
    assert_eq!(keys(FORMER.find(&node, Status::Open)).await, "");
    assert_fails(FORMER.find(&node, ..).await, "such as a new variant");
}

#[tokio::test]
async fn an_index_of_an_earlier_release_keeps_its_fingerprint_rows_and_cursors() {
    /// What 0.1.7 returns for this index and entity.
    const CURSOR: &str = "c181f3ea1544dfd47361636d650000736167656e742d30000070000000006b49d20061636d653a6e30";

    #[derive(Default, Serialize, Deserialize)]
    struct Former {
        tenant: String,
        assignee: Option<String>,
        due: u64,
    }

    #[tumen::entity("ticket")]
    impl Former {
        fn open(&mut self) {
            *self = Self { tenant: "acme".into(), assignee: Some("agent-0".into()), due: 1_800_000_000 };
        }

        #[index]
        fn assignee(&self) -> (&str, &str, u64) {
            (&self.tenant, self.assignee.as_deref().unwrap_or(""), self.due)
        }
    }

    let cluster = TestCluster::new(1).seed(3).start(|node| node.partitions(2).register::<Former>()).await;
    for key in ["acme:n0", "acme:n1"] {
        cluster.node(0).entity::<Former>(key).open().await.unwrap();
    }
    let page = cluster.node(0).find::<Former>().by_assignee(..).limit(1).await.unwrap();
    assert_eq!(page.next.unwrap().to_string(), CURSOR);
}

fn encoded(value: &impl IndexValues) -> Vec<u8> {
    let mut values = Vec::new();
    value.write_values(&mut values);
    values.remove(0)
}

#[test]
fn stored_values_keep_their_bytes() {
    let value = (None::<u8>, Some(Status::Open), f32::NAN, -2.0, 2.0_f32, time_at(-1), 7_u8, true);
    let expected: [&[u8]; 8] = [
        b"!",
        b"sOpen\0\0",
        b"#",
        b"f\x3f\xff\xff\xff\xff\xff\xff\xff",
        b"f\xc0\0\0\0\0\0\0\0",
        b"t\x7f\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff\xff",
        b"p\0\0\0\0\0\0\0\x07",
        b"p\0\0\0\0\0\0\0\x01",
    ];
    assert_eq!(encoded(&value), expected.concat());
}

type Mixed = (Option<String>, Status, Option<f64>, Option<SystemTime>, i64);

fn float() -> impl Strategy<Value = f64> {
    let edges = vec![0.0, -0.0, f64::NAN, -f64::NAN, f64::INFINITY, f64::NEG_INFINITY, 5e-324, -5e-324];
    prop_oneof![any::<u64>().prop_map(f64::from_bits), prop::sample::select(edges)]
}

fn mixed() -> impl Strategy<Value = Mixed> {
    let time = prop_oneof![-2_i128..2, -(1_i128 << 92)..(1 << 92)].prop_map(time_at);
    let status = prop::sample::select(vec![Status::Open, Status::OnHold]);
    (prop::option::of("[\\x00!]{0,1}"), status, prop::option::of(float()), prop::option::of(time), -1_i64..1)
}

/// The documented order. In it NaN precedes all numbers.
fn compare(one: &Mixed, other: &Mixed) -> Ordering {
    let key = |(text, status, float, time, number): &Mixed| {
        let float = float.map(|float| (!float.is_nan()).then_some(float));
        (text.clone(), json!(status).to_string(), float, *time, *number)
    };
    key(one).partial_cmp(&key(other)).unwrap()
}

fn matches<V>(argument: &impl Match<V>, value: &[u8]) -> bool {
    let rows = argument.rows(&[]);
    (rows.start..rows.end).contains(&[value, "\u{10ffff}".as_bytes()].concat())
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 4000, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow: .ci/run simulated runs it"]
    fn values_read_back_and_sort_as_their_bytes_do(one in mixed(), other in mixed()) {
        let bytes = encoded(&one);
        prop_assert_eq!(bytes.cmp(&encoded(&other)), compare(&one, &other));
        prop_assert_eq!(compare(&Mixed::read_value(&mut &bytes[..]).unwrap(), &one), Ordering::Equal);
        prop_assert!(Mixed::read_value(&mut &bytes[..bytes.len() - 1]).is_none());
    }

    #[test]
    fn a_range_has_the_values_that_rust_finds_in_it(value in prop::option::of(float()), low in float(), high in float()) {
        let bytes = encoded(&(value,));
        let number = value.unwrap_or(f64::NAN);
        prop_assert_eq!(matches::<Option<f64>>(&(low..high), &bytes), (low..high).contains(&number));
        prop_assert_eq!(matches::<Option<f64>>(&(low..), &bytes), (low..).contains(&number));
        prop_assert_eq!(matches::<Option<f64>>(&(..=high), &bytes), (..=high).contains(&number));
    }
}
