//! Damage that leaves no replica wholly intact, and errors of the disk.

use serde_json::json;

use super::*;
use crate::damaged_start::run;
use crate::doctor::findings;
use crate::example_applications::start;
use crate::failing_disk::FailingDisk;

const KEYS: usize = 40;
const LEN: usize = 50_000;

fn path_of(key: usize) -> String {
    format!("/kv/{key:02}")
}

/// A stopped cluster with one partition, whose first keys are in files.
fn stopped_cluster(nodes: usize) -> Cluster {
    let replicas = nodes.to_string();
    let flags =
        ["--mode", "strong", "--partitions", "1", "--memory-budget", "2MB", "--replication", &replicas];
    let mut cluster = Cluster::start(nodes, Options::default().disks().flags(&flags));
    for key in 0..KEYS {
        wait_until("a value is written", PATIENCE, || {
            let put = cluster.http.put(&cluster.node(0).http, &path_of(key), value(key, LEN))?;
            check(matches!(put.status, 201 | 204), || put.text())
        });
    }
    wait_until("half of the values are in files", PATIENCE, || {
        check((0..nodes).all(|node| !places_of(&cluster, node, KEYS / 2).is_empty()), || "not yet".into())
    });
    wait_for_quiet_files(&cluster);
    (0..nodes).for_each(|node| cluster.kill9(node));
    cluster
}

/// The files that have a value, each with its offset.
fn places_of(cluster: &Cluster, node: usize, key: usize) -> Vec<(PathBuf, usize)> {
    places_with(cluster, node, &value(key, 32))
}

fn places_with(cluster: &Cluster, node: usize, start: &[u8]) -> Vec<(PathBuf, usize)> {
    let place = |(_, file): (u64, PathBuf)| {
        fs::read(&file).ok()?.windows(start.len()).position(|bytes| bytes == start).map(|at| (file, at))
    };
    files(cluster, node).into_iter().filter_map(place).collect()
}

fn damage_value(cluster: &Cluster, node: usize, key: usize) {
    damage(places_of(cluster, node, key));
}

fn damage(places: Vec<(PathBuf, usize)>) {
    assert!(!places.is_empty());
    for (file, at) in places {
        let mut bytes = fs::read(&file).unwrap();
        bytes[at + 100] ^= 1;
        fs::write(file, bytes).unwrap();
    }
}

fn wait_for_success(cluster: &Cluster, command: &str) {
    wait_until(command, PATIENCE, || run(cluster, 0, command));
}

fn assert_loss_refused(cluster: &Cluster, reason: &str) {
    // An election can cause a rejection too.
    wait_until(reason, PATIENCE, || {
        let printed = run(cluster, 0, "partition accept-loss partition-0 --yes").unwrap_err();
        check(printed.contains(reason), || printed.clone())
    });
}

fn wait_for_reason(cluster: &Cluster, code: &str, text: &str) {
    wait_until(code, PATIENCE, || {
        let health = cluster.http.get(&cluster.node(0).http, "/health/cluster")?.json();
        let mut reasons = health["reasons"].as_array().into_iter().flatten();
        let is_named = reasons.any(|it| it["code"] == code && it["message"].as_str().unwrap().contains(text));
        check(is_named && health["status"] == "critical", || health.to_string())
    });
}

fn wait_for_repairs(cluster: &Cluster) {
    wait_for_success(cluster, "partitions --verify");
    wait_until("the cluster is healthy", PATIENCE, || {
        let health = cluster.try_get(0, "/health/cluster")?;
        check(health["status"] == "healthy", || health.to_string())
    });
}

fn status_of(cluster: &Cluster, key: usize) -> u16 {
    cluster.http.get(&cluster.node(0).http, &path_of(key)).unwrap().status
}

fn assert_served(cluster: &Cluster, except: &[usize]) {
    for key in (0..KEYS).filter(|key| !except.contains(key)) {
        let read = wait_until(&format!("{key} is read"), PATIENCE, || {
            let read = cluster.http.get(&cluster.node(0).http, &path_of(key))?;
            check(read.status < 500, || read.text()).map(|()| read)
        });
        assert!(read.body == value(key, LEN), "{key} is wrong, with status {}", read.status);
    }
}

#[test]
fn the_scrub_finds_different_damage_in_all_replicas_and_they_repair_each_other() {
    let mut cluster = stopped_cluster(3);
    (0..3).for_each(|node| damage_value(&cluster, node, 3 + node));
    cluster.start_all();
    cluster.wait_until_settled();
    for metric in ["tumen_replicas_repaired_total", "tumen_scrubs_total"] {
        wait_until(metric, PATIENCE, || {
            check((0..3).all(|node| cluster.counted(node, metric) > 0), || "0".into())
        });
    }
    assert!(cluster.counted(0, "tumen_scrub_age_seconds") < 2 * PATIENCE.as_secs());
    wait_for_repairs(&cluster);
    assert_served(&cluster, &[]);
}

