//! A method never ignores a parameter that its caller has set.

use tokio::time::sleep;
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::common::assert_fails;
use crate::http_client::http;

#[derive(Default, Serialize, Deserialize)]
struct OldCart(Vec<String>);

#[derive(Serialize, Deserialize)]
struct Line {
    item: String,
}

#[tumen::entity("cart")]
impl OldCart {
    #[http]
    #[http("hook", extra_fields)]
    fn add(&mut self, item: String) {
        self.0.push(item);
    }

    #[http]
    fn refund(&mut self, lines: Vec<Line>, dry_run: Option<bool>) {
        if dry_run != Some(true) {
            self.0.retain(|item| lines.iter().all(|line| line.item != *item));
        }
    }

    fn items(&self) -> Vec<String> {
        self.0.clone()
    }
}

#[derive(Default, Serialize, Deserialize)]
struct NewCart(Vec<String>);

#[tumen::entity("cart")]
impl NewCart {
    #[http]
    fn add(&mut self, item: String, #[default] note: String, #[default(1)] times: usize) {
        self.0.extend(std::iter::repeat_n(item + &note, times));
    }

    fn items(&self) -> Vec<String> {
        self.0.clone()
    }
}

#[tokio::test]
async fn an_old_primary_rejects_a_new_parameter_only_if_it_is_set() {
    let cluster = TestCluster::new(1).seed(1).disks().start(Builder::register::<OldCart>).await;
    cluster.deploy(|node| node.register::<NewCart>().weight(0));
    let new = cluster.add_node().await;
    cluster.settle().await;

    let node = cluster.node(new);
    let cart = node.entity::<NewCart>("ann");
    cart.add("tea".into(), String::new(), 1).await.unwrap();
    assert_fails(cart.add("rye".into(), " as a gift".into(), 1).await, "doesn't know `note`");
    assert_fails(cart.add("rye".into(), String::new(), 2).await, "doesn't know `times`");
    assert_fails(cart.add("rye".into(), String::new(), 0).await, "doesn't know `times`");
    for (body, is_accepted) in [(r#"{"item":"oat"}"#, true), (r#"{"item":"rye","note":"!"}"#, false)] {
        let (status, text) = http(&cluster, new, "POST /entities/cart/ann/add", &[], body).await;
        assert_eq!(status < 300, is_accepted, "{status} {text}");
    }

    // A sent message waits for the version that knows its parameter.
    cart.send(NewCart::MESSAGES.add("jam".into(), " as a gift".into(), 1)).await.unwrap();
    sleep(5 * SECOND).await;
    assert_eq!(cart.items().await.unwrap(), ["tea", "oat"]);
    cluster.deploy(Builder::register::<NewCart>);
    cluster.restart(0).await;
    cluster.settle().await;
    sleep(90 * SECOND).await;
    let items = cluster.node(0).entity::<NewCart>("ann").items().await.unwrap();
    assert_eq!(items, ["tea", "oat", "jam as a gift"]);
}

#[tokio::test]
async fn a_route_rejects_an_unknown_field_that_has_a_value_or_looks_misspelt() {
    let cluster = TestCluster::new(1).seed(1).start(Builder::register::<OldCart>).await;
    for (route, body, error) in [
        ("add", r#"{"item":"tea","note":"","count":0,"tags":[ ],"gift":null}"#, None),
        ("add", r#"{"item":"rye","note":"gift"}"#, Some("no field")),
        ("hook", r#"{"item":"oat","note":"gift"}"#, None),
        ("refund", r#"{"lines":[{"item":"tea"}],"dryRun":true}"#, Some("use dry_run")),
        ("refund", r#"{"lines":[{"item":"tea"}],"dryRun":false}"#, Some("use dry_run")),
        ("refund", r#"{"lines":[{"item":"tea","count":2}]}"#, Some("in lines, there is no field")),
        ("refund", r#"{"lines":[{"item":"tea"}],"dry_run":true}"#, None),
    ] {
        let (status, text) = http(&cluster, 0, &format!("POST /entities/cart/ann/{route}"), &[], body).await;
        match error {
            None => assert!(status < 300, "{body}: {status} {text}"),
            Some(error) => assert!(status == 400 && text.contains(error), "{body}: {status} {text}"),
        }
    }
    assert_eq!(cluster.node(0).entity::<OldCart>("ann").items().await.unwrap(), ["tea", "oat"]);
}
