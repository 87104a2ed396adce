//! The margin on real processes: its commands, votes that move to other zones, and a crash right after a stop.

mod waves;

use tumen_harness::node::bare;
use tumen_harness::writes::missing;
use tumen_harness::{Cluster, Options, PATIENCE, check, quick_or_long, wait_until};

/// Runs a command against a node. Returns its exit code and all that it has printed.
fn run(cluster: &Cluster, number: usize, line: &str) -> (i32, String) {
    let output = bare().args(line.split(' ')).args(["--http", &cluster.node(number).http]).output().unwrap();
    (output.status.code().unwrap(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

fn wait_for_text(cluster: &Cluster, number: usize, line: &str, text: &str) {
    wait_until(text, PATIENCE, || {
        let (_, printed) = run(cluster, number, line);
        check(printed.contains(text), || printed.clone())
    });
}

/// Starts a node with a disk for each letter, which is its zone.
fn start(zones: &str, flags: &[&str]) -> Cluster {
    let options = Options::default().disks().medium_lease().flags(&["--mode", "sync", "--partitions", "8"]);
    let mut cluster = Cluster::prepare(zones.len(), options.flags(flags));
    for (number, zone) in zones.chars().enumerate() {
        cluster.node_mut(number).flag(&["--zone", &zone.to_string()]);
    }
    cluster.start_all();
    cluster.wait_until_settled();
    cluster
}

#[test]
fn a_later_zone_gets_a_vote_and_the_cluster_then_survives_its_largest_zone() {
    let mut cluster = start("aab", &[]);
    cluster.put(0, "key", "key");
    let (code, printed) = run(&cluster, 2, "ok-to-stop --zone a");
    assert_eq!(code, 1, "{printed}");
    assert!(
        printed.starts_with("NOT ok to stop node-1, node-2\n  the cluster would serve nothing"),
        "{printed}"
    );
    assert_eq!(run(&cluster, 2, "ok-to-stop node-9").0, 3);

    let added = cluster.add(&[0, 2]);
    cluster.node_mut(added).forget_flags(&["--zone"]);
    cluster.node_mut(added).flag(&["--zone", "c"]);
    cluster.launch(added);
    wait_for_text(&cluster, 2, "status", "margin      survives any 1 node, or any 1 zone\n");
    wait_until("the zone may stop", PATIENCE, || {
        let answer = run(&cluster, added, "ok-to-stop node-2 node-1");
        check(answer == (0, "ok to stop node-1, node-2\n".to_owned()), || answer.1.clone())
    });

    cluster.kill9(0);
    cluster.kill9(1);
    cluster.put(added, "after", "after");
    assert_eq!(missing(&cluster, &["key".to_owned()]), Vec::<String>::new());
}

#[test]
fn drain_and_undrain_take_a_zone() {
    let cluster = start("aab", &["--replication", "1"]);
    let (code, printed) = run(&cluster, 2, "drain --zone a");
    assert_eq!((code, printed.matches(" is drained").count()), (0, 2), "{printed}");
    // A node whose lease has lapsed counts no partition as served.
    wait_until("the other zone has all partitions", PATIENCE, || {
        let stats = cluster.try_get(2, "/partitions/stats")?;
        check(stats["partitions_per_node"]["node-3"] == 8, || stats.to_string())
    });

    let (code, printed) = run(&cluster, 2, "undrain --zone a");
    assert_eq!((code, printed.matches("is no longer drained").count()), (0, 2), "{printed}");
    let (code, printed) = run(&cluster, 2, "drain --zone A");
    assert_eq!((code, printed.contains("no running member is in the zone")), (1, true), "{printed}");
}

#[test]
#[ignore = "nine nodes for a minute: .ci/full runs it"]
fn after_a_deploy_the_cluster_survives_a_zone_and_then_reports_its_loss() {
    let mut cluster = start("aaabbbccc", &["--rebuild-after", "5s"]);
    cluster.put(0, "key", "key");
    for zone in [0..3, 3..6, 6..9] {
        zone.clone().for_each(|number| cluster.node(number).terminate());
        zone.for_each(|number| cluster.node_mut(number).wait_until_ended(PATIENCE));
        cluster.start_all();
        cluster.wait_until_settled();
    }

    let voters = cluster.wait_for_voters(5);
    let fullest =
        (0..3).max_by_key(|zone| voters.iter().filter(|voter| *voter / 3 == *zone).count()).unwrap();
    wait_for_text(&cluster, 0, "status", "margin      survives any 1 node, or any 1 zone\n");
    // Each node looks at the cluster every 2 s, and reports the loss only of a margin that it has seen.
    std::thread::sleep(std::time::Duration::from_secs(2));

    (3 * fullest..3 * fullest + 3).for_each(|number| cluster.kill9(number));
    let asked = cluster.awake()[0];
    cluster.put(asked, "after", "after");
    assert_eq!(missing(&cluster, &["key".to_owned()]), Vec::<String>::new());
    wait_for_text(
        &cluster,
        asked,
        "doctor",
        "before nodes were lost it could survive any 1 node, or any 1 zone",
    );
}

#[test]
fn status_names_a_removed_voter_and_doctor_a_misspelt_zone() {
    let mut cluster = start("aAb", &["--rebuild-after", "1s"]);
    wait_for_text(&cluster, 0, "doctor", "the zones A and a differ only in case");

    cluster.kill9(2);
    wait_for_text(&cluster, 0, "status", "voters      3 (node-1, node-2, node-3 MISSING)");
}

/// `.ci/full` repeats this a hundred times, with 40 MB.
#[test]
fn a_crash_right_after_an_orderly_stop_loses_no_partition() {
    let value = "x".repeat(quick_or_long(100_000, 400_000));
    let options = Options::default().small().flags(&["--mode", "sync", "--stop-deadline", "60s"]);

    for round in 0..quick_or_long(1, 100) {
        let mut cluster = Cluster::start(5, options.clone());
        let keys: Vec<String> = (0..quick_or_long(40, 100)).map(|number| format!("key-{number}")).collect();
        keys.iter().for_each(|key| cluster.put(0, key, &value));

        let stopped = round % 5;
        cluster.terminate(stopped);
        cluster.kill9((stopped + 1 + round / 5 % 4) % 5);

        let asked = cluster.node(cluster.awake()[0]);
        for key in &keys {
            wait_until(&format!("{key} is read in round {round}"), PATIENCE, || {
                let read = cluster.http.get(&asked.http, &format!("/kv/{key}"))?;
                check(read.status == 200 && read.text() == value, || {
                    format!("{} {:.200}", read.status, read.text())
                })
            });
        }
    }
}
