//! A rolling upgrade from the last release and its rollback, on two pods that have an arbiter and no disks.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use serde_json::json;
use tempfile::TempDir;
use tumen_harness::writes::{missing, write_during};
use tumen_harness::{Cluster, Options, PATIENCE, check, old_program, wait_until};

use crate::upgrade::{MANUAL, Program, replace};

/// A server that listens only on a socket in its own directory.
struct Postgres {
    server: Child,
    dir: TempDir,
}

impl Postgres {
    fn start() -> Self {
        // Postgres doesn't run as root.
        let command = |program: &str, dir: &Path| {
            let mut command = Command::new("unshare");
            command.args(["--map-user=1000", program, "-D"]).arg(dir);
            command
        };
        let dir = tempfile::tempdir().unwrap();
        let created =
            command("initdb", dir.path()).args(["--no-sync", "--username=postgres"]).output().unwrap();
        assert!(
            created.status.success(),
            "this test needs Postgres in PATH, and user namespaces: {created:?}"
        );

        let mut server = command("postgres", dir.path());
        server.args(["-F", "-h", "", "-k"]).arg(dir.path()).stderr(Stdio::null());
        Self { server: server.spawn().unwrap(), dir }
    }

    fn connection_string(&self) -> String {
        format!("host={} user=postgres dbname=postgres sslmode=disable", self.dir.path().display())
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        // After SIGQUIT, the server also stops its other processes.
        drop(Command::new("kill").args(["-QUIT", &self.server.id().to_string()]).status());
        drop(self.server.wait());
    }
}

fn start_old_pods(cluster: &mut Cluster) {
    for number in 0..2 {
        cluster.node_mut(number).other_version = Some(old_program());
        cluster.node_mut(number).forget_flags(&["--upgrade"]);
        cluster.launch(number);
        cluster.wait_until_settled();
    }
}

fn deploy(cluster: &mut Cluster, program: Program, version: &str) {
    (0..2).for_each(|number| replace(cluster, number, program));
    if let Program::New(_) = program {
        wait_until("the cluster has its version", PATIENCE, || {
            let shown = cluster.try_get(0, "/cluster/format")?;
            check(shown["cluster_version"] == version, || shown.to_string())
        });
    }
}

/// Stores a configuration value and a singleton with this name. The arbiter's copy has both.
fn store(cluster: &Cluster, name: &str) {
    let http = &cluster.node(0).http;
    let put = cluster.http.put(http, &format!("/config/{name}"), "1").unwrap();
    assert!(put.status < 300, "{}", put.text());
    let started = cluster.http.post(http, "/singletons", &json!({ "name": name, "kind": "echo" })).unwrap();
    assert!(started.status < 300, "{}", started.text());
}

fn assert_stored(cluster: &Cluster) {
    for name in ["old", "new"] {
        assert_eq!(cluster.get(1, &format!("/config/{name}")), 1);
        wait_until("the singleton runs", PATIENCE, || {
            let shown = cluster.try_get(1, &format!("/singletons/{name}"))?;
            check(shown["state"] == "running", || shown.to_string())
        });
    }
}

#[test]
#[ignore = "needs an earlier release: .ci/upgrades runs it"]
fn pods_with_an_arbiter_upgrade_and_roll_back_under_load() {
    let postgres = Postgres::start();
    // The only voter must hand over its vote before it exits, which takes long on a busy machine.
    let options = Options::default().alone().long_lease().small().flags(&["--stop-deadline", "60s"]);
    let mut cluster = Cluster::prepare(2, options.flags(&["--arbiter", &postgres.connection_string()]));
    start_old_pods(&mut cluster);
    store(&cluster, "old");

    let keys = write_during(&mut cluster, 0, |cluster| {
        deploy(cluster, MANUAL, "0.2.0");
        deploy(cluster, Program::Old, "0.2.0");
        deploy(cluster, MANUAL, "0.2.0");
    });
    assert_eq!(missing(&cluster, &keys), Vec::<String>::new());
    store(&cluster, "new");

    // In a rollback that stops all pods, the old program reads the record and the copy of the new one.
    (0..2).for_each(|number| cluster.terminate(number));
    start_old_pods(&mut cluster);
    assert_stored(&cluster);

    let keys = write_during(&mut cluster, 1, |cluster| deploy(cluster, Program::New(&[]), "0.3.0"));
    assert_eq!(missing(&cluster, &keys), Vec::<String>::new());
    assert_stored(&cluster);
}
