//! A new cluster admits its members, chooses its voters and creates its partitions.

use std::collections::BTreeSet;

use tumen_harness::{Cluster, Options, check, serving_log, up, wait_until};

/// Lets five nodes join a founder concurrently, and waits until they have their share.
fn join_five(replication: usize) -> Cluster {
    // Longer windows, because five processes that start together on a loaded machine need more time than nodes started by
    // hand.
    let windows = ["--join-window", "2s", "--join-window-busy", "4s", "--join-window-max", "30s"];
    let options = Options::default().alone().long_lease().flags(&windows);
    let mut cluster = Cluster::start(1, options.flags(&["--replication", &replication.to_string()]));

    for _ in 0..5 {
        cluster.add(&[0]);
    }
    cluster.start_all();
    cluster.wait_until_settled();
    cluster.wait_until_replicated(replication);

    let shown = cluster.wait_until_balanced();
    assert_eq!(up(&shown).len(), 6);
    cluster
}

/// On a busy machine the new replicas catch up over more than a second, and each follow-up balances among those that have.
/// So snapshots and epochs are counted on virtual time, in `tests/slow/cluster_size.rs`.
#[test]
fn a_burst_of_five_joins_changes_the_members_once() {
    let cluster = join_five(3);

    let changes_by = |number: usize| cluster.node(number).log().matches("members changed").count();
    assert_eq!((0..6).map(changes_by).sum::<usize>(), 1, "snapshots that changed the members");
    serving_log::check(&cluster);
}

/// With one replica a primary has only one place to go, however slowly the copies arrive.
#[test]
fn a_burst_of_five_joins_moves_no_single_replica_twice() {
    let cluster = join_five(1);

    let spans = serving_log::spans(&cluster);
    for partition in cluster.get(0, "/partitions")["partitions"].as_array().unwrap() {
        let spans = &spans[partition["id"].as_str().unwrap()];
        let moves = spans.windows(2).filter(|pair| pair[0].node != pair[1].node).count();
        assert!(moves <= 1, "{spans:?}");
    }
    serving_log::check(&cluster);
}

#[test]
fn partitions_are_made_once_enough_nodes_are_there() {
    let mut cluster =
        Cluster::prepare(1, Options::default().long_lease().alone().flags(&["--min-nodes", "3"]));
    cluster.add(&[0]);
    cluster.launch(0);
    cluster.launch(1);
    let too_few = wait_until("the node says how many are missing", tumen_harness::PATIENCE, || {
        let answer = cluster.http.get(&cluster.node(0).http, "/ready")?;
        check(answer.status == 503 && answer.text().contains('3'), || answer.text()).map(|()| answer)
    });
    assert_eq!(too_few.code(), "not_ready");
    assert_eq!(cluster.get(0, "/cluster")["version"], 0);
    let third = cluster.add(&[0]);
    cluster.launch(third);
    cluster.wait_until_settled();
    cluster.wait_until_replicated(3);
}

/// Waits until all running nodes report the same voters, and these satisfy `is_so`.
fn wait_until_vote(cluster: &Cluster, is_so: impl Fn(&BTreeSet<String>) -> bool) -> BTreeSet<String> {
    wait_until("all say the same of who votes", tumen_harness::PATIENCE, || {
        let mut same: Option<BTreeSet<String>> = None;
        for number in cluster.awake() {
            let shown = cluster.try_get(number, "/cluster")?;
            let nodes = shown["nodes"].as_array().unwrap();
            let voting = nodes.iter().filter(|node| node["votes"].as_bool().unwrap());
            let voting: BTreeSet<String> =
                voting.map(|node| node["name"].as_str().unwrap().to_owned()).collect();
            check(is_so(&voting), || format!("{} says {voting:?}", cluster.node(number).name))?;
            check(same.as_ref().is_none_or(|same| *same == voting), || {
                format!("{voting:?} is not {same:?}")
            })?;
            same = Some(voting);
        }
        same.ok_or_else(|| "no node runs".to_owned())
    })
}

#[test]
fn every_node_shows_the_voters_and_a_dead_voter_is_replaced() {
    let mut cluster = Cluster::start(4, Options::default());
    let voting = wait_until_vote(&cluster, |voting| voting.len() == 3);
    let leader = cluster.leader(0);
    let dead = voting.iter().map(|name| cluster.number_of(name)).find(|number| *number != leader).unwrap();
    let dead_name = cluster.node(dead).name.clone();
    cluster.kill9(dead);
    wait_until_vote(&cluster, |voting| voting.len() == 3 && !voting.contains(&dead_name));
    cluster.launch(dead);
    cluster.wait_until_settled();
    wait_until_vote(&cluster, |voting| voting.len() == 3 && !voting.contains(&dead_name));
}

#[test]
fn partitions_that_are_created_from_every_node_at_once_are_created_by_one() {
    let options = Options::default().long_lease().flags(&["--create", "manual", "--min-nodes", "3"]);
    let mut cluster = Cluster::prepare(3, options);
    cluster.start_all();
    wait_until("all know who leads", tumen_harness::PATIENCE, || {
        for number in 0..3 {
            let shown = cluster.try_get(number, "/cluster")?;
            check(shown["leader"].is_string(), || format!("nobody leads: {shown}"))?;
            check(shown["nodes"].as_array().unwrap().len() == 3, || format!("not all are there: {shown}"))?;
        }
        Ok::<_, String>(())
    });
    let create = |number: usize| {
        let node = &cluster.node(number).http;
        wait_until("partitions are there", tumen_harness::PATIENCE, || {
            let answer = cluster.http.post(node, "/partitions", &serde_json::json!({}))?;
            check(answer.status == 200, || answer.text())?;
            Ok::<_, String>(answer.json())
        })
    };
    let answers: Vec<_> = std::thread::scope(|scope| {
        let asking: Vec<_> = [0, 1, 2, 0, 1, 2].map(|number| scope.spawn(move || create(number))).into();
        asking.into_iter().map(|asked| asked.join().unwrap()).collect()
    });
    let created = answers.iter().filter(|answer| answer["changed"].as_bool().unwrap()).count();
    assert_eq!(created, 1, "{answers:?}");
    assert!(answers.iter().all(|answer| answer["count"] == answers[0]["count"]), "{answers:?}");
    cluster.wait_until_settled();
}
