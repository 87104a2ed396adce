//! Versions up to 0.1.14 could be killed after they had purged their Raft log, and before they had stored its snapshot.

use tumen_actors::clock::Clock;
use tumen_actors::store::{Batch, Keyspace, Store};
use tumen_harness::node::bare;
use tumen_harness::{Cluster, Options, PATIENCE, check, wait_until};

#[test]
fn such_a_directory_is_reported_as_damaged_and_its_node_repairs_itself() {
    let mut cluster = Cluster::start(3, Options::default().small().disks().long_lease());
    cluster.wait_for_voters(3);
    for number in 0..200 {
        wait_until("a change is stored", PATIENCE, || {
            let response = cluster.http.put(&cluster.node(0).http, "/config/n", number.to_string())?;
            check(response.status < 300, || response.text())
        });
    }
    cluster.terminate(2);

    let dir = cluster.node(2).data_dir();
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let store = Store::open(&dir, &cluster.node(2).name.parse().unwrap(), &Clock::system()).unwrap();
        store
            .write(Batch::new().remove(Keyspace::Raft, b"snapshot".to_vec()..b"snapshot\0".to_vec()))
            .await
            .unwrap();
        store.close().await.unwrap();
    });
    let checked = bare().args(["data", "check"]).arg(&dir).output().unwrap();
    assert!(String::from_utf8_lossy(&checked.stdout).contains("its log was purged"), "{checked:?}");
    assert_eq!(checked.status.code(), Some(1));

    cluster.launch(2);
    cluster.wait_until_settled();
    cluster.wait_for_voters(3);
    assert_eq!(cluster.http.get(&cluster.node(2).http, "/config/n").unwrap().text().trim(), "199");
}
