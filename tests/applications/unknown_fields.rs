//! Backups and restores through a program that doesn't know all stored data.

use std::collections::BTreeMap;

use serde_json::Value;
use tumen::Builder;
use tumen::prelude::*;
use tumen::testing::TestCluster;
use tumen::worker::Backup;

use crate::http_client::http;

macro_rules! release {
    ($module:ident, $($field:ident),+) => {
        mod $module {
            use super::*;

            #[derive(Clone, Serialize, Deserialize)]
            pub(super) struct Item {
                $(pub(super) $field: u32),+
            }

            #[derive(Default, Serialize, Deserialize)]
            pub(super) struct Stock(BTreeMap<String, Item>);

            #[derive(Serialize, Deserialize)]
            pub(super) struct Set(pub(super) String, pub(super) Item);

            impl tumen::Message for Set {
                type Reply = ();

                fn name() -> &'static str {
                    "stock.set"
                }
            }

            impl Worker for Stock {
                const KIND: &'static str = "stock";
            }

            impl Replicated for Stock {
                type Change = (String, Item);

                fn apply(&mut self, (name, item): Self::Change) {
                    self.0.insert(name, item);
                }
            }

            impl tumen::worker::Handle<Set> for Stock {
                async fn handle(&mut self, Set(name, item): Set, cx: &mut Context<Self>) -> Result<()> {
                    cx.commit(self, (name, item))
                }
            }

            impl Backup for Stock {
                fn parts(&self, _: &[u8]) -> impl Iterator<Item = (Vec<u8>, Self::Change)> {
                    self.0.iter().map(|(name, item)| (name.clone().into_bytes(), (name.clone(), item.clone())))
                }
            }

            pub(super) fn program(node: Builder) -> Builder {
                node.partitions(1).kv().replicated::<Stock>(|stock| stock.handles::<Set>().backs_up())
            }
        }
    };
}

release!(older, count);
release!(newer, count, price);

async fn start_newer() -> TestCluster {
    let cluster = TestCluster::new(1).seed(1).start(newer::program).await;
    let set = newer::Set("apple".into(), newer::Item { count: 3, price: 40 });
    cluster.node(0).call("apple", set).await.unwrap();
    cluster
}

/// The records of the kind, without the last line.
async fn records(cluster: &TestCluster) -> String {
    let (status, lines) = http(cluster, 0, "GET /backup/kinds/stock/partition-0", &[], "").await;
    assert_eq!(status, 200, "{lines}");
    lines.split_inclusive('\n').filter(|line| !line.starts_with(r#"{"end""#)).collect()
}

#[tokio::test]
async fn an_older_program_drops_unknown_fields_only_if_the_operator_says_so() {
    let backup = records(&start_newer().await).await;
    assert!(backup.contains("price"), "{backup}");

    let cluster = TestCluster::new(1).seed(1).start(older::program).await;
    let (_, begun) = http(&cluster, 0, "POST /restore", &[], r#"{"backup":"monday"}"#).await;
    let id = serde_json::from_str::<Value>(&begun).unwrap()["id"].clone();
    let post = async |query: &str| {
        http(&cluster, 0, &format!("POST /backup/kinds/stock?{query}"), &[], &backup).await
    };

    for query in ["check=true".to_owned(), format!("restore={id}")] {
        let (status, reason) = post(&query).await;
        assert_ne!(status, 200, "{query}");
        assert!(reason.contains("--drop-unknown-fields"), "{query}: {reason}");

        let (status, reason) = post(&format!("{query}&drop_unknown_fields=true")).await;
        assert_eq!(status, 200, "{query}: {reason}");
    }

    http(&cluster, 0, &format!("DELETE /restore?restore={id}"), &[], "").await;
    let restored = records(&cluster).await;
    assert!(restored.contains("count"), "{restored}");
    assert!(!restored.contains("price"), "{restored}");
}

#[tokio::test]
async fn a_node_without_replicas_lists_a_stored_kind_that_only_the_others_have() {
    let cluster = start_newer().await;
    cluster.deploy(|node| node.partitions(1).kv().weight(0));
    let lacking = cluster.add_node().await;
    cluster.settle().await;

    let (_, contents) = http(&cluster, lacking, "GET /backup", &[], "").await;
    assert!(contents.contains(r#""unregistered":["stock"]"#), "{contents}");
}
