//! The lease as Rust programs and HTTP clients see and change it.

use std::time::Duration;

use tokio::time::sleep;
use tumen::admin::LeaseReason;
use tumen::testing::TestCluster;

use crate::SECOND;
use crate::http_client::HttpClient;

const SET: &str = "PUT /cluster/settings/lease";
const SHORTEST: Duration = Duration::from_millis(600);

#[track_caller]
fn assert_lease(cluster: &TestCluster, length: Duration, reason: LeaseReason) {
    for number in 0..3 {
        let lease = cluster.node(number).admin().lease().unwrap();
        assert!(lease.length == length && lease.reason == reason && lease.changing_to.is_none(), "{lease:?}");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_program_sets_the_lease_and_returns_it_to_automatic() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node.lease(3 * SECOND / 2)).await;
    let node = cluster.node(1);
    assert_lease(&cluster, 3 * SECOND / 2, LeaseReason::Set);
    assert_eq!(node.admin().setting_differences(), []);
    assert!(node.admin().set_lease(Some(SHORTEST)).await.unwrap().changed);
    assert_lease(&cluster, SHORTEST, LeaseReason::Set);
    assert!(node.admin().set_lease(None).await.unwrap().changed);
    assert!(!node.admin().set_lease(None).await.unwrap().changed);
    assert_eq!(node.admin().setting_differences()[0].in_force, "auto");
    cluster.advance(3600 * SECOND).await;
    assert_lease(&cluster, SHORTEST, LeaseReason::Automatic);

    cluster.set_latency(Duration::from_millis(150));
    sleep(15 * SECOND).await;
    assert_eq!(node.admin().lease().unwrap().reason, LeaseReason::Lengthened);
}

#[tokio::test]
async fn the_first_lease_follows_the_elections() {
    let slow = TestCluster::new(3).seed(1).start(|node| node.set("election_timeout_max", "1s")).await;
    assert_lease(&slow, 2 * SECOND, LeaseReason::Automatic);
}

#[tokio::test]
async fn routes_show_the_lease_and_reject_invalid_ones() {
    let cluster = TestCluster::new(3).seed(1).start(|node| node).await;
    let http = HttpClient::of(&cluster);
    for (value, expected) in [
        (r#""599ms""#, "at least 600ms"),
        (r#""0s""#, "at least 600ms"),
        (r#""10s""#, "below stop_deadline (10s)"),
        (r#""2h""#, "to 60s"),
        (r#""-1s""#, "or write auto"),
        ("null", "or write auto"),
        ("700", "write 700ms"),
    ] {
        let (status, body) = http.send(SET, format!(r#"{{"value":{value}}}"#)).await;
        assert!(status == 400 && body.contains(expected), "{value}: {status} {body}");
    }
    assert_lease(&cluster, SHORTEST, LeaseReason::Automatic);

    assert_eq!(http.send(SET, r#"{"value":"2s"}"#).await.0, 200);
    for (request, expected) in [
        ("GET /cluster/lease", r#"{"length_ms":2000,"reason":"set","changing_to_ms":null,"older_nodes":[],"#),
        ("GET /cluster/settings", r#"{"name":"lease","value":"2s"}"#),
        ("GET /config", r#""lease":"2s""#),
        ("GET /metrics", "\ntumen_lease_seconds{reason=\"set\"} 2"),
    ] {
        let (status, body) = http.send(request, "").await;
        assert!(status == 200 && body.contains(expected), "{request}: {status} {body}");
    }
}
