//! A lone node notices that its journal has lost its newest writes.

use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

use crate::damaged_start::{change, files};

#[test]
fn a_last_segment_that_is_cut_right_after_a_kill_is_a_named_loss() {
    const LAST: &str = "the last acknowledged value";
    for mode in ["strong", "sync"] {
        let mut cluster =
            Cluster::start(1, Options::default().disks().flags(&["--mode", mode, "--partitions", "4"]));
        let dir = cluster.node(0).data_dir();
        wait_until("the journal is in segments", PATIENCE, || {
            let all = files(&dir, "copies.");
            check(all.iter().all(|file| file.extension().unwrap() != "log"), || format!("{all:?}"))
        });
        cluster.put(0, "last", LAST);
        cluster.kill9(0);
        change(&files(&dir, ".segment").pop().unwrap(), |bytes| {
            bytes.truncate(bytes.windows(LAST.len()).position(|it| it == LAST.as_bytes()).unwrap());
        });
        cluster.launch(0);
        wait_until("the loss is named", PATIENCE, || {
            let health = cluster.http.get(&cluster.node(0).http, "/health/cluster")?.text();
            let is_lost = !cluster.try_get(0, "/partitions?lost=true")?["partitions"][0].is_null();
            // Without its fsync the write is lost as in a power failure.
            check(is_lost || (mode == "sync" && health.contains("writes_maybe_lost")), || {
                format!("{mode}: {health}")
            })
        });
    }
}
