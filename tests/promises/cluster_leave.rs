//! A node that is drained with `--leave` hands over everything and is no longer a member, although its process still runs.

use serde_json::json;
use tumen_harness::{Cluster, Options, PATIENCE, check, state_of, up, wait_until};

#[test]
fn a_drained_node_that_leaves_hands_over_everything_and_is_removed() {
    let mut cluster =
        Cluster::start(3, Options::default().long_lease().flags(&["--partitions", "16", "--mode", "sync"]));
    let leaver = cluster.add(&[0, 1, 2]);
    cluster.launch(leaver);
    cluster.wait_until_settled();
    for number in 0..40 {
        cluster.put(leaver, &format!("key-{number}"), "kept");
    }
    let name = cluster.node(leaver).name.clone();
    let drained =
        cluster.http.post(&cluster.node(0).http, &format!("/nodes/{name}/drain"), &json!({"leave": true}));
    assert_eq!(drained.unwrap().status, 200);
    wait_until("it has left", PATIENCE, || {
        let shown = cluster.try_get(0, "/cluster")?;
        // The node still runs and is visible, but it is not a member.
        let state = state_of(&shown, &name).unwrap_or("gone");
        check(up(&shown).len() == 3 && ["gone", "joining"].contains(&state), || shown.to_string())
    });
    for number in 0..40 {
        let got = cluster.http.get(&cluster.node(1).http, &format!("/kv/key-{number}")).unwrap();
        assert_eq!((got.status, got.text().as_str()), (200, "kept"));
    }
}
