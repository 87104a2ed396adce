//! Lookups over HTTP, and who may make them.

use serde_json::{Value, json};
use tumen::Builder;
use tumen::http::Access;
use tumen::index::Index;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::http_client::{HttpClient, http};

const ANN: (&str, &str) = ("cookie", "user=ann");
const TOKEN: (&str, &str) = ("authorization", "Bearer a-token-of-an-operator");

#[derive(Default, Serialize, Deserialize)]
struct Invoice {
    customer: String,
    due_at: i64,
}

#[tumen::entity("invoice")]
impl Invoice {
    fn open(&mut self, customer: String, due_at: i64) {
        *self = Self { customer, due_at };
    }

    #[http]
    fn close(&mut self, cx: &mut EntityContext<Self>) {
        cx.delete();
    }

    #[http]
    fn days_left(&self, now: i64) -> Result<i64> {
        if self.due_at < now { Err(Error::rejected("it is overdue")) } else { Ok(self.due_at - now) }
    }

    #[http]
    fn reader(&self) -> Option<String> {
        tumen::http::identity()
    }

    /// The invoices of each customer.
    #[index]
    #[http]
    fn customer(&self) -> (&str, i64) {
        (&self.customer, self.due_at)
    }

    #[index]
    fn due(&self) -> i64 {
        self.due_at
    }
}

fn office(node: Builder) -> Builder {
    node.partitions(2).register::<Invoice>().http_token("a-token-of-an-operator")
}

async fn only_own(access: Access) -> Result<bool> {
    let Some(user) = access.cookie("user") else { return Ok(false) };
    Ok(access.index() == Some("customer") && access.value(0) == Some(user))
}

async fn start(setup: fn(Builder) -> Builder) -> TestCluster {
    let cluster = TestCluster::new(1).seed(1).disks().start(setup).await;
    for (key, customer, due_at) in
        [("a", "ann", 30), ("b", "ann", -5), ("c", "ann & co", 7), ("d", "al", 7), ("e", "al", 9)]
    {
        cluster.node(0).entity::<Invoice>(key).open(customer.into(), due_at).await.unwrap();
    }
    cluster.assert_indexes().await;
    cluster
}

async fn get(cluster: &TestCluster, path: &str, header: (&str, &str)) -> (u16, Value) {
    let (status, body) = http(cluster, 0, &format!("GET {path}"), &[header], "").await;
    (status, body.parse().unwrap())
}

async fn find(cluster: &TestCluster, lookup: &str, header: (&str, &str)) -> (u16, Value) {
    get(cluster, &format!("/indexes/invoice/{lookup}"), header).await
}

fn keys(page: &Value) -> String {
    page["found"].as_array().into_iter().flatten().map(|it| it["key"].as_str().unwrap()).collect()
}

