//! A node whose disk is full exits and reports the reason.

use std::io::Read;
use std::process::{Child, Command, Stdio};

use rustix::process::Resource;
use tumen_harness::ports;
use tumen_harness::{Http, PATIENCE, check, system, wait_until};

/// A node that ignores SIGXFSZ. A write beyond the file size limit then fails as it does on a full disk, instead of ending
/// the process.
struct Node(Child);

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: it limits another process")]
fn a_node_whose_disk_fails_ends_with_its_reason() {
    let dir = tempfile::tempdir().unwrap();
    let listen = ports::take();
    let address = ports::take();
    let child = Command::new("sh")
        .args(["-c", r#"trap "" XFSZ; exec "$@""#, "sh", env!("CARGO_BIN_EXE_tumen"), "node"])
        .env("TUMEN_HTTP_OPEN", "true")
        .env("XDG_STATE_HOME", tumen_harness::state_home())
        .args(["--name", "node-1", "--listen", &listen, "--http", &address, "--create", "manual"])
        .args(["--data-dir", dir.path().to_str().unwrap(), "--end-with-stdin"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut node = Node(child);
    let mut stderr = node.0.stderr.take().unwrap();
    let printed = std::thread::spawn(move || {
        let mut printed = String::new();
        stderr.read_to_string(&mut printed).map(|_| printed)
    });
    let http = Http::new();
    wait_until("it leads", PATIENCE, || {
        let shown = http.get(&address, "/cluster")?;
        check(shown.status == 200 && shown.json()["leader"].is_string(), || shown.text())
    });

    system::limit(node.0.id(), Resource::Fsize, 0);
    // The node cannot store the snapshot, so it must not report success.
    if let Ok(answer) = http.post(&address, "/partitions", &serde_json::json!({})) {
        assert_ne!(answer.status, 200, "{}", answer.text());
    }
    let status = wait_until("the process ends", PATIENCE, || {
        node.0.try_wait().unwrap().ok_or_else(|| "it runs".to_owned())
    });
    let printed = printed.join().unwrap().unwrap();
    assert_eq!(status.code(), Some(1), "{status}: {printed}");
    let last = printed.lines().last().unwrap_or_default();
    assert!(last.contains("this node ended by itself") && last.contains("consensus failed"), "{printed}");
}
