//! A node under a low limit of open files keeps serving and responds to probes.

use std::net::TcpStream;
use std::process::{Command, Stdio};

use rustix::process::{Resource, getrlimit};
use tumen_harness::{Cluster, Http, Options, PATIENCE, check, ports, system, wait_until};

fn start() -> Cluster {
    let cluster =
        Cluster::start(1, Options::default().disks().flags(&["--partitions", "4", "--mode", "sync"]));
    cluster.wait_until_settled();
    cluster
}

fn limit(cluster: &Cluster, files: u64) {
    system::limit(cluster.node(0).id().unwrap(), Resource::Nofile, files);
}

/// A client that keeps its connection open.
fn writer() -> ureq::Agent {
    ureq::Agent::config_builder().proxy(None).timeout_global(Some(PATIENCE)).build().into()
}

/// Writes for several rounds of the disk writer.
fn write(writer: &ureq::Agent, node: &str, value: &str) {
    for nth in 0..10 {
        std::thread::sleep(std::time::Duration::from_millis(30));
        writer.put(format!("http://{node}/kv/{nth}")).send(value).unwrap().into_body().read_to_vec().unwrap();
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: it limits another process")]
fn idle_connections_leave_files_for_writes_and_probes() {
    let cluster = start();
    let writer = writer();
    let node = &*cluster.node(0).http;
    write(&writer, node, "a");
    limit(&cluster, 1024);
    let idle: Vec<TcpStream> = (0..1200).map(|_| TcpStream::connect(node).unwrap()).collect();
    let refused = Http::new().get(node, "/kv/0").unwrap();
    assert_eq!((refused.status, &*refused.code()), (503, "overloaded"));
    for probe in ["/health", "/ready"] {
        assert_eq!(Http::new().get(node, probe).unwrap().status, 200, "{probe}");
    }
    write(&writer, node, "a");
    drop(idle);
    wait_until("new clients are served", PATIENCE, || {
        let answer = Http::new().get(node, "/kv/0")?;
        check(answer.status == 200, || answer.text())
    });
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: it limits another process")]
fn writes_continue_and_survive_a_crash_while_no_file_can_be_opened() {
    let mut cluster = start();
    let writer = writer();
    let node = cluster.node(0).http.clone();
    write(&writer, &node, "a");
    limit(&cluster, 3);
    write(&writer, &node, "b");
    cluster.kill9(0);
    cluster.launch(0);
    cluster.wait_until_settled();
    for key in 0..10 {
        assert_eq!(Http::new().get(&node, &format!("/kv/{key}")).unwrap().text(), "b", "{key}");
    }
}

#[test]
fn a_node_raises_its_soft_limit() {
    let listen = ports::take();
    let address = ports::take();
    let mut node = Command::new("sh")
        .args(["-c", r#"ulimit -S -n 256; exec "$@""#, "sh", env!("CARGO_BIN_EXE_tumen"), "node"])
        .env("TUMEN_HTTP_OPEN", "true")
        .env("XDG_STATE_HOME", tumen_harness::state_home())
        .args([
            "--name",
            "node-1",
            "--listen",
            &listen,
            "--http",
            &address,
            "--memory-only",
            "--end-with-stdin",
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let page = wait_until("it serves", PATIENCE, || Http::new().get(&address, "/metrics")).text();
    node.kill().unwrap();
    node.wait().unwrap();
    let wanted = if cfg!(target_os = "linux") { 65_536 } else { 10_240 };
    let raised = getrlimit(Resource::Nofile).maximum.unwrap_or(u64::MAX).min(wanted);
    assert!(page.contains(&format!("process_max_fds {raised}\n")), "{page}");
}