#[tokio::test]
async fn parameters_select_order_and_continue() {
    let cluster = start(office).await;
    for (lookup, status, expected) in [
        ("due", 200, "bcdea"),
        ("due?value=7", 200, "cd"),
        ("due?from=-5&to=9&descending=true", 200, "dcb"),
        ("customer?value=ann", 200, "ba"),
        ("customer?value=ann&value=30", 200, "a"),
        ("customer?value=ann&to=30", 200, "b"),
        ("customer?value=ann+%26+co", 200, "c"),
        ("customer?prefix=an", 200, "bac"),
        ("due?value=soon", 400, ""),
        ("due?value=7&value=8", 400, ""),
        ("due?value=7&to=8", 400, ""),
        ("due?prefix=7", 400, ""),
        ("due?until=7", 400, ""),
        ("due?_until=7", 400, ""),
        ("due?value=7&_=1", 200, "cd"),
        ("due?to=7&to=8", 400, ""),
        ("due?limit=0", 400, ""),
        ("due?after=!", 400, ""),
        ("paid", 404, ""),
    ] {
        let response = find(&cluster, lookup, TOKEN).await;
        assert_eq!((response.0, &*keys(&response.1)), (status, expected), "{lookup}: {response:?}");
    }
    assert_eq!(find(&cluster, "due/count?from=0", TOKEN).await.1, json!({ "count": 4, "is_checked": true }));

    let (_, first) = find(&cluster, "customer?limit=4", TOKEN).await;
    let (_, last) =
        find(&cluster, &format!("customer?after={}", first["next"].as_str().unwrap()), TOKEN).await;
    assert_eq!(
        last,
        json!({ "found": [{ "key": "c", "value": ["ann & co", 7] }], "next": null, "is_checked": true })
    );

    let (_, description) = get(&cluster, "/openapi.json", TOKEN).await;
    assert_eq!(description["paths"].get("/indexes/invoice/due"), None);
    let operation = &description["paths"]["/indexes/invoice/customer"]["get"];
    assert_eq!(operation["operationId"], "findInvoiceByCustomer");
    assert_eq!(operation["description"], "The invoices of each customer.");
    assert!(operation.to_string().contains(r#"[{"type":"string"},{"type":"integer"}]"#), "{operation}");
}

#[tokio::test]
async fn a_hook_that_admits_everything_opens_no_lookup() {
    let cluster = start(|node| office(node).authorize(|_| async { Ok(true) })).await;
    for lookup in ["customer", "customer/count"] {
        let (status, refusal) = find(&cluster, lookup, ANN).await;
        assert!(status == 403 && refusal.to_string().contains("allow_lookups"), "{refusal}");
        assert_eq!(find(&cluster, lookup, TOKEN).await.0, 200);
    }
}

#[tokio::test]
async fn the_hook_keeps_a_user_within_one_value() {
    let cluster = start(|node| office(node).authorize(only_own).allow_lookups()).await;
    for (lookup, status) in [
        ("customer?value=ann", 200),
        ("customer/count?value=ann", 200),
        ("customer?value=ann&limit=many", 400),
        ("customer", 403),
        ("customer?prefix=ann", 403),
        ("customer?value=al&value=ann", 403),
        ("due?value=ann", 401),
    ] {
        assert_eq!(find(&cluster, lookup, ANN).await.0, status, "{lookup}");
    }

    let (_, foreign) = find(&cluster, "customer?limit=1", TOKEN).await;
    let lookup = format!("customer?value=ann&after={}", foreign["next"].as_str().unwrap());
    assert_eq!(keys(&find(&cluster, &lookup, ANN).await.1), "ba");
}

#[tokio::test]
async fn only_operators_learn_which_entity_blocks_a_build() {
    const LONG: Index<Invoice, String> =
        Index::<Invoice, String>::new("long", |invoice, values| values.add(invoice.customer.repeat(50)))
            .http();

    let cluster = start(office).await;
    cluster.node(0).entity::<Invoice>("secret").open("x".repeat(20), 0).await.unwrap();
    cluster.deploy(|node| {
        let node = node.partitions(2).entity::<Invoice>(|e| e.index(LONG));
        node.http_token("a-token-of-an-operator").authorize(|_| async { Ok(true) }).allow_lookups()
    });
    cluster.rolling_restart().await;

    let (status, refusal) = find(&cluster, "long", ANN).await;
    assert_eq!((status, &refusal["error"]["code"]), (503, &json!("index_not_ready")));
    assert!(!refusal.to_string().contains("secret"), "{refusal}");
    let (_, indexes) = get(&cluster, "/cluster/indexes", TOKEN).await;
    assert!(indexes.to_string().contains("secret"), "{indexes}");
}

#[tokio::test]
async fn a_page_has_the_reply_or_the_error_of_each_query() {
    let cluster = start(office).await;
    let now = "arguments=%7B%22now%22:10%7D";
    let (_, page) = find(&cluster, &format!("customer/query/days_left?value=ann&{now}"), TOKEN).await;
    let error = json!({ "code": "rejected", "message": "rejected: it is overdue", "changed": false });
    let found = json!([
        { "key": "b", "value": ["ann", -5], "error": error },
        { "key": "a", "value": ["ann", 30], "reply": 20 },
    ]);
    assert_eq!(page, json!({ "found": found, "next": null, "is_checked": true, "refused": 0 }));

    for (lookup, status) in [
        ("due/query/reader", 200),
        ("due/query/close", 404),
        ("due/query/days_left", 400),
        ("due?arguments=1", 400),
        ("due/count?arguments=1", 400),
    ] {
        assert_eq!(find(&cluster, lookup, TOKEN).await.0, status, "{lookup}");
    }
    assert_eq!(find(&cluster, "customer/query/reader", ANN).await.0, 401);

    let (_, description) = get(&cluster, "/openapi.json", TOKEN).await;
    assert_eq!(description["paths"].get("/indexes/invoice/customer/query/close"), None);
    let operation = &description["paths"]["/indexes/invoice/customer/query/days_left"]["get"];
    assert_eq!(operation["operationId"], "findInvoiceByCustomerWithDaysLeft");
    assert!(operation.to_string().contains(r#""reply":{"type":"integer"}"#), "{operation}");
}

#[tokio::test]
async fn a_hook_that_admits_only_the_lookup_opens_no_query() {
    async fn reads(access: Access) -> Result<bool> {
        Ok(access.request().method == "GET" || access.index().is_some())
    }

    let cluster = start(|node| office(node).authorize(reads).allow_lookups()).await;

    let (_, page) = find(&cluster, "customer/query/reader?value=ann", ANN).await;
    assert_eq!(page, json!({ "found": [], "next": null, "is_checked": true, "refused": 2 }));
    assert_eq!(keys(&find(&cluster, "customer/query/reader?value=ann", TOKEN).await.1), "ba");
}

#[tokio::test]
async fn the_hook_decides_on_each_entity_and_a_changed_one_is_left_out() {
    async fn hook(access: Access) -> Result<bool> {
        if access.found_by() != Some("customer") {
            access.set_identity("ann")?;
            return Ok(access.index().is_some());
        }

        // The hook runs between the lookup and the query.
        let invoice = access.node().entity::<Invoice>(access.key());
        match access.key() {
            _ if access.cookie("user") == Some("unknown") => {
                return Err(Error::failed("the password is wrong"));
            }
            "d" => invoice.close().await?,
            "e" => invoice.open("bob".into(), 9).await?,
            "a" => access.set_identity("the owner")?,
            _ => {}
        }
        Ok(access.message() == Some("reader") && access.key() != "b")
    }

    let cluster = start(|node| office(node).authorize(hook).allow_lookups()).await;
    let (_, first) = find(&cluster, "customer/query/reader?to=b&limit=3", ANN).await;
    assert_eq!((&first["found"], &first["refused"]), (&json!([]), &json!(1)), "{first}");

    let lookup = format!("customer/query/reader?to=b&after={}", first["next"].as_str().unwrap());
    let found = json!([
        { "key": "a", "value": ["ann", 30], "reply": "the owner" },
        { "key": "c", "value": ["ann & co", 7], "reply": "ann" },
    ]);
    assert_eq!(
        find(&cluster, &lookup, ANN).await.1,
        json!({ "found": found, "next": null, "is_checked": true, "refused": 0 })
    );

    let (status, refusal) = find(&cluster, &lookup, ("cookie", "user=unknown")).await;
    assert!(status == 503 && !refusal.to_string().contains("password"), "{refusal}");
}

#[tokio::test]
async fn the_hook_sees_each_path_with_the_prefix_of_its_server() {
    async fn hook(access: Access) -> Result<bool> {
        access.set_identity(access.request().uri.path())?;
        Ok(access.request().uri.path().starts_with("/api/tumen/"))
    }

    let cluster = start(|node| office(node).authorize(hook).allow_lookups()).await;
    let client = HttpClient::with(axum::Router::new().nest("/api", cluster.node(0).http_routes("/tumen")));

    for request in [
        "POST /api/tumen/entities/invoice/a/reader",
        "GET /api/tumen/indexes/invoice/customer/query/reader?value=ann",
    ] {
        let (_, reply) = client.send(request, "").await;
        assert!(reply.contains(r#""/api/tumen/entities/invoice/a/reader""#), "{request}: {reply}");
    }
}
