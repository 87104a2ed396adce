//! Indexes: the forms of lookups, and the failures of an index function.

mod application;
mod queries;
mod values;

use futures_util::TryStreamExt;
use tumen::index::{Cursor, Prefix, VALUES_MAX};
use tumen::testing::TestCluster;

use self::application::*;
use crate::assert_fails;

#[tokio::test]
async fn a_caller_finds_values_ranges_and_prefixes_directly_after_each_reply() {
    let cluster = TestCluster::new(3).seed(1).start(billing).await;
    cluster.deploy(|node| node.caller(true));
    let node = cluster.node(cluster.add_node().await);
    cluster.settle().await;
    for (key, customer, due_at) in
        [("a", "ann", 5), ("b", "anna", -3), ("c", "ann", 9), ("d", "ann\0", 5), ("e", "", 7)]
    {
        node.entity::<Invoice>(key).open(customer.into(), due_at).await.unwrap();
    }

    let all = node.find::<Invoice>();
    assert_eq!(keys(all.by_due(..)).await, "badec");
    assert_eq!(keys(all.by_due(5)).await, "ad");
    assert_eq!(keys(all.by_due(-3..7)).await, "bad");
    assert_eq!(keys(all.by_due(..=7).descending()).await, "edab");
    assert_eq!(keys(all.by_due(7..7)).await, "");
    assert_eq!(keys(all.by_customer(("ann", ..))).await, "ac");
    assert_eq!(keys(all.by_customer(("ann", false, 6..))).await, "c");
    assert_eq!(keys(all.by_customer((Prefix::new("ann"),))).await, "acdb");
    assert_eq!(keys(all.by_tag("x".repeat(100_000))).await, "");

    node.entity::<Invoice>("a").pay().await.unwrap();
    node.entity::<Invoice>("b").cancel().await.unwrap();
    node.entities::<Invoice>().delete("c").await.unwrap();
    assert_eq!(keys(all.by_due(..)).await, "de");
    assert_eq!(all.by_customer(("ann", true)).await.unwrap().found[0].value, ("ann".into(), true, 5));

    node.entity::<Invoice>("d").label(["x", "y", "x"].map(String::from).into()).await.unwrap();
    node.entity::<Invoice>("d").label(["z", "y"].map(String::from).into()).await.unwrap();
    assert_eq!(all.by_tag(..).count().await.unwrap(), 2);
    assert_eq!(keys(all.by_tag("x")).await, "");

    cluster.crash(0).await;
    assert_eq!(keys(all.by_due(..)).await, "de", "a failover needs no build");
    cluster.crash(1).await;
    all.by_due(..).await.unwrap_err();
}

#[tokio::test]
async fn pages_are_complete_if_one_partition_has_all_their_rows() {
    let cluster = TestCluster::new(1).seed(2).start(billing).await;
    let node = cluster.node(0);
    let tags: Vec<String> = (100..280).map(|number| number.to_string()).collect();
    for chunk in tags.chunks(60) {
        node.entity::<Invoice>(chunk[0].clone()).label(chunk.to_vec()).await.unwrap();
    }

    let all = node.find::<Invoice>();
    let reversed = tags.iter().rev().cloned().collect();
    for (lookup, expected) in [(all.by_tag(..), tags), (all.by_tag(..).descending(), reversed)] {
        let mut found = Vec::new();
        let mut cursor: Option<Cursor> = None;
        for _ in 0..4 {
            let page = lookup.clone().limit(45).after(cursor).await.unwrap();
            cursor = page.next.as_ref().map(|next| next.to_string().parse().unwrap());
            found.extend(page.into_iter().map(|it| it.value));
        }
        assert_eq!((&found, cursor), (&expected, None));
        let streamed: Vec<String> =
            lookup.limit(150).stream().map_ok(|it| it.value).try_collect().await.unwrap();
        assert_eq!(streamed, expected[..150]);
    }

    let early = all.by_tag(..).limit(1).await.unwrap().next;
    assert_eq!(all.by_tag("270"..).after(early.clone()).count().await.unwrap(), 10);
    assert_fails(all.by_due(..).after(early).await, "belongs to another index");
    assert_fails(all.by_due(..).limit(0).await, "1 to 1000 results");
    assert_fails("ключ".parse::<Cursor>(), "malformed");
}

#[tokio::test]
async fn a_write_that_cannot_be_indexed_fails_and_changes_nothing() {
    let cluster = TestCluster::new(1).seed(3).start(billing).await;
    let invoice = cluster.node(0).entity::<Invoice>("a");
    invoice.label(vec!["new".into()]).await.unwrap();

    assert_fails(invoice.label(vec![String::new()]).await, "its function panicked: a tag is empty");
    assert_fails(
        invoice.label(vec!["x".repeat(510)]).await,
        r#"index "tag" refuses the new state: a value has 513"#,
    );
    assert_fails(
        invoice.label((0..=VALUES_MAX).map(|it| it.to_string()).collect()).await,
        "it has 65 values",
    );

    invoice.pay().await.unwrap();
    let all = cluster.node(0).find::<Invoice>();
    assert_eq!(cluster.node(0).entities::<Invoice>().get("a").await.unwrap().unwrap().tags, ["new"]);
    assert_eq!(keys(all.by_tag("new")).await, "a");
    cluster.assert_indexes().await;
}
