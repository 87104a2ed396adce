//! `tumen doctor` names the hot key of a worker.

use std::time::Duration;

use tempfile::TempDir;
use tumen::prelude::*;
use tumen_harness::node::bare;
use tumen_harness::{PATIENCE, check, ports, wait_until};

#[derive(Default)]
struct Reports;

#[tumen::worker("reports")]
impl Reports {
    async fn write(&mut self) {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

#[test]
fn doctor_prints_a_hot_key_as_text() {
    let dir = TempDir::new().unwrap();
    let [listen, http] = [(); 2].map(|()| ports::take());
    let builder = Node::builder("shop", "node-1").memory_only(true).partitions(1).register::<Reports>();
    let builder = builder
        .set("listen", &listen)
        .set("http", &http)
        .set("http_open", "true")
        .set("state_dir", dir.path().to_str().unwrap());
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let node = runtime.block_on(async { builder.start().await }).unwrap();
    runtime.block_on(node.ready()).unwrap();
    for _ in 0..8 {
        let node = node.clone();
        runtime.spawn(async move {
            for _ in 0..10_000 {
                drop(node.worker::<Reports>("red\u{1b}[31m\n").write().await);
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        });
    }

    let named = r#"key "red\u{1b}[31m\n" of the worker reports"#;
    let doctor = |flags: &[&str]| {
        let output = bare().args(["doctor", "--http", &http]).args(flags).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    wait_until("doctor names the key", PATIENCE, || {
        let text = doctor(&[]);
        assert!(!text.contains('\u{1b}'), "{text:?}");
        check(text.contains(named) && text.contains("too hot"), || text.clone())?;
        let json = doctor(&["--json"]);
        check(json.contains("key_too_hot"), || json.clone())
    });
}
