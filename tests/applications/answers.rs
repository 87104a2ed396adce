//! How a node responds while it serves nothing: its probe, the cause of each rejection, and never a false "not found".

use std::time::Duration;

use tokio::time::sleep;
use tumen::Builder;
use tumen::health::Status;
use tumen::prelude::*;
use tumen::testing::{TestArbiter, TestCluster};

use crate::SECOND;
use crate::clients::leader_first;
use crate::http_client::{HttpClient, http};

const WINDOW: Duration = Duration::from_secs(3);
const PROBE: &str = "/ready?actors=tried&arbiter=may-fail";
const CAUSE: &str = "the arbiter has failed: it is stopped";

/// Requests whose answer would be a 404 or an empty list.
const MISSES: [&str; 11] = [
    "GET /registry/nobody",
    "GET /registry?prefix=nobody",
    "GET /children/nobody",
    "GET /children?prefix=nobody",
    "GET /singletons/nobody",
    "GET /singletons?prefix=nobody",
    "GET /meta/nobody",
    "GET /meta?prefix=nobody",
    "POST /children/job/nobody/ping",
    "POST /children/nobody/echo",
    "POST /singletons/nobody/echo",
];
const CONFIG_MISSES: [&str; 3] = ["GET /config/nobody", "GET /config/", "GET /config?prefix=nobody"];

struct Job;

#[tumen::child("job")]
impl Job {
    fn start(_cx: &ChildContext<Self>) -> Result<Self> {
        Ok(Self)
    }

    #[http]
    fn ping(&mut self) {}
}

#[derive(Default, Serialize, Deserialize)]
struct Account;

#[tumen::entity("account")]
impl Account {
    #[http]
    fn touch(&mut self) {}
}

fn setup(node: Builder) -> Builder {
    node.partitions(2)
        .arbiter_window(WINDOW)
        .health_interval(SECOND)
        .call_deadline(SECOND)
        .register::<Job>()
        .singleton::<Job>("job", ())
}

/// Starts pods, and waits until they pass the probe.
async fn start(pods: usize) -> TestCluster {
    let cluster = TestCluster::new(pods).seed(1).fleet().arbiter().start(setup).await;
    for _ in 0..40 {
        if probes(&cluster, 0..pods).await.iter().all(|(status, _)| *status == 200) {
            return cluster;
        }
        sleep(SECOND / 2).await;
    }
    panic!("{:?}", probes(&cluster, 0..pods).await);
}

async fn probes(cluster: &TestCluster, pods: impl IntoIterator<Item = usize>) -> Vec<(u16, String)> {
    let mut answers = Vec::new();
    for pod in pods {
        answers.push(http(cluster, pod, &format!("GET {PROBE}"), &[], "").await);
    }
    answers
}

async fn assert_probes(cluster: &TestCluster, pods: &[usize], status: u16, time: Duration) {
    for _ in 0..time.as_millis() / 200 {
        let answers = probes(cluster, pods.iter().copied()).await;
        assert!(answers.iter().all(|answer| answer.0 == status), "{answers:?}");
        sleep(SECOND / 5).await;
    }
}

