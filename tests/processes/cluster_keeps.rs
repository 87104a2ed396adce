//! A change of members affects only the partitions that must move. All others keep their workers and the workers' state.

use std::collections::BTreeMap;

use tumen_harness::{Cluster, Options, PATIENCE, check, serving_log, wait_until};

/// Key, primary and epoch of each partition.
fn partitions(cluster: &Cluster) -> BTreeMap<String, (String, String, u64)> {
    let mut found = BTreeMap::new();
    let count = cluster.get(0, "/partitions")["count"].as_u64().unwrap() as usize;
    for number in 0.. {
        let key = format!("key-{number}");
        let shown = cluster.get(0, &format!("/partitions/key?key={key}"));
        let primary = shown["primary_node"].as_str().unwrap().to_owned();
        let epoch = shown["epoch"].as_u64().unwrap();
        found.entry(shown["id"].as_str().unwrap().to_owned()).or_insert((key, primary, epoch));
        if found.len() == count {
            return found;
        }
    }
    unreachable!()
}

#[test]
fn unmoved_partitions_keep_their_workers() {
    // On a loaded machine a node may be silent for longer than a short lease, and its partitions would move.
    let mut cluster = Cluster::start(3, Options::default().flags(&["--partitions", "24", "--lease", "8s"]));
    let mut before = partitions(&cluster);
    let write = |cluster: &Cluster, partitions: &BTreeMap<String, (String, String, u64)>| {
        for (id, (key, primary, epoch)) in partitions {
            cluster.put(0, key, &format!("{id} {primary} {epoch}"));
        }
    };
    // Compares the partitions that did not move: each has the same epoch and all written data.
    let compare = |cluster: &Cluster, before: &BTreeMap<String, (String, String, u64)>| {
        let after = partitions(cluster);
        let mut kept = 0;
        for (id, (key, primary, epoch)) in &after {
            let (_, was, was_epoch) = &before[id];
            let got = wait_until(&format!("{id} answers"), PATIENCE, || {
                let got = cluster.http.get(&cluster.node(0).http, &format!("/kv/{key}"))?;
                check(matches!(got.status, 200 | 404), || got.text()).map(|()| got)
            });
            assert_eq!((got.status, got.text()), (200, format!("{id} {was} {was_epoch}")), "{id}");
            if (was, was_epoch) == (primary, epoch) {
                kept += 1;
                assert_eq!(serving_log::starts_under(cluster, id, *epoch), 1, "{id} has a new worker");
            } else {
                assert!(epoch > was_epoch, "{id} moved without a new epoch");
            }
        }
        (kept, after)
    };
    write(&cluster, &before);

    let joined = cluster.add(&[0, 1, 2]);
    cluster.launch(joined);
    // The state is copied first, and only then does the primary change.
    cluster.wait_until_balanced();
    let (kept, after) = compare(&cluster, &before);
    assert_eq!(kept, 18, "the newcomer takes its quarter of 24, and nothing else moves");

    before = after;
    write(&cluster, &before);
    cluster.kill9(joined);
    cluster.wait_until_settled();
    let (kept, _) = compare(&cluster, &before);
    assert_eq!(kept, 18, "only what the killed node served has new primaries");
}
