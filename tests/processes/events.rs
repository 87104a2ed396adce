//! The event stream of real processes: every node reports the steps of a script in order and without a gap.

use std::collections::BTreeMap;

use serde_json::{Value as Json, json};
use tumen_harness::events::Stream;
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

fn wait_for(streams: &BTreeMap<usize, Stream>, expected: &str) {
    for (number, stream) in streams {
        wait_until(&format!("node {number} tells: {expected}"), PATIENCE, || {
            let events = stream.story();
            check(events.last().is_some_and(|last| last == expected), || format!("{events:?}"))
        });
    }
}

fn wait_until_healthy(cluster: &Cluster) {
    for number in cluster.awake() {
        wait_until(&format!("node {number} is healthy"), PATIENCE, || {
            let shown = cluster.try_get(number, "/health/cluster")?;
            check(shown["status"] == "healthy", || shown.to_string())
        });
    }
}

/// Waits until all nodes serve with one snapshot, every node is healthy, and no rebalance is known to be running.
fn quiet(cluster: &Cluster, stream: &Stream) {
    cluster.wait_until_settled();
    wait_until_healthy(cluster);
    completed_rebalances(stream);
}

/// Waits until the latest rebalance has completed, and returns the events of all rebalances.
fn completed_rebalances(stream: &Stream) -> Vec<Json> {
    wait_until("every rebalance is over", PATIENCE, || {
        let events = stream.of(&["rebalance_started", "rebalance_completed"]);
        let over = events.last().is_none_or(|last| last["event"] == "rebalance_completed");
        check(over, || format!("{events:?}")).map(|()| events)
    })
}

/// Returns the latest primary of each partition that has moved. Asserts that each move begins where the previous one ended.
fn reported_primaries(stream: &Stream) -> BTreeMap<String, Json> {
    let mut primaries = BTreeMap::new();
    for event in stream.of(&["partition_moved"]) {
        let id = event["partition"].as_str().unwrap().to_owned();
        if let Some(was) = primaries.insert(id, event["to"].clone()) {
            assert_eq!(was, event["from"], "{event}");
        }
        assert!(event["reason"].is_string() && event["copies_from"].is_array(), "{event}");
    }
    primaries
}

