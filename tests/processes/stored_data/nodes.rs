//! The nodes that open one data set, and the requests that read its values.

use std::path::PathBuf;
use std::time::Duration;

use serde_json::Value as Json;
use tumen_harness::node::bare;
use tumen_harness::raw_http::{self, Answer};
use tumen_harness::{Cluster, Options, PATIENCE, archive, check, wait_until};

use super::sets::{Set, folder};

pub(super) struct Nodes {
    cluster: Cluster,
    /// `true` if the data comes from the set's backup.
    pub(super) is_restored: bool,
}

impl Nodes {
    /// Prepares the nodes that have written the set, at new addresses.
    pub(super) fn unpack(set: &Set) -> Self {
        let mut nodes = Self::prepare(set, set.nodes);
        assert_eq!(nodes.path("backup").exists(), set.has_backup);
        if !nodes.has_arbiter() {
            for number in 0..set.nodes {
                nodes.set_variable(
                    number,
                    "TUMEN_DATA_DIR",
                    nodes.path(&format!("node-{}", number + 1)).display(),
                );
            }
        }
        nodes
    }

    /// Restores the set's backup into a new node with another number of partitions.
    pub(super) fn restore(set: &Set) -> Self {
        let mut nodes = Self::prepare(set, 1);
        nodes.is_restored = true;
        nodes.set_variable(0, "TUMEN_DATA_DIR", nodes.path("restored").display());
        nodes.set_variable(0, "TUMEN_PARTITIONS", 3);
        nodes.set_variable(0, "TUMEN_AWAIT_RESTORE", true);
        nodes.start();

        let mut command = bare();
        command.arg("restore").arg(nodes.path("backup")).args(["--http", nodes.http()]);
        let output = command.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let output = bare().args(["effects", "release", "--http", nodes.http()]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        nodes
    }

    fn prepare(set: &Set, count: usize) -> Self {
        let cluster = Cluster::prepare(count, Options::default().default_storage().medium_lease());
        archive::unpack(&folder().join(format!("{}.tar.gz", set.name)), cluster.dir());
        let addresses: Vec<String> = (0..count).map(|number| cluster.node(number).listen.clone()).collect();

        let mut nodes = Self { cluster, is_restored: false };
        for number in 0..count {
            // An application takes no flags, so all programs get variables.
            let node = nodes.cluster.node_mut(number);
            node.flags.clear();
            node.program = (set.program != "store").then(|| tumen_harness::example("stored_under_test"));
            let variables = [
                ("PROGRAM", set.program.to_owned()),
                ("TUMEN_CLUSTER", set.cluster.to_owned()),
                ("TUMEN_NAME", node.name.clone()),
                ("TUMEN_LISTEN", node.listen.clone()),
                ("TUMEN_HTTP_ADDR", node.http.clone()),
                ("TUMEN_LABELS", "gpu".to_owned()),
            ];
            node.envs.extend(variables.map(|(name, value)| (name.to_owned(), value)));
            node.envs.extend(set.cookie.map(|cookie| ("TUMEN_COOKIE".to_owned(), cookie.to_owned())));
            if count > 1 {
                let mut others = addresses.clone();
                others.remove(number);
                nodes.set_variable(number, "TUMEN_JOIN", others.join(","));
            }
        }
        nodes
    }

    pub(super) fn set_variable(&mut self, number: usize, name: &str, value: impl std::fmt::Display) {
        self.cluster.node_mut(number).envs.push((name.to_owned(), value.to_string()));
    }

    fn path(&self, name: &str) -> PathBuf {
        self.cluster.dir().join(name)
    }

    fn has_arbiter(&self) -> bool {
        self.path("arbiter").exists()
    }

    /// A backup from before 0.1.12 has no idempotency keys.
    pub(super) fn has_idempotency_keys(&self) -> bool {
        !self.is_restored || self.path("backup/keys.jsonl.gz").exists()
    }

    fn http(&self) -> &str {
        &self.cluster.node(0).http
    }

    pub(super) fn launch(&mut self) {
        self.cluster.start_all();
    }

    pub(super) fn start(&mut self) {
        self.launch();
        self.cluster.wait_until_settled();
        wait_until("the cluster has today's version", PATIENCE, || check(self.is_upgraded(), String::new));
    }

    pub(super) fn kill9(&mut self) {
        (0..self.cluster.len()).for_each(|number| self.cluster.kill9(number));
    }

    /// Kills nodes that have disks. A node with an arbiter stops gracefully, because its crash may lose the last changes.
    pub(super) fn stop(&mut self) {
        if self.has_arbiter() { self.cluster.terminate(0) } else { self.kill9() }
    }

    /// The number of lines that all nodes have logged since their launch.
    pub(super) fn log_lines(&self) -> usize {
        (0..self.cluster.len()).map(|number| self.cluster.node(number).log().lines().count()).sum()
    }

    /// Returns whether the first node is ready, with today's data format and version.
    pub(super) fn is_upgraded(&self) -> bool {
        let get = |path| {
            let answer = self.cluster.http.get_within(Duration::from_secs(1), self.http(), path).ok()?;
            (answer.status == 200).then(|| answer.json())
        };
        let is_current =
            |shown: Json| shown["format"] == 3 && shown["cluster_version"] == env!("CARGO_PKG_VERSION");
        get("/cluster/format").is_some_and(is_current) && get("/ready").is_some()
    }

    /// Sends a request until a node decides it. So a wrong value fails the test, even if the right one would follow.
    pub(super) fn send(&self, method: &str, path: &str, key: Option<&str>, body: &str) -> Answer {
        // The fingerprint of a stored idempotency key covers the content type.
        let key = key.map(|key| format!("idempotency-key: {key}\r\n")).unwrap_or_default();
        let headers = format!("content-type: application/json\r\n{key}");
        wait_until(&format!("{method} {path} is decided"), PATIENCE, || {
            let answer = raw_http::ask(self.http().parse().unwrap(), method, path, &headers, body.as_bytes());
            check(!matches!(answer.status, 503 | 504), || answer.text()).map(|()| answer)
        })
    }

    pub(super) fn get(&self, path: &str) -> Answer {
        self.send("GET", path, None, "")
    }

    pub(super) fn put(&self, path: &str, body: &str) {
        let answer = self.send("PUT", path, None, body);
        assert!(answer.status < 300, "{path}: {}", answer.text());
    }

    /// Calls a method, and returns its reply or its error.
    pub(super) fn call(&self, path: &str, parameters: &Json) -> Json {
        self.send("POST", path, None, &parameters.to_string()).json()
    }

    /// Waits until background work has given the field at the JSON pointer this value.
    pub(super) fn wait_for(&self, path: &str, pointer: &str, expected: &Json) {
        wait_until(&format!("{path} has {expected} at {pointer}"), PATIENCE, || {
            let shown = self.get(path).json();
            check(shown.pointer(pointer) == Some(expected), || shown.to_string())
        });
    }

    /// Waits until the program has noted this line.
    pub(super) fn wait_for_note(&self, expected: &str) {
        wait_until(&format!("{expected:?} is noted"), PATIENCE, || {
            let notes = self.notes();
            check(notes.lines().any(|line| line == expected), || notes.clone())
        });
    }

    pub(super) fn notes(&self) -> String {
        std::fs::read_to_string(self.path("sink")).unwrap_or_default()
    }
}
