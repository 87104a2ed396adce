//! A replicated worker loses nothing that another version has put into a change, or into a large state.

use std::collections::BTreeMap;

use tumen::Builder;
use tumen::cluster::Unknown;
use tumen::prelude::*;
use tumen::testing::TestCluster;

use crate::assert_fails;
use crate::http_client::http;

messages! {
    Commit(String) -> ();
    Pad(usize) -> ();
    Waste(usize) -> ();
    Read -> String;
}

/// A worker's own format.
macro_rules! as_json {
    () => {
        fn snapshot(&self) -> Result<bytes::Bytes> {
            Ok(serde_json::to_vec(self).unwrap().into())
        }

        fn restore(json: &[u8]) -> Result<Self> {
            serde_json::from_slice(json).map_err(Error::rejected)
        }
    };
}

/// One that treats the padding as a cache.
macro_rules! as_json_without_padding {
    () => {
        fn snapshot(&self) -> Result<bytes::Bytes> {
            Ok(serde_json::to_vec(self).unwrap().into())
        }

        fn restore(json: &[u8]) -> Result<Self> {
            Ok(Self { padding: String::new(), ..serde_json::from_slice(json).unwrap() })
        }
    };
}

/// Defines a version of a till. The new one has these fields in a payment, and this further change.
macro_rules! version {
    ($module:ident, [$($(#[$attribute:meta])* $field:ident)?], [$(#[$other:meta])? $variant:ident], $factor:expr $(, $format:ident)?) => {
        mod $module {
            use super::*;

            #[derive(Clone, Default, Serialize, Deserialize)]
            #[serde(default)]
            struct Payment {
                amount: u64,
                $($(#[$attribute])* $field: u64,)?
            }

            #[derive(Serialize, Deserialize)]
            enum Change {
                Add { amount: u64, $(#[serde(default)] $(#[$attribute])* $field: u64)? },
                Pay(String, Payment),
                Store(String, Payment),
                Remove(String),
                Pad(String),
                Waste(String),
                $(#[$other])?
                $variant,
            }

            #[derive(Default, Serialize, Deserialize)]
            struct Till {
                sum: u64,
                stored: BTreeMap<String, Payment>,
                padding: String,
            }

            impl Worker for Till {
                const KIND: &'static str = "till";
            }

            impl Replicated for Till {
                type Change = Change;

                $($format!();)?

                fn apply(&mut self, change: Change) {
                    match change {
                        Change::Add { amount, $($field)? } | Change::Pay(_, Payment { amount, $($field)? }) => {
                            self.sum += amount $(+ $field)?;
                        }
                        Change::Store(key, payment) => _ = self.stored.insert(key, payment),
                        Change::Remove(key) => _ = self.stored.remove(&key),
                        Change::Pad(padding) => self.padding.push_str(&padding),
                        Change::Waste(_) => {}
                        Change::$variant => self.sum *= $factor,
                    }
                }
            }

            impl tumen::worker::Backup for Till {
                fn parts(&self, _: &[u8]) -> impl Iterator<Item = (Vec<u8>, Change)> {
                    self.stored.clone().into_iter().map(|(key, it)| (key.clone().into_bytes(), Change::Store(key, it)))
                }
            }

            impl Handle<Commit> for Till {
                async fn handle(&mut self, Commit(json): Commit, cx: &mut Context<Self>) -> Result<()> {
                    cx.commit(self, serde_json::from_str(&json).unwrap())
                }
            }

            impl Handle<Pad> for Till {
                async fn handle(&mut self, Pad(len): Pad, cx: &mut Context<Self>) -> Result<()> {
                    cx.commit(self, Change::Pad("x".repeat(len)))
                }
            }

            impl Handle<Waste> for Till {
                async fn handle(&mut self, Waste(len): Waste, cx: &mut Context<Self>) -> Result<()> {
                    cx.commit(self, Change::Waste("x".repeat(len)))
                }
            }

            impl Query<Read> for Till {
                fn query(&self, _: Read) -> Result<String> {
                    Ok(format!("{} {}", self.sum, serde_json::json!(self.stored)))
                }
            }

            pub(super) fn register(node: Builder) -> Builder {
                node.partitions(1)
                    .replicated::<Till>(|w| w.handles::<Commit>().handles::<Pad>().handles::<Waste>().queries::<Read>().backs_up())
                    // The tests roll back to versions that their clusters have never had.
                    .without_recorded_types()
            }
        }
    };
}

version!(
    old,
    [],
    [
        #[serde(other)]
        Unknown
    ],
    1
);
version!(new, [tip], [Double], 2);
version!(
    dropping,
    [
        #[serde(skip_serializing)]
        tip
    ],
    [Double],
    2
);
version!(old_json, [], [Double], 2, as_json);
version!(new_json, [tip], [Double], 2, as_json);
version!(forgetful, [], [Double], 2, as_json_without_padding);

const MIB: usize = 1 << 20;
const ADD_ONE: &str = r#"{"Add": {"amount": 1}}"#;
const ADD_TIP: &str = r#"{"Add": {"amount": 10, "tip": 5}}"#;
const STORE_TIP: &str = r#"{"Store": ["ann", {"amount": 10, "tip": 5}]}"#;

async fn start() -> TestCluster {
    TestCluster::new(1).seed(1).disks().start(new::register).await
}

async fn deploy(cluster: &TestCluster, version: fn(Builder) -> Builder) {
    cluster.deploy(version);
    cluster.rolling_restart().await;
}

async fn commit(cluster: &TestCluster, change: &str) -> Result<()> {
    cluster.node(0).call("till", Commit(change.into())).await
}

async fn read(cluster: &TestCluster) -> String {
    cluster.node(0).call("till", Read).await.unwrap()
}

async fn is_in_health(cluster: &TestCluster) -> bool {
    tokio::time::sleep(std::time::Duration::from_secs(12)).await;
    cluster.node(0).health().reasons.iter().any(|reason| reason.code() == "unknown_data")
}

/// Logs changes without an effect. 17 MiB cause the log to be trimmed.
async fn waste(cluster: &TestCluster, mebibytes: usize) -> Result<()> {
    for _ in 0..mebibytes {
        cluster.node(0).call("till", Waste(MIB)).await?;
    }
    cluster.settle().await;
    Ok(())
}

#[tokio::test]
async fn the_effect_of_an_unknown_field_or_variant_of_a_change_outlasts_the_log() {
    for (change, as_old, as_new) in [
        (ADD_TIP, "12 {}", "17 {}"),
        (r#"{"Pay": ["ann", {"amount": 10, "tip": 5}]}"#, "12 {}", "17 {}"),
        (r#""Double""#, "2 {}", "3 {}"),
    ] {
        let cluster = TestCluster::new(1).seed(1).disks().start(old::register).await;
        commit(&cluster, ADD_ONE).await.unwrap();
        deploy(&cluster, new::register).await;
        commit(&cluster, change).await.unwrap();
        deploy(&cluster, old::register).await;
        waste(&cluster, 17).await.unwrap();
        deploy(&cluster, old::register).await;
        commit(&cluster, ADD_ONE).await.unwrap();
        assert_eq!(read(&cluster).await, as_old, "{change}");
        deploy(&cluster, new::register).await;
        assert_eq!(read(&cluster).await, as_new, "{change}");
    }
}

#[tokio::test]
async fn only_unknown_data_with_content_limits_further_changes() {
    let cluster = start().await;
    commit(&cluster, r#"{"Store": ["ann", {"amount": 10, "tip": 0}]}"#).await.unwrap();
    deploy(&cluster, old::register).await;
    commit(&cluster, STORE_TIP).await.unwrap();
    waste(&cluster, 33).await.unwrap();
    drop(cluster);

    let cluster = start().await;
    commit(&cluster, ADD_TIP).await.unwrap();
    deploy(&cluster, old::register).await;
    assert_fails(waste(&cluster, 33).await, "tumen kinds rewrite till");
    assert!(is_in_health(&cluster).await);
    deploy(&cluster, dropping::register).await;
    commit(&cluster, ADD_ONE).await.unwrap();
    assert_eq!(read(&cluster).await, "16 {}");
    assert!(!is_in_health(&cluster).await);
}

#[tokio::test]
async fn a_rewrite_of_a_state_that_fills_several_entries_reaches_every_replica() {
    let cluster = TestCluster::new(3).seed(1).disks().start(new::register).await;
    for _ in 0..9 {
        cluster.node(0).call("till", Pad(MIB)).await.unwrap();
    }
    commit(&cluster, STORE_TIP).await.unwrap();
    deploy(&cluster, old::register).await;
    cluster.node(0).admin().rewrite_kind("till", Unknown::Drop).await.unwrap();

    for number in 0..3 {
        commit(&cluster, STORE_TIP.replace("ann", "bob").as_str()).await.unwrap();
        cluster.restart(number).await;
        cluster.settle().await;
    }
    assert_eq!(read(&cluster).await, r#"0 {"ann":{"amount":10},"bob":{"amount":10}}"#);
}

#[tokio::test]
async fn a_large_state_keeps_unknown_fields_and_rejects_changes() {
    // The old version finds the field in a state snapshot, or in the log.
    for wasted in [17, 0] {
        let cluster = start().await;
        for _ in 0..5 {
            cluster.node(0).call("till", Pad(MIB)).await.unwrap();
        }
        commit(&cluster, STORE_TIP).await.unwrap();
        waste(&cluster, wasted).await.unwrap();
        deploy(&cluster, old::register).await;
        assert_fails(commit(&cluster, STORE_TIP).await, "could overwrite");
        assert!(is_in_health(&cluster).await);
        // In a change, the field is found however large the state is, so other changes continue.
        assert_eq!(waste(&cluster, 1).await.is_err(), wasted > 0);
        assert_eq!(read(&cluster).await, r#"0 {"ann":{"amount":10}}"#);

        // The only replica is then one that the old version has passed on.
        cluster.deploy(new::register);
        let added = cluster.add_node().await;
        cluster.settle().await;
        cluster.stop(0).await;
        cluster.settle().await;
        assert_eq!(
            cluster.node(added).call("till", Read).await.unwrap(),
            r#"0 {"ann":{"amount":10,"tip":5}}"#
        );
    }
}

#[tokio::test]
async fn a_worker_with_its_own_format_keeps_unknown_fields_and_then_rejects_changes() {
    // The old version finds the field in a state snapshot, or in the log.
    for wasted in [6, 0] {
        let cluster = TestCluster::new(1).seed(1).disks().start(new_json::register).await;
        commit(&cluster, STORE_TIP).await.unwrap();
        waste(&cluster, wasted).await.unwrap();
        deploy(&cluster, old_json::register).await;
        commit(&cluster, ADD_ONE).await.unwrap();
        assert_fails(waste(&cluster, 33).await, "have reached their limit");
        assert!(is_in_health(&cluster).await);
        deploy(&cluster, new_json::register).await;
        assert_eq!(read(&cluster).await, r#"1 {"ann":{"amount":10,"tip":5}}"#, "after {wasted} MiB");
        assert!(!is_in_health(&cluster).await);
    }
}

#[tokio::test]
async fn a_restore_that_leaves_out_a_cache_has_no_unknown_data() {
    let cluster = TestCluster::new(1).seed(1).disks().start(forgetful::register).await;
    cluster.node(0).call("till", Pad(100)).await.unwrap();
    waste(&cluster, 6).await.unwrap();
    deploy(&cluster, forgetful::register).await;
    cluster.node(0).call("till", Pad(100)).await.unwrap();
    waste(&cluster, 33).await.unwrap();
    assert!(!is_in_health(&cluster).await);
}

#[tokio::test]
async fn a_backup_names_the_data_that_its_version_does_not_know() {
    const LACK: &str = "data of till that this version doesn't know";
    for change in [STORE_TIP, ADD_TIP] {
        let cluster = TestCluster::new(1).seed(1).disks().start(new::register).await;
        let backup = async |query: &str| {
            http(&cluster, 0, &format!("GET /backup/kinds/till/partition-0{query}"), &[], "").await
        };
        commit(&cluster, r#"{"Store": ["bob", {"amount": 1}]}"#).await.unwrap();
        commit(&cluster, change).await.unwrap();
        deploy(&cluster, old::register).await;
        let (_, saved) = backup("?gaps=true").await;
        assert!(saved.contains(LACK) && saved.contains("bob"), "{saved}");
        let (status, refusal) = backup("").await;
        assert!(status >= 400 && refusal.contains(LACK), "{status} {refusal}");

        if change == STORE_TIP {
            cluster.node(0).admin().rewrite_kind("till", Unknown::Drop).await.unwrap();
        } else {
            deploy(&cluster, new::register).await;
        }
        let (_, saved) = backup("?gaps=true").await;
        assert!(!saved.contains(LACK) && saved.contains("bob"), "{saved}");
    }
}

/// Defines a version of a worker whose state has 17 MiB, and shapes with these fields.
macro_rules! large_version {
    ($module:ident, {$($circle:tt)*}, {$($variants:tt)*}) => {
        mod $module {
            use super::*;

            #[derive(Serialize, Deserialize)]
            #[serde(tag = "type")]
            enum Shape {
                Circle { $($circle)* },
                $($variants)*
            }

            #[derive(Default, Serialize, Deserialize)]
            struct Drawing {
                shapes: Vec<Shape>,
                padding: Vec<String>,
            }

            impl Worker for Drawing {
                const KIND: &'static str = "till";
            }

            impl Replicated for Drawing {
                /// Shapes as JSON, so that only the state has their fields. Or waste.
                type Change = String;

                fn apply(&mut self, change: String) {
                    self.shapes.extend(serde_json::from_str::<Vec<Shape>>(&change).unwrap_or_default());
                    self.padding.resize(17 << 10, "x".repeat(1 << 10));
                }
            }

            impl Handle<Commit> for Drawing {
                async fn handle(&mut self, Commit(json): Commit, cx: &mut Context<Self>) -> Result<()> {
                    cx.commit(self, json)
                }
            }

            pub(super) fn register(node: Builder) -> Builder {
                node.partitions(1).replicated::<Drawing>(|w| w.handles::<Commit>())
            }
        }
    };
}

large_version!(drawn, { radius: u8, fill: u8 }, { Line { fill: u8, dash: u8 }, Dot });
// These three write a longer state than they have read.
large_version!(lacks_field, { radius: u8, fill: u8, #[serde(default)] added: u8 }, { Line { fill: u8 }, Dot });
large_version!(lacks_shared_field, { radius: u8, fill: u8, #[serde(default)] added: u8 }, { Line { dash: u8 }, Dot });
large_version!(lacks_variant, { radius: u8, fill: u8 }, { Line { fill: u8, dash: u8 }, #[serde(other)] Unknown });
large_version!(renames, { #[serde(alias = "radius")] r: u8, fill: u8 }, { Line { fill: u8, dash: u8 }, Dot });

#[tokio::test]
async fn one_unknown_field_or_variant_with_a_tag_is_found_in_a_very_large_state() {
    let cluster = TestCluster::new(1).seed(1).disks().start(drawn::register).await;
    let circles = r#"{"type": "Circle", "radius": 1, "fill": 2},"#.repeat(500);
    let shapes =
        format!(r#"[{circles} {{"type": "Line", "fill": 3, "dash": 4}}, {circles} {{"type": "Dot"}}]"#);
    commit(&cluster, &shapes).await.unwrap();
    // This cuts the log.
    commit(&cluster, &"x".repeat(5 * MIB)).await.unwrap();
    cluster.settle().await;
    for version in [lacks_field::register, lacks_shared_field::register, lacks_variant::register] {
        deploy(&cluster, version).await;
        assert_fails(commit(&cluster, "[]").await, "could overwrite data");
    }
    deploy(&cluster, renames::register).await;
    commit(&cluster, "[]").await.unwrap();
}