#[test]
fn the_manifests_use_the_probe() {
    for file in ["fleet", "fleet-arbiter", "kubernetes"] {
        let text = std::fs::read_to_string(format!("deploy/{file}.yaml")).unwrap();
        assert!(text.contains(&format!("path: {PROBE:?}")), "{file}");
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn pods_pass_their_probe_throughout_an_outage_of_the_arbiter() {
    for count in 1..=3 {
        let cluster = start(count).await;
        let pods: Vec<usize> = (0..count).collect();

        cluster.arbiter().stop();
        assert_probes(&cluster, &pods, 200, 2 * WINDOW).await;
        assert!(cluster.node(0).child::<Job>("job").ping().await.is_err());
        for stricter in ["GET /ready", "GET /ready?actors=tried", "GET /ready?replicas=all&arbiter=may-fail"]
        {
            assert_eq!(http(&cluster, 0, stricter, &[], "").await.0, 503, "{stricter}");
        }

        cluster.arbiter().heal();
        assert_probes(&cluster, &pods, 200, WINDOW).await;
        cluster.node(0).child::<Job>("job").ping().await.unwrap();
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_last_pod_passes_its_probe_if_the_other_one_stops_during_the_outage() {
    for stopped in 0..2 {
        let cluster = start(2).await;
        let pods = leader_first(&cluster, 2);
        cluster.arbiter().stop();
        sleep(WINDOW + SECOND).await;

        cluster.stop(pods[stopped]).await;
        sleep(2 * SECOND).await;
        assert_probes(&cluster, &[pods[1 - stopped]], 200, SECOND).await;
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn a_pod_that_is_cut_off_alone_fails_its_probe() {
    // The voter of two keeps its majority, and removes the other pod.
    for (count, place) in [(2, 0), (2, 1), (3, 0)] {
        let quick = |node| setup(node).rebuild_after(2 * WINDOW);
        let cluster = TestCluster::new(count).seed(1).fleet().arbiter().start(quick).await;
        let pod = leader_first(&cluster, count)[place];
        let probe = async || http(&cluster, pod, "GET /ready?arbiter=may-fail", &[], "").await;
        assert_eq!(probe().await.0, 200);

        cluster.split(&[pod]);
        cluster.arbiter().cut_off(pod);
        sleep(WINDOW).await;
        for second in 0..12 {
            assert_eq!(probe().await.0, 503, "pod {place} of {count}, after {second} s");
            sleep(SECOND).await;
        }
    }
}

#[tokio::test]
#[ignore = "slow: .ci/run simulated runs it"]
async fn the_survivor_of_a_crash_passes_its_probe_throughout() {
    let cluster = TestCluster::new(2).seed(1).fleet().arbiter().start(setup).await;
    let pods = leader_first(&cluster, 2);
    let probe = async || http(&cluster, pods[1], "GET /ready?arbiter=may-fail", &[], "").await;
    sleep(WINDOW).await;

    cluster.crash(pods[0]).await;
    let mut has_waited = false;
    for _ in 0..15 * WINDOW.as_secs() {
        let (status, text) = probe().await;
        assert_eq!(status, 200, "{text}");
        has_waited |= cluster.node(pods[1]).not_ready().is_some();
        sleep(SECOND / 5).await;
    }
    assert!(has_waited);
    assert_eq!(cluster.node(pods[1]).not_ready(), None);
}

#[tokio::test]
async fn a_pod_that_reads_the_renewals_of_others_fails_its_probe() {
    let cluster = TestCluster::new(2).seed(1).fleet().arbiter().start(setup).await;
    let pod = leader_first(&cluster, 2)[1];

    cluster.split(&[pod]);
    sleep(2 * WINDOW).await;
    assert_eq!(http(&cluster, pod, "GET /ready?arbiter=may-fail", &[], "").await.0, 503);
}

#[tokio::test]
async fn a_release_with_wrong_credentials_fails_its_probe() {
    let arbiter = TestArbiter::default();
    let shared = arbiter.clone();
    let working = move |node| setup(node).own_arbiter(shared.clone());
    let cluster = TestCluster::new(1).seed(1).fleet().start(working).await;

    // The new pod joins through its seed, and borrows the permit of the old one.
    let refusing = TestArbiter::default();
    refusing.stop();
    cluster.deploy(move |node| setup(node).own_arbiter(refusing.clone()));
    let new = cluster.add_node().await;
    assert_probes(&cluster, &[new], 503, 2 * WINDOW).await;

    arbiter.stop();
    sleep(WINDOW + SECOND).await;
    let statuses = async |pod| http(&cluster, pod, "GET /ready?arbiter=may-fail", &[], "").await.0;
    assert_eq!([statuses(0).await, statuses(new).await], [200, 503]);
}

/// Returns the errors of the calls that would otherwise say that there is no such name.
async fn missing_names(node: &Node) -> Vec<Error> {
    vec![
        node.child::<Job>("nobody").ping().await.unwrap_err(),
        node.child::<Job>("nobody").cast().ping().unwrap_err(),
        node.get_meta::<u32>("nobody").unwrap_err(),
        node.lookup("child").unwrap_err(),
        node.registered("", 1).unwrap_err(),
        node.which_children("", 1).unwrap_err(),
        node.count_children().unwrap_err(),
    ]
}

async fn assert_refused(cluster: &TestCluster, pod: usize, requests: &[&str], cause: &str) {
    for request in requests {
        let body = if request.starts_with("PUT") { "1" } else { "" };
        let (status, text) = http(cluster, pod, request, &[], body).await;
        assert!(
            status == 503 && text.contains(&format!(r#""message":"{cause}"#)),
            "pod {pod}, {request}: {status} {text}"
        );
    }
}

#[tokio::test]
async fn each_response_names_the_arbiter_first_on_members_and_on_a_new_pod() {
    let with_entities = |node| setup(node).register::<Account>();
    let cluster = TestCluster::new(2).seed(1).fleet().arbiter().start(with_entities).await;
    sleep(SECOND).await;
    cluster.arbiter().stop();
    let new = cluster.add_node().await;
    sleep(2 * WINDOW).await;

    for pod in 0..=new {
        let node = cluster.node(pod);
        let mut errors = missing_names(&node).await;
        errors.extend([
            node.child::<Job>("job").ping().await.unwrap_err(),
            node.entity::<Account>("ann").touch().await.unwrap_err(),
            node.start_child::<Job>("other", ()).await.unwrap_err(),
            node.terminate_child("job").await.unwrap_err(),
            node.put_meta("schema", &7).await.unwrap_err(),
            node.delete_meta("schema").await.unwrap_err(),
        ]);
        for (nth, error) in errors.iter().enumerate() {
            assert!(error.to_string().starts_with(CAUSE), "pod {pod}, call {nth}: {error:?}");
            assert!(error.is_safe_to_retry() && error.changed() == Some(false), "{error:?}");
        }

        let others = [
            "GET /ready",
            "POST /children/job/job/ping",
            "POST /entities/account/ann/touch",
            "GET /entities/account/ann",
            "PUT /meta/schema",
            "DELETE /singletons/job",
        ];
        assert_refused(&cluster, pod, &[&MISSES[..], &others].concat(), CAUSE).await;
        assert!(node.health().reasons[0].to_string().starts_with(CAUSE), "{:?}", node.health().reasons);
    }
    assert_refused(&cluster, new, &CONFIG_MISSES, CAUSE).await;
    let node = cluster.node(new);
    let config = node.cluster_config();
    for error in [config.value("limit").unwrap_err(), config.values("").unwrap_err()] {
        assert!(error.to_string().starts_with(CAUSE), "{error:?}");
    }

    // The members keep their leader, and with it the configuration.
    for member in 0..new {
        let health = cluster.node(member).health();
        let mut codes: Vec<&str> = health.reasons.iter().map(|reason| reason.code()).collect();
        // The rejected calls above may follow their cause.
        codes.pop_if(|code| *code == "calls_failing");
        assert_eq!(
            (health.status, &codes[..]),
            (Status::Critical, &["arbiter_failing", "arbiter_paused"][..])
        );
        assert!(!http(&cluster, member, "GET /cluster", &[], "").await.1.contains(r#""leader":null"#));
        assert_eq!(cluster.node(member).cluster_config().get::<u32>("nobody").unwrap(), None);

        let listed = HttpClient::at(&cluster, member).open("GET /singletons", &[], "").await;
        assert_eq!(listed.headers()["x-tumen-caveat"], "arbiter_away");
    }
}

#[tokio::test]
async fn a_node_that_cannot_know_never_says_not_found() {
    let cluster = TestCluster::new(3).seed(1).fleet().start(setup).await;
    let new = cluster.add_node().await;
    cluster.split(&[new]);
    cluster.split(&[0]);
    sleep(3 * SECOND).await;

    for (pod, code) in [(new, "no_plan"), (0, "no_quorum")] {
        let node = cluster.node(pod);
        let mut errors = missing_names(&node).await;
        errors.push(node.cluster_config().get::<u32>("nobody").unwrap_err());
        assert!(errors.iter().all(|error| error.code() == code && error.is_safe_to_retry()), "{errors:?}");
        assert_refused(&cluster, pod, &[&MISSES[..], &CONFIG_MISSES].concat(), "").await;
    }
    assert_refused(&cluster, new, &["GET /groups", "GET /topics", "GET /backup/children"], "").await;

    cluster.heal();
    cluster.settle().await;
    for request in [&MISSES[..], &CONFIG_MISSES].concat() {
        let (status, text) = http(&cluster, new, request, &[], "").await;
        assert!(
            status == 404 || (status == 200 && text.contains(r#""count":0"#)),
            "{request}: {status} {text}"
        );
    }
}

#[tokio::test]
async fn a_joining_node_never_misses_a_name_and_knows_all_once_it_is_ready() {
    let cluster = TestCluster::new(1).seed(1).fleet().start(setup).await;
    cluster.node(0).start_child::<Job>("child", ()).await.unwrap();
    cluster.node(0).put_meta("schema", &7).await.unwrap();
    cluster.node(0).cluster_config().set("limit", 7).await.unwrap();
    cluster.set_latency(SECOND / 100);

    // A caller has no replica of the directories.
    for is_caller in [false, true] {
        cluster.deploy(move |node| setup(node).caller(is_caller));
        let node = cluster.node(cluster.add_node().await);
        let reads = async {
            loop {
                let values = [node.get_meta::<u32>("schema"), node.cluster_config().get("limit")];
                assert!(!values.iter().any(|value| matches!(value, Ok(None))), "{values:?}");
                assert!(!matches!(node.child::<Job>("child").cast().ping(), Err(Error::NotFound(_))));
                sleep(SECOND / 200).await;
            }
        };
        tokio::select! {
            biased;
            ready = node.ready() => ready.unwrap(),
            () = reads => {}
        }
        assert!(node.lookup("child").unwrap().is_some());
    }
}
