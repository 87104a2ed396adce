//! `tumen purge` removes deleted data from real files, while clients write.

use std::fs;
use std::path::{Path, PathBuf};

use tumen_harness::node::bare;
use tumen_harness::writes::{missing, write_during};
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

use crate::table_files::value;

/// No part of it repeats, so compression would not hide it.
const SECRET: &str = "q7Zk2XwP9vLm4TbR";

/// The files under a path that contain the secret.
fn holders(path: &Path) -> Vec<PathBuf> {
    if let Ok(entries) = fs::read_dir(path) {
        let paths = entries.flatten().map(|entry| entry.path()).filter(|path| !path.ends_with("reserve"));
        return paths.flat_map(|path| holders(&path)).collect();
    }
    let bytes = fs::read(path).unwrap_or_default();
    if String::from_utf8_lossy(&bytes).contains(SECRET) { vec![path.to_owned()] } else { Vec::new() }
}

fn purge(cluster: &Cluster) -> (Option<i32>, String) {
    let output = bare().args(["purge", "--yes", "--http", &cluster.node(0).http]).output().unwrap();
    (output.status.code(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
}

#[test]
fn a_purge_under_load_leaves_no_deleted_data_and_loses_no_write() {
    let flags = ["--mode", "strong", "--partitions", "2", "--memory-budget", "2MB", "--call-deadline", "2s"];
    let mut cluster = Cluster::start(3, Options::default().disks().long_lease().flags(&flags));
    cluster.wait_until_replicated(3);
    let address = cluster.node(0).http.clone();
    let paths = [format!("/kv/{SECRET}"), "/meta/owner".to_owned()];
    for path in &paths {
        assert!(cluster.http.put(&address, path, format!("{SECRET:?}")).unwrap().status < 300);
    }
    for key in 0..20 {
        cluster.http.put(&address, &format!("/kv/{key}"), value(key, 100_000)).unwrap();
    }

    // This purge writes the living secret into state snapshots and table files.
    let aside = cluster.node(1).data_dir().join("set-aside/replica-1");
    fs::create_dir_all(&aside).unwrap();
    let (code, output) = purge(&cluster);
    assert!(code == Some(1) && output.contains("replica-1, which was set aside"), "{output}");
    fs::remove_dir(aside).unwrap();

    for path in &paths {
        assert!(cluster.http.delete(&address, path).unwrap().status < 300);
    }
    wait_until("each kind of file has the secret", PATIENCE, || {
        let found = format!("{:?}", holders(&cluster.node(0).data_dir()));
        check(["copies.redb", ".segment", "tables/"].iter().all(|kind| found.contains(kind)), || {
            found.clone()
        })
    });

    let mut result = (None, String::new());
    let written = write_during(&mut cluster, 0, |cluster| result = purge(cluster));
    assert_eq!(result.0, Some(0), "{}", result.1);
    for node in 0..3 {
        cluster.kill9(node);
    }
    for node in 0..3 {
        assert_eq!(holders(&cluster.node(node).data_dir()), Vec::<PathBuf>::new());
        cluster.launch(node);
    }

    cluster.wait_until_settled();
    assert_eq!(missing(&cluster, &written), Vec::<String>::new());
    cluster.wait_until_replicas_are_equal();
}