#[test]
fn each_node_reports_events_in_order_and_without_a_gap() {
    let flags = ["--mode", "strong", "--partitions", "8", "--replication", "3", "--rebuild-after", "10m"];
    let options = Options::default().disks().flags(&flags).flags(&["--health-interval", "500ms"]);
    let mut cluster = Cluster::start(3, options);
    wait_until_healthy(&cluster);
    let mut streams: BTreeMap<usize, Stream> =
        (0..3).map(|number| (number, Stream::open(&cluster, number))).collect();
    let first = cluster.leader(0);
    let killed = (first + 1) % 3;
    let stopped = (first + 2) % 3;
    let name = |number: usize| format!("node-{}", number + 1);
    let mut expected: Vec<String> = Vec::new();
    let mut done = |what: &[String], streams: &BTreeMap<usize, Stream>| {
        wait_for(streams, what.last().unwrap());
        expected.extend_from_slice(what);
    };

    // Writes a configuration value, kills a node and restarts it.
    let set = cluster.http.put(&cluster.node(first).http, "/config/feature", "true").unwrap();
    assert!(set.status < 300, "{}", set.text());
    done(&["set feature".into()], &streams);
    cluster.kill9(killed);
    streams.remove(&killed);
    done(&[format!("lost {}", name(killed))], &streams);
    cluster.launch(killed);
    done(&[format!("came back {}", name(killed))], &streams);
    quiet(&cluster, &streams[&first]);
    // A node joins, hands everything over again and leaves.
    let fourth = cluster.add(&[first]);
    // With this flag the node announces on its end that it will not return.
    cluster.node_mut(fourth).flag(&["--rejoin-grace", "0s"]);
    cluster.launch(fourth);
    done(&[format!("came {}", name(fourth))], &streams);
    quiet(&cluster, &streams[&first]);
    let rebalanced =
        cluster.http.post(&cluster.node(first).http, "/partitions/rebalance", &json!({})).unwrap();
    assert_eq!(rebalanced.status, 200, "{}", rebalanced.text());
    quiet(&cluster, &streams[&first]);
    let path = format!("/nodes/{}/drain", name(fourth));
    let drained = cluster.http.post(&cluster.node(first).http, &path, &json!({})).unwrap();
    assert_eq!(drained.status, 200, "{}", drained.text());
    wait_until("it gave everything away", PATIENCE, || {
        let events = streams[&first].of(&["rebalance_started", "rebalance_completed"]);
        let last = events.last().unwrap();
        let over = last["trigger"] == "drain" && last["event"] == "rebalance_completed";
        check(over, || format!("{events:?}"))
    });
    cluster.terminate(fourth);
    done(&[format!("away {}", name(fourth)), format!("removed {}", name(fourth))], &streams);
    quiet(&cluster, &streams[&first]);
    // A node stops in an orderly way and returns.
    cluster.terminate(stopped);
    streams.remove(&stopped);
    done(&[format!("away {}", name(stopped))], &streams);
    cluster.launch(stopped);
    done(&[format!("came back {}", name(stopped))], &streams);
    quiet(&cluster, &streams[&first]);

    let stream = &streams[&first];
    // The restarted nodes have events everything since their restart too.
    let back: Vec<Stream> = [killed, stopped].map(|number| Stream::open(&cluster, number)).into();
    stream.check_numbers();
    let events = stream.story();
    let began = events.len() - expected.len();
    assert_eq!(events[began..], expected, "{events:?}");
    let mut came = events[..began].to_vec();
    came.sort();
    assert_eq!(came, ["came node-1", "came node-2", "came node-3"], "what was there before the script");

    // The event of a returning node contains the length of its absence and the number of its previous replicas.
    let rejoined = stream.of(&["node_up"]).into_iter().filter(|event| event["rejoined"].is_object());
    for event in rejoined {
        let about = &event["rejoined"];
        let held = about["primaries_held"].as_u64().unwrap() + about["replicas_held"].as_u64().unwrap();
        assert!(about["away_ms"].as_u64().unwrap() > 0 && held == 8, "{event}");
    }
    // The starts and ends of rebalances alternate, and each pair has the same trigger.
    // The return of primaries to the restarted node can begin after the cluster was quiet.
    let rebalances = completed_rebalances(stream);
    for pair in rebalances.chunks(2) {
        assert_eq!(
            (&pair[0]["event"], &pair[1]["event"]),
            (&json!("rebalance_started"), &json!("rebalance_completed"))
        );
        assert_eq!(pair[0]["trigger"], pair[1]["trigger"]);
        assert!(pair[1]["moves"].as_u64() >= pair[0]["moves"].as_u64(), "{pair:?}");
    }
    let triggers: Vec<&str> =
        rebalances.iter().step_by(2).map(|event| event["trigger"].as_str().unwrap()).collect();
    for trigger in ["node_down", "node_up", "drain"] {
        assert!(triggers.contains(&trigger), "{trigger}: {triggers:?}");
    }
    // The last event of each partition names its current primary. A move can fall between the two reads.
    wait_until("the events name the current primaries", PATIENCE, || {
        let primaries = reported_primaries(stream);
        let shown = cluster.get(first, "/partitions");
        shown["partitions"].as_array().unwrap().iter().try_for_each(|partition| {
            let reported = primaries.get(partition["id"].as_str().unwrap());
            let is_current = reported.is_none_or(|node| *node == partition["primary_node"]);
            check(is_current, || format!("the events name {reported:?} for {partition}"))
        })
    });
    // The health degraded and recovered with each node.
    let health = || -> Vec<Json> {
        stream.of(&["health"]).into_iter().filter(|event| event["node"].is_null()).collect()
    };
    assert!(health().iter().any(|event| event["status"] == "degraded"), "{:?}", health());
    // The event can arrive after `/health/cluster` has shown the recovery.
    wait_until("the last event reports the recovery", PATIENCE, || {
        let health = health();
        check(health.last().unwrap()["status"] == "healthy", || format!("{health:?}"))
    });
    let leaders = stream.of(&["leader"]);
    assert!(leaders.is_sorted_by_key(|event| event["term"].as_u64().unwrap()), "{leaders:?}");

    // The restarted nodes number their events from the beginning and report later events.
    for stream in &back {
        wait_until("it reports a snapshot", PATIENCE, || {
            check(!stream.of(&["snapshot"]).is_empty(), || format!("{:?}", stream.all()))
        });
        stream.check_numbers();
    }
    assert_eq!(back[0].story().last(), expected.last(), "{:?}", back[0].story());

    // A client that resumes at an unavailable number receives the oldest available one.
    let node = &cluster.node(first).http;
    for bad in ["0", "99999999", "1f-7"] {
        let refused = cluster.http.get(node, &format!("/events?from={bad}")).unwrap();
        assert_eq!((refused.status, &*refused.code()), (410, "not_kept"), "{bad}: {}", refused.text());
        assert_eq!(refused.own["x-tumen-events-oldest"], "1", "{bad}");
        assert!(refused.text().contains("from=1"), "{}", refused.text());
    }
    assert_eq!(cluster.http.get(node, "/events?from=x").unwrap().status, 400);
}
