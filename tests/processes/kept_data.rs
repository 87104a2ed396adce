//! Stored data doesn't drop out of sight, and neither does its loss. The nodes are processes of this test binary.

use std::path::PathBuf;
use std::process::{Child, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::json;
use tempfile::TempDir;
use tumen::ChildSpec;
use tumen::names::Restart;
use tumen::prelude::*;
use tumen_harness::node::bare;
use tumen_harness::{Http, PATIENCE, check, own_process, ports, wait_until};

const ROLE: &str = "KEPT_DATA_NODE";
/// The variable that selects the version of the program.
const PROGRAM: &str = "KEPT_DATA_PROGRAM";

#[derive(Default, Serialize, Deserialize)]
struct Account(u64);

#[tumen::entity("account")]
impl Account {
    #[http]
    fn deposit(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }

    #[http]
    async fn visit(&mut self, cx: &mut EntityContext<Self>) -> Result<u64> {
        let spec = ChildSpec::new().restart(Restart::Transient);
        cx.node_handle().get_or_spawn_child_with::<Room>("hall", (), spec).await?.visit().await
    }
}

#[derive(Default, Serialize, Deserialize)]
struct Customer(u64);

#[tumen::entity("customer")]
impl Customer {
    #[http]
    fn deposit(&mut self, amount: u64) -> u64 {
        self.0 += amount;
        self.0
    }
}

/// Stops after each visit.
#[derive(Default)]
struct Room;

#[tumen::child("room")]
impl Room {
    async fn visit(&mut self, cx: &mut ChildContext<Self>) -> Result<u64> {
        let visits = cx.saved::<u64>()?.unwrap_or(0) + 1;
        cx.save(&visits).await?;
        cx.stop();
        Ok(visits)
    }
}

fn run_node(name: &str) {
    std::thread::spawn(|| {
        // The end of stdin means that the test is over.
        std::io::stdin().lines().for_each(drop);
        std::process::exit(1);
    });
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let node = Node::builder("bank", name).bootstrap_expect(3).env().register::<Room>();
        let node = match &*std::env::var(PROGRAM).unwrap() {
            "account" => node.register::<Account>(),
            "async" => node.register::<Account>().mode(Mode::Async),
            "renamed" => node.register::<Customer>(),
            _ => node.register::<Customer>().removed_kind("account"),
        };
        node.start().await.unwrap().run_until_signal().await.unwrap();
    });
}

struct Bank {
    dir: TempDir,
    listen: [String; 3],
    http: [String; 3],
    nodes: [Option<Child>; 3],
}

impl Bank {
    /// Starts three nodes. Ann has 100.
    fn start(program: &str) -> Self {
        let listen = [(); 3].map(|()| ports::take());
        let http = [(); 3].map(|()| ports::take());
        let mut bank = Self { dir: TempDir::new().unwrap(), listen, http, nodes: [None, None, None] };
        bank.start_all(program);
        assert_eq!(bank.call("account/ann/deposit", 100), "100");
        bank
    }

    fn start_all(&mut self, program: &str) {
        (0..3).for_each(|number| self.launch(number, program));
        (0..3).for_each(|number| self.wait_until_ready(number));
    }

    fn launch(&mut self, number: usize, program: &str) {
        let mut command = own_process::command();
        command.env(ROLE, format!("node-{number}")).env(PROGRAM, program);
        command.env("TUMEN_JOIN", self.listen.join(",")).env("TUMEN_LISTEN", &self.listen[number]);
        command.env("HTTP_ADDR", &self.http[number]).env("TUMEN_STATE_DIR", self.dir.path().join("state"));
        command.env("TUMEN_DATA_DIR", self.data_dir(number));
        command.stderr(std::fs::File::create(self.log(number)).unwrap());
        self.nodes[number] = Some(command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap());
    }

    fn data_dir(&self, number: usize) -> PathBuf {
        self.dir.path().join(number.to_string())
    }

    fn log(&self, number: usize) -> PathBuf {
        self.dir.path().join(format!("{number}.log"))
    }

    fn wait_until_ready(&self, number: usize) {
        wait_until("the node is ready", PATIENCE, || {
            let answer = Http::new().get(&self.http[number], "/ready")?;
            check(answer.status == 200, || answer.text())
        });
    }

