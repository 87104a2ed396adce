//! A cluster of 0.1.14 that is still in data format 2 must switch its format before a rolling upgrade.

use std::process::Command;

use tumen_harness::writes::{missing, write_during};
use tumen_harness::{Options, PATIENCE, check, old_program, wait_until};

use crate::upgrade::{Program, replace, start_old};

#[test]
#[ignore = "needs an earlier release: .ci/upgrades runs it"]
fn a_new_node_exits_until_a_running_cluster_has_left_format_2() {
    let options = Options::default().disks().medium_lease().small();
    let mut cluster = start_old(options.flags(&["--initial-format", "2", "--mode", "strong"]));
    (0..3).for_each(|number| cluster.node_mut(number).forget_flags(&["--initial-format"]));
    assert_eq!(cluster.get(0, "/cluster/format")["format"], 2);
    let mut keys = write_during(&mut cluster, 0, |cluster| cluster.terminate(2));

    cluster.node_mut(2).other_version = None;
    cluster.launch(2);
    assert!(!cluster.node_mut(2).wait_for_end(PATIENCE).success());
    assert!(cluster.node(2).log().contains("tumen cluster upgrade"));

    // The old program starts on that directory again, and finds nothing to quarantine.
    cluster.node_mut(2).other_version = Some(old_program());
    cluster.launch(2);
    cluster.wait_until_settled();
    cluster.wait_until_replicas_are_equal();
    assert_eq!(cluster.get(2, "/cluster/format")["format"], 2);
    let set_aside = cluster.get(2, "/cluster/set-aside").to_string();
    assert!(!set_aside.contains("node-3"), "{set_aside}");
    assert_eq!(missing(&cluster, &keys), Vec::<String>::new());

    let mut upgrade = Command::new(old_program());
    let output = upgrade.args(["cluster", "upgrade", "--http", &cluster.node(0).http]).output().unwrap();
    assert!(output.status.success(), "{output:?}");

    keys.extend(write_during(&mut cluster, 1, |cluster| {
        (0..3).rev().for_each(|number| replace(cluster, number, Program::New(&[])));
        wait_until("the version is raised", PATIENCE, || {
            let shown = cluster.try_get(0, "/cluster/format")?;
            check(shown["cluster_version"] == "0.2.0", || shown.to_string())
        });
    }));
    assert_eq!(missing(&cluster, &keys), Vec::<String>::new());
}