#[test]
fn only_a_row_that_no_replica_has_is_given_up_and_only_once_all_nodes_answer() {
    let mut cluster = stopped_cluster(3);
    (0..3).for_each(|node| damage_value(&cluster, node, 3));
    places_of(&cluster, 0, 5).into_iter().for_each(|(file, _)| fs::remove_file(file).unwrap());
    for (file, at) in places_of(&cluster, 1, 5) {
        fs::File::options().write(true).open(file).unwrap().set_len(at as u64).unwrap();
    }
    // Only the truncated file has this one.
    damage_value(&cluster, 2, 4);
    (0..2).for_each(|node| cluster.launch(node));
    wait_for_reason(&cluster, "rows_unavailable", "node-3 does not answer");
    assert_loss_refused(&cluster, "node-3 does not answer");
    cluster.launch(2);
    cluster.wait_until_settled();
    wait_for_reason(&cluster, "rows_lost", r#"keys after "02" before "04" ("#);
    assert_served(&cluster, &[3]);
    assert!(status_of(&cluster, 3) >= 500);
    cluster.put(0, "meanwhile", "written");
    wait_for_success(&cluster, "partition accept-loss partition-0 --yes");
    wait_for_repairs(&cluster);
    assert_served(&cluster, &[3]);
    assert_eq!(status_of(&cluster, 3), 404);
}

#[test]
#[ignore = "slow: .ci/full runs it"]
fn an_index_never_returns_the_entities_that_were_given_up() {
    const ORDERS: usize = 200;
    // It never responds, so all orders stay open.
    let provider = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", provider.local_addr().unwrap());
    let envs = [
        ("TUMEN_PARTITIONS", "1"),
        ("TUMEN_MEMORY_BUDGET", "1MB"),
        ("PROVIDER_URL", &url),
        ("NO_PROXY", "127.0.0.1"),
    ];
    let (mut cluster, client) = start("checkout", 3, true, &envs);
    let key_of =
        |order| String::from_iter(value(order, 1000).iter().map(|byte| char::from(b'a' + byte % 26)));
    client.send("/entities/stock/tea/supply", &json!({ "count": ORDERS }));
    for order in 0..ORDERS {
        client
            .send(&format!("/entities/order/{}/place", key_of(order)), &json!({ "item": "tea", "cents": 1 }));
    }

    let places = |cluster: &Cluster, node| places_with(cluster, node, &key_of(0).as_bytes()[100..116]);
    wait_until("the first order is in files", PATIENCE, || {
        check((0..3).all(|node| !places(&cluster, node).is_empty()), || "not yet".into())
    });
    wait_for_quiet_files(&cluster);
    (0..3).for_each(|node| cluster.kill9(node));
    (0..3).for_each(|node| damage(places(&cluster, node)));
    cluster.start_all();
    wait_for_reason(&cluster, "rows_lost", "order/");
    wait_for_success(&cluster, "partition accept-loss partition-0 --yes");

    let read = |path| wait_until(path, PATIENCE, || cluster.try_get(0, path));
    let found = read("/indexes/order/open?limit=1000")["found"].as_array().unwrap().len();
    let stored = read("/entities/order?limit=1000")["keys"].as_array().unwrap().len();
    assert!(found == stored && stored < ORDERS, "{found} orders are found, and {stored} are stored");
    wait_for_success(&cluster, "partitions --verify");
}

#[test]
fn a_lone_node_names_a_bad_value_and_serves_the_others() {
    let mut cluster = stopped_cluster(1);
    damage_value(&cluster, 0, 3);
    cluster.start_all();
    cluster.wait_until_settled();
    assert!(status_of(&cluster, 3) >= 500);
    wait_for_reason(&cluster, "rows_lost", r#"up to "03""#);
    for _ in 0..2 {
        let printed = run(&cluster, 0, "partitions --verify").unwrap_err();
        assert!(printed.contains("partition-0: the replica on node-1 cannot be read"), "{printed}");
    }
    let advice = findings(&cluster, 0, "");
    assert!(advice.contains("accept-loss --all") && !advice.contains("version"), "{advice}");
    cluster.get(0, "/ready");
    assert_served(&cluster, &[3]);

    // The same flip restores the bit, as if the file was put back.
    damage_value(&cluster, 0, 3);
    assert_served(&cluster, &[]);
    wait_for_repairs(&cluster);
    damage_value(&cluster, 0, 3);
    run(&cluster, 0, "partitions --verify").unwrap_err();
    wait_for_success(&cluster, "partition accept-loss partition-0 --yes");
    wait_for_repairs(&cluster);
    assert_eq!(fs::read_dir(cluster.node(0).data_dir().join("set-aside")).unwrap().count(), 1);
    cluster.kill9(0);
    cluster.start_all();
    cluster.wait_until_settled();
    assert_served(&cluster, &[3]);
    assert_eq!(status_of(&cluster, 3), 404);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: LD_PRELOAD")]
fn errors_of_the_disk_pass_without_a_trace_and_are_never_given_up() {
    let mut cluster = stopped_cluster(1);
    let disk = FailingDisk::attach(cluster.node_mut(0));
    cluster.start_all();
    cluster.wait_until_settled();
    let failure = disk.fail("reads", "/tables/");
    std::thread::scope(|scope| {
        let reading = scope.spawn(|| status_of(&cluster, 3));
        let writing = scope
            .spawn(|| cluster.http.put(&cluster.node(0).http, &path_of(4), value(4, LEN)).unwrap().status);
        wait_for_reason(&cluster, "disk_unreadable", "os error 5");
        drop(failure);
        assert_eq!([reading.join().unwrap(), writing.join().unwrap()], [200, 204], "requests are retried");
    });
    wait_for_repairs(&cluster);

    cluster.kill9(0);
    let failure = disk.fail("reads", "/tables/");
    cluster.start_all();
    cluster.wait_until_settled();
    wait_for_reason(&cluster, "disk_unreadable", "os error 5");
    assert_loss_refused(&cluster, "errors from its disk");
    drop(failure);
    wait_for_repairs(&cluster);
    assert_served(&cluster, &[]);
}
