//! A declared limit on a real node, and the commands that show and change it.

use std::time::Duration;

use tempfile::TempDir;
use tokio::sync::Semaphore;
use tumen::http::with_identity;
use tumen::limits::Limit;
use tumen::prelude::*;
use tumen_harness::node::bare;
use tumen_harness::{PATIENCE, check, own_process, ports, wait_until};

/// Each permit that the test adds lets one export finish.
static ENDS: Semaphore = Semaphore::const_new(0);

#[derive(Default, Serialize, Deserialize)]
struct Customer;

#[tumen::entity("customer")]
#[limit("db")]
impl Customer {
    #[deadline(Duration::from_secs(120))]
    async fn export(&mut self) {
        ENDS.acquire().await.unwrap().forget();
    }

    fn touch(&mut self) {}
}

#[test]
fn a_tenant_gets_only_its_permits_and_an_operator_changes_them() {
    if own_process::has_passed() {
        return;
    }
    let dir = TempDir::new().unwrap();
    let [listen, http] = [(); 2].map(|()| ports::take());
    let builder = Node::builder("shop", "node-1").memory_only(true).partitions(2).register::<Customer>();
    let builder = builder.limit("db", Limit::concurrent(3).per_tenant(2));
    let builder = builder
        .set("listen", &listen)
        .set("http", &http)
        .set("http_open", "true")
        .set("state_dir", dir.path().to_str().unwrap());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let node = runtime.block_on(async { builder.start().await }).unwrap();
    runtime.block_on(node.ready()).unwrap();

    let run = |line: &str| {
        let output = bare().args(line.split(' ')).args(["--http", &http]).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    let wait_for_use = |running: u32, waiting: u32| {
        wait_until("top shows the use of the limit", PATIENCE, || {
            let top: serde_json::Value = serde_json::from_str(&run("top --json")).unwrap();
            let limit = &top["limits"][0];
            check(limit["running"] == running && limit["waiting"] == waiting, || top.to_string())
        });
    };

    let exports = [1, 2, 3, 4, 5].map(|number| {
        let customer = node.entity::<Customer>(format!("customer-{number}"));
        runtime.spawn(with_identity("importer", async move { customer.export().await }).unwrap())
    });
    wait_for_use(2, 3);
    runtime.block_on(node.entity::<Customer>("quiet").touch()).unwrap();

    assert!(!run("status").contains("tumen limits reset"));
    run("limits resize db 4 --per-tenant 4");
    let status = run("status");
    assert!(
        status.contains("db has 4 permits (4 for each tenant) in place of the declared 3 (2"),
        "{status}"
    );
    wait_for_use(4, 1);
    ENDS.add_permits(exports.len());
    for export in exports {
        runtime.block_on(export).unwrap().unwrap();
    }

    assert!(!run("status").contains("shedding"));
    assert!(run("limits shedding off --kind customer").contains("shedding is on, except for customer"));
    assert!(run("status").contains("shedding    on, except for customer"));
    run("limits shedding off");
    assert!(run("doctor").contains("note: load shedding is off;"));
}
