//! Nodes with disks that get SIGTERM together. A low rate of copies stands for large data.

use std::time::{Duration, Instant};

use tumen_core::random::SeededRng;
use tumen_harness::events::Stream;
use tumen_harness::{Cluster, Options, PATIENCE, quick_or_long};

use super::run;

/// Bytes per second that a node sends in copies.
const RATE: usize = 20_000;

fn start(nodes: usize, mode: &str, partitions: &str, stop_deadline: &str) -> Cluster {
    let options =
        Options::default().disks().long_lease().flags(&["--mode", mode, "--partitions", partitions]);
    let rate = RATE.to_string();
    let options = options.flags(&["--stop-deadline", stop_deadline, "--handover-bytes-per-second", &rate]);
    // So many unoptimised nodes would otherwise spend the CPU on their logs, and on elections that it delays.
    let options = options.flags(&["--election-timeout-min", "1500ms", "--election-timeout-max", "3s"]);
    let mut cluster = Cluster::prepare(nodes, options.flags(&["--heartbeat", "300ms"]));
    for number in 0..nodes {
        cluster.node_mut(number).forget_flags(&["--log-filter"]);
    }

    cluster.start_all();
    cluster.wait_until_settled();
    cluster.wait_until_replicated(3);
    cluster
}

/// Gives each partition a value, and cuts the logs, so that a new replica needs a copy of the state.
fn fill(cluster: &Cluster, len_of: impl Fn(&str) -> usize) {
    // Random letters, because repeated ones would compress to a few bytes.
    let mut random = SeededRng(0);
    for key in cluster.key_of_each(0).keys() {
        let value: String = (0..len_of(key)).map(|_| char::from(b'0' + random.below(64) as u8)).collect();
        cluster.put(0, key, &value);
    }

    cluster.wait_until_replicas_are_equal();
    let (code, printed) = run(cluster, 0, "purge --yes");
    assert_eq!(code, 0, "{printed}");
}

/// Stops these nodes together, and checks that each partition takes the first write afterwards. Returns the time of the stop.
fn stop_together(cluster: &mut Cluster, wave: &[usize]) -> Duration {
    let keys = cluster.key_of_each(0);
    let begun = Instant::now();
    wave.iter().for_each(|number| cluster.node(*number).terminate());
    wave.iter().for_each(|number| cluster.node_mut(*number).wait_until_ended(2 * PATIENCE));
    let took = begun.elapsed();

    let asked = cluster.node(cluster.awake()[0]);
    for key in keys.keys() {
        let value = cluster.http.get(&asked.http, &format!("/kv/{key}")).unwrap();
        assert_eq!(value.status, 200, "{key}: {}", value.text());
        let put = cluster.http.put(&asked.http, &format!("/kv/{key}"), value.text()).unwrap();
        assert_eq!(put.status, 204, "{key}: {}", put.text());
    }
    took
}

/// Restarts these nodes together. Returns the number of copies that began, and the least possible one.
fn restart_together(cluster: &mut Cluster, wave: &[usize]) -> (usize, usize) {
    let stopping = |holders: &Vec<usize>| holders.iter().filter(|number| wave.contains(number)).count();
    let least = cluster.key_of_each(0).values().map(|holders| stopping(holders).saturating_sub(1)).sum();

    let mut streams: Vec<(usize, Stream)> =
        (0..cluster.len()).map(|it| (it, Stream::open(cluster, it))).collect();
    // Each stream begins with the node's earlier events.
    std::thread::sleep(Duration::from_millis(500));
    let before = received_copies(cluster, &streams);

    let took = stop_together(cluster, wave);
    cluster.start_all();
    streams.extend(wave.iter().map(|number| (*number, Stream::open(cluster, *number))));
    cluster.wait_until_settled();
    cluster.wait_until_replicated(3);
    cluster.wait_until_replicas_are_equal();

    eprintln!("{wave:?} ended after {took:.1?}");
    (received_copies(cluster, &streams) - before, least)
}

/// Checks the results of [`restart_together`].
fn assert_few_copies(counts: &[(usize, usize)]) {
    let copies: usize = counts.iter().map(|(copies, _)| copies).sum();
    let least: usize = counts.iter().map(|(_, least)| least).sum();
    eprintln!("{copies} copies, and at least {least} were needed: {counts:?}");
    assert!(copies > 0, "the events should show the copies");
    assert!(2 * copies <= 3 * least, "{counts:?}");
}

/// Number of copies of the users' partitions that the nodes of these streams have begun to receive.
fn received_copies(cluster: &Cluster, streams: &[(usize, Stream)]) -> usize {
    let received = |(number, stream): &(usize, Stream)| {
        let mut events = stream.of(&["handover_started"]);
        events.retain(|event| event["to"] == cluster.node(*number).name);
        events.iter().filter(|event| event["partition"].to_string().contains("partition-")).count()
    };
    streams.iter().map(received).sum()
}

/// `.ci/full` restarts twenty pairs of eight nodes.
#[test]
fn two_nodes_stop_together_and_only_their_shared_partitions_are_copied() {
    let mut cluster = start(quick_or_long(5, 8), "strong", quick_or_long("8", "32"), "60s");
    fill(&cluster, |_| RATE / 2);

    let mut counts = Vec::new();
    for round in 0..quick_or_long(1, 20) {
        let row = cluster.key_of_each(0).into_values().nth(round).unwrap();
        counts.push(restart_together(&mut cluster, &row[..2]));
    }
    assert_few_copies(&counts);
}

#[test]
#[ignore = "half a minute of copies: .ci/full runs it"]
fn three_nodes_with_all_replicas_of_a_partition_stay_until_it_is_copied() {
    let mut cluster = start(8, "strong", "16", "40s");
    let (large_key, wave) = cluster.key_of_each(0).pop_first().unwrap();
    fill(&cluster, |key| if key == large_key { 13 * RATE } else { 10 });

    let took = stop_together(&mut cluster, &wave);
    eprintln!("{wave:?} ended after {took:.1?}");
    assert!(took > Duration::from_secs(20), "two copies take 26 s, and the stop took {took:?}");
    for number in wave {
        let log = cluster.node(number).log();
        assert!(log.contains(r#""message":"node stopped""#), "{log}");
    }
}

#[test]
#[ignore = "twelve processes: .ci/full runs it"]
fn a_deploy_in_quarters_copies_only_what_each_quarter_endangers() {
    let mut cluster = start(12, "strong", "24", "60s");
    fill(&cluster, |_| RATE / 2);

    let waves = [[0, 1, 2], [3, 4, 5], [6, 7, 8], [9, 10, 11]];
    assert_few_copies(&waves.map(|wave| restart_together(&mut cluster, &wave)));
}
