//! The commands in the advice of `tumen doctor` work. The node is a process of this test binary.

use std::fs;
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use tumen::ChildSpec;
use tumen::prelude::*;
use tumen_core::names::Name;
use tumen_core::names::children::declaration;
use tumen_harness::node::bare;
use tumen_harness::{PATIENCE, check, own_process, ports, wait_until};

const RELEASE: &str = "ADVICE_RELEASE";

struct Job;

#[tumen::child("job")]
impl Job {
    fn start(needs_file: bool) -> Result<Self> {
        if needs_file && !Path::new("mended").exists() { Err(Error::failed("no file")) } else { Ok(Self) }
    }

    fn ping(&mut self) {}
}

#[derive(Default, Serialize, Deserialize)]
struct Note(u32);

#[tumen::entity("note")]
impl Note {
    fn write(&mut self) {
        self.0 = 1;
    }
}

#[derive(Default, Serialize, Deserialize)]
struct IndexedNote(u32);

#[tumen::entity("note")]
impl IndexedNote {
    #[index]
    fn rank(&self) -> u32 {
        assert_ne!(self.0, 1);
        self.0
    }
}

fn run_node(release: &str) {
    std::thread::spawn(|| {
        // The end of stdin means that the test is over.
        std::io::stdin().lines().for_each(drop);
        std::process::exit(1);
    });
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let node = Node::builder("advice", "node")
            .partitions(4)
            .replication(1)
            .set("lease", "5s")
            .env()
            .register::<Job>();
        if release == "first" {
            let node =
                node.register::<Note>().singleton::<Job>("former", false).shards::<Job>("past", 2, false);
            let node = node.start().await.unwrap();
            node.ready().await.unwrap();
            node.child::<Job>("former").ping().await.unwrap();
            node.shard::<Job>("past", "ann").ping().await.unwrap();
            node.entity::<Note>("poison").write().await.unwrap();

            // The directory records that a singleton is declared only after its first start. The record isn't JSON.
            let record = declaration::key_of(&Name::new("former").unwrap());
            while matches!(node.get_meta::<()>(record.as_bytes()), Ok(None)) {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            return node.stop().await;
        }

        let node = node.register::<IndexedNote>();
        let node = node.shards_with::<Job>("unplaced", 1, false, ChildSpec::new().requires("gup"));
        let node = node.shards_with::<Job>("limited", 1, true, ChildSpec::new().restarts_max(1));
        node.start().await.unwrap().run_until_signal().await.unwrap();
    });
}

struct Host {
    dir: TempDir,
    listen: String,
    http: String,
}

impl Host {
    fn new() -> Self {
        own_process::play_role(RELEASE, run_node);
        Self { dir: TempDir::new().unwrap(), listen: ports::take(), http: ports::take() }
    }

    /// The node has no directory but the one in this variable.
    fn launch(&self, release: &str, variable: &str) -> Child {
        let mut command = own_process::command();
        command.env(RELEASE, release).env("TUMEN_LISTEN", &self.listen).env("HTTP_ADDR", &self.http);
        command
            .env("XDG_STATE_HOME", "/dev/null")
            .env_remove("XDG_RUNTIME_DIR")
            .env(variable, self.dir.path().join("own"));
        command.current_dir(&self.dir).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap()
    }

    fn tumen(&self, line: &str) -> Result<String, String> {
        let output = bare().env("TUMEN_HTTP", &self.http).args(line.split_whitespace()).output().unwrap();
        let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
        if output.status.success() { Ok(text) } else { Err(text) }
    }

    fn wait_for_doctor(&self, wanted: &[&str]) -> String {
        wait_until("the doctor's findings", PATIENCE, || {
            let (Ok(text) | Err(text)) = self.tumen("doctor");
            check(wanted.iter().all(|it| text.contains(it)), || text.clone()).map(|()| text)
        })
    }
}

/// Returns what follows `tumen` in each quoted command.
fn commands_in(text: &str) -> impl Iterator<Item = &str> {
    text.split("`tumen ").skip(1).map(|rest| rest.split('`').next().unwrap())
}

#[test]
fn the_advised_commands_end_the_troubles_of_sets_and_indexes() {
    let host = Host::new();
    let mut first = host.launch("first", "TUMEN_DATA_DIR");
    let ended = wait_until("the first release ends", PATIENCE, || first.try_wait().unwrap().ok_or("it runs"));
    assert!(ended.success());

    let mut second = host.launch("second", "TUMEN_DATA_DIR");
    let advice = host.wait_for_doctor(&["unplaced", "given up", "poison", "1 more of its kind"]);
    let advice = advice + &host.tumen("actors").unwrap();
    fs::write(host.dir.path().join("mended"), "").unwrap();

    let mut done = Vec::new();
    for command in commands_in(&advice) {
        if done.contains(&command) {
            continue;
        }
        done.push(command);
        let destructive = [
            "shards remove",
            "singletons remove",
            "entity delete",
            "children stop",
            "children delete-states",
        ];
        let consent = if destructive.iter().any(|it| command.starts_with(it)) { " --yes" } else { "" };
        let line = command.replace("KIND KEY", "note poison").replace("KIND", "job") + consent;
        host.tumen(&line).unwrap_or_else(|err| panic!("{line}: {err}\n{advice}"));
    }
    host.wait_for_doctor(&["no problems found"]);
    second.wait().unwrap();
}

#[test]
fn a_node_without_a_writable_directory_is_named() {
    for (variable, is_named) in [("UNUSED", true), ("XDG_RUNTIME_DIR", false)] {
        let host = Host::new();
        let mut node = host.launch("second", variable);
        let findings = host.wait_for_doctor(&["unplaced"]);
        assert_eq!(findings.contains("no writable directory"), is_named, "{findings}");
        node.wait().unwrap();
    }
}