    fn signal(&mut self, number: usize, signal: Signal) {
        kill_process(Pid::from_child(self.nodes[number].as_ref().unwrap()), signal).unwrap();
        self.wait_for_exit(number);
    }

    /// Returns whether the node has succeeded.
    fn wait_for_exit(&mut self, number: usize) -> bool {
        let node = self.nodes[number].as_mut().unwrap();
        wait_until("the node exits", PATIENCE, || node.try_wait().unwrap().ok_or("it runs")).success()
    }

    fn assert_rename_fails(&mut self, number: usize) {
        self.launch(number, "renamed");
        assert!(!self.wait_for_exit(number));
        let log = std::fs::read_to_string(self.log(number)).unwrap();
        assert!(log.contains("keep its old name"), "{log}");
        assert!(log.contains(r#".removed("#), "{log}");
    }

    fn call(&self, path: &str, amount: u64) -> String {
        let body = if path.ends_with("deposit") { json!({ "amount": amount }) } else { json!({}) };
        let answer = Http::new().post(&self.http[2], &format!("/entities/{path}"), &body).unwrap();
        assert_eq!(answer.status, 200, "{}", answer.text());
        answer.text().trim().to_owned()
    }

    /// Runs a command against the last node, and returns its output.
    fn tumen(&self, line: &str) -> String {
        let output = bare().args(line.split(' ')).args(["--http", &self.http[2]]).output().unwrap();
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    }

    fn wait_for_health(&self, text: &str, is_present: bool) {
        wait_until("health changes", PATIENCE, || {
            let health = self.tumen("health");
            check(health.contains(text) == is_present, || health)
        });
    }
}

impl Drop for Bank {
    fn drop(&mut self) {
        // Waiting closes a node's stdin.
        self.nodes.iter_mut().flatten().for_each(|node| drop(node.wait()));
    }
}

#[test]
fn a_deploy_that_renames_a_kind_does_not_start_until_it_declares_the_old_one_as_removed() {
    own_process::play_role(ROLE, run_node);
    let mut bank = Bank::start("account");

    bank.signal(0, Signal::TERM);
    bank.assert_rename_fails(0);
    std::fs::remove_dir_all(bank.data_dir(0)).unwrap();
    bank.assert_rename_fails(0);
    bank.launch(0, "account");
    bank.wait_until_ready(0);
    assert_eq!(bank.call("account/ann/deposit", 0), "100");

    (0..3).for_each(|number| bank.signal(number, Signal::TERM));
    (0..3).for_each(|number| bank.assert_rename_fails(number));

    bank.start_all("declared");
    assert_eq!(bank.call("customer/ann/deposit", 1), "1");
    bank.wait_for_health("`tumen kinds delete account`", true);
    assert!(bank.tumen("doctor").contains("Unused data"));

    assert!(bank.tumen("kinds delete account").contains("--yes"));
    assert_eq!(
        bank.tumen("kinds delete account --yes"),
        "deleted the stored data of account\ntumen: This permanently deletes all stored data of account.\n"
    );
    bank.wait_for_health("tumen kinds delete", false);
    assert_eq!(bank.call("customer/ann/deposit", 0), "1");
}

#[test]
fn a_child_on_demand_continues_with_its_saved_state() {
    own_process::play_role(ROLE, run_node);
    let bank = Bank::start("account");
    for visits in ["1", "2"] {
        assert_eq!(bank.call("account/ann/visit", 0), visits);
        wait_until("the child stops", PATIENCE, || {
            let states = bank.tumen("children states");
            check(states.contains("idle"), || states)
        });
    }
}

#[test]
fn health_reports_a_failover_in_async_after_the_node_is_back() {
    own_process::play_role(ROLE, run_node);
    let mut bank = Bank::start("async");
    bank.wait_for_health("healthy", true);

    bank.signal(0, Signal::KILL);
    bank.launch(0, "async");
    bank.wait_until_ready(0);
    bank.wait_for_health("node-0 is lost", false);
    bank.wait_for_health("before a failover in the mode async", true);

    assert!(bank.tumen("partition acknowledge").contains("acknowledged that writes may be missing"));
    bank.wait_for_health("may be missing", false);
}
