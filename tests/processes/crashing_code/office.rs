//! A cluster of the application, whose nodes are started again when they end, as a service manager would do.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use serde_json::{Value as Json, json};
use tempfile::TempDir;
use tumen_harness::node::print_tail;
use tumen_harness::{Http, PATIENCE, check, own_process, ports, wait_until};

const IS_NODE: &str = "CRASHING_NODE";
/// A test fails immediately after this many crashes.
const CRASHES_MAX: usize = 12;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Storage {
    Disk,
    Memory,
    /// As in the manifests of a fleet: only the runtime directory is writable.
    Pod,
}

pub(super) struct Office {
    nodes: Vec<Process>,
    dir: TempDir,
    client: Http,
    /// Number of processes that have exited on their own.
    pub(super) crashes: usize,
}

struct Process {
    command: Command,
    child: Child,
    http: String,
    log: PathBuf,
}

impl Office {
    pub(super) fn start(count: usize, storage: Storage) -> Self {
        own_process::play_role(IS_NODE, super::app::run);
        let dir = TempDir::new().unwrap();
        let addresses: Vec<String> = (0..count).map(|_| ports::take()).collect();
        let nodes = addresses.iter().enumerate().map(|(at, listen)| {
            let http = ports::take();
            let log = dir.path().join(format!("{at}.log"));
            let mut command = own_process::command();
            command.env(IS_NODE, "1").env("NODE_ID", format!("node-{at}")).env("TUMEN_LISTEN", listen);
            command.env("HTTP_ADDR", &http).env("TUMEN_REPLICATION", count.to_string());
            let state = dir.path().join(format!("{at}.state"));
            if storage == Storage::Pod {
                command.env("XDG_STATE_HOME", "/dev/null").env("XDG_RUNTIME_DIR", state);
            } else {
                command.env("TUMEN_STATE_DIR", state);
            }
            if storage == Storage::Disk {
                command.env("TUMEN_DATA_DIR", dir.path().join(format!("{at}.data")));
            }
            if count > 1 {
                let others: Vec<_> = addresses.iter().filter(|other| *other != listen).cloned().collect();
                command.env("TUMEN_JOIN", others.join(",")).env("TUMEN_BOOTSTRAP_EXPECT", count.to_string());
            }
            command.current_dir(&dir).stdin(Stdio::piped()).stdout(Stdio::null());
            command.stderr(File::create(&log).unwrap());
            Process { child: command.spawn().unwrap(), command, http, log }
        });
        let mut office = Self { nodes: nodes.collect(), dir, client: Http::new(), crashes: 0 };
        office.wait_for_file("ticked");
        office.wait_until_done("nobody", &[]);
        office.wait("all nodes vote", |office| {
            let cluster = office.get("/cluster")?;
            let voters = cluster["nodes"].as_array().into_iter().flatten().filter(|it| it["votes"] == true);
            check(voters.count() == count, || cluster.to_string())
        });
        office
    }

    /// Makes the code at this place end the process in this way.
    pub(super) fn spoil(&self, place: &str, way: &str) {
        fs::write(self.dir.path().join(place), way).unwrap();
    }

    pub(super) fn remove_file(&self, name: &str) {
        fs::remove_file(self.dir.path().join(name)).unwrap();
    }

    pub(super) fn kill_and_restart_all(&mut self) {
        self.kill_all();
        self.nodes.iter_mut().for_each(|node| node.child = node.command.spawn().unwrap());
    }

    /// Waits for a condition, and restarts the nodes that exit in the meantime.
    pub(super) fn wait<T>(&mut self, what: &str, look: impl Fn(&Self) -> Result<T, String>) -> T {
        wait_until(what, PATIENCE, || {
            for node in &mut self.nodes {
                if node.child.try_wait().unwrap().is_some() {
                    self.crashes += 1;
                    node.child = node.command.spawn().unwrap();
                }
            }
            assert!(self.crashes <= CRASHES_MAX, "the crashes do not end before {what}");
            look(self)
        })
    }

    pub(super) fn wait_for_file(&mut self, name: &str) {
        self.wait(name, |office| check(office.dir.path().join(name).exists(), String::new));
    }

    pub(super) fn wait_until_done(&mut self, key: &str, jobs: &[&str]) {
        self.wait("the jobs are done", |office| {
            let done = office.call(key, "done", &json!({}))?;
            check(done == json!(jobs), || done.to_string())
        });
    }

    /// Waits until health blames code for crashes, and has all these words.
    pub(super) fn wait_until_blamed(&mut self, words: &[&str]) {
        self.wait("health names the culprit", |office| {
            let health = office.get("/health/cluster")?.to_string();
            check(words.iter().chain(&["crashed the process"]).all(|word| health.contains(word)), || health)
        });
        eprintln!("{words:?} blamed after {} crashes", self.crashes);
    }

    pub(super) fn wait_until_untroubled(&mut self) {
        self.wait("no actor is troubled", |office| {
            let health = office.get("/health/cluster")?.to_string();
            check(!health.contains("crashed the process"), || health)
        });
    }

    /// Retries an operator's request until it succeeds.
    pub(super) fn order(&mut self, path: &str, body: &Json) {
        self.wait(path, |office| office.post(path, body));
    }

    /// Retries a call while it is rejected without a change. The test checks the effect of a call whose reply was lost
    /// in a crash.
    pub(super) fn call_once(&mut self, key: &str, method: &str, body: &Json) {
        self.wait(method, |office| match office.call(key, method, body) {
            Err(err)
                if serde_json::from_str::<Json>(&err).is_ok_and(|it| it["error"]["changed"] == false) =>
            {
                Err(err)
            }
            _ => Ok(()),
        });
    }

    pub(super) fn call(&self, key: &str, method: &str, body: &Json) -> Result<Json, String> {
        self.post(&format!("/entities/desk/{key}/{method}"), body)
    }

    pub(super) fn get(&self, path: &str) -> Result<Json, String> {
        Ok(self.client.get(&self.nodes[0].http, path)?.json())
    }

    pub(super) fn logs(&self) -> String {
        self.nodes.iter().map(|node| fs::read_to_string(&node.log).unwrap()).collect()
    }

    fn post(&self, path: &str, body: &Json) -> Result<Json, String> {
        let answer = self.client.post(&self.nodes[0].http, path, body)?;
        check(answer.status < 300, || answer.text())?;
        Ok(serde_json::from_slice(&answer.body).unwrap_or_default())
    }

    fn kill_all(&mut self) {
        for node in &mut self.nodes {
            drop(node.child.kill());
            drop(node.child.wait());
        }
    }
}

impl Drop for Office {
    fn drop(&mut self) {
        self.kill_all();
        if std::thread::panicking() {
            self.nodes.iter().for_each(|node| print_tail(&node.log));
        }
    }
}
