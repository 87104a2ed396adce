//! Backs up all data of a cluster during writes, and restores it into a cluster with a different number of partitions.
//!
//! The nodes are processes of this test binary, which runs as a node if the environment variable is set.

mod app;
mod damaged;
mod rollback;

use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use serde_json::{Value as Json, json};
use tempfile::TempDir;
use tumen_harness::own_process;
use tumen_harness::{Http, PATIENCE, check, ports, wait_until};

/// Environment variable that makes this program run as a node.
const IS_NODE: &str = "BACKUP_NODE";
/// Number of values, and also of carts.
const FILLED: u64 = 400;

fn run_node(_: &str) {
    app::run();
}

/// One node, which carries out commands line by line.
struct App {
    child: Child,
    pipes: Mutex<(ChildStdin, BufReader<ChildStdout>)>,
    http: String,
}

impl App {
    fn ask(&self, line: &str) -> String {
        let mut pipes = self.pipes.lock();
        writeln!(pipes.0, "{line}").unwrap();
        loop {
            let mut line_read = String::new();
            assert!(pipes.1.read_line(&mut line_read).unwrap() > 0, "a node ended");
            // The test harness of the child process writes to stdout too.
            if let Some((_, answer)) = line_read.split_once("=> ") {
                return answer.trim_end().to_owned();
            }
        }
    }
}

impl Drop for App {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

/// The nodes of a cluster, with their directory and a client.
struct Apps {
    nodes: Vec<App>,
    dir: TempDir,
    client: Http,
}

impl Apps {
    fn start(count: usize, partitions: u32, notes: bool) -> Self {
        Self::start_with(count, partitions, |command, _| {
            _ = command.envs(notes.then_some((app::WITH_NOTES, "1")));
        })
    }

    /// `adjust` receives the command of each node, and a place for its data.
    fn start_with(count: usize, partitions: u32, adjust: impl Fn(&mut Command, &Path)) -> Self {
        let apps = Self::launch(count, partitions, adjust);
        for node in &apps.nodes {
            wait_until("a node is ready", PATIENCE, || {
                let answer = node.ask("ready");
                check(answer == "ready", || answer)
            });
        }
        apps
    }

    /// As [`Self::start_with`], for nodes that may not become ready.
    fn launch(count: usize, partitions: u32, adjust: impl Fn(&mut Command, &Path)) -> Self {
        own_process::play_role(IS_NODE, run_node);
        let dir = TempDir::new().unwrap();
        let addresses: Vec<String> = (0..count).map(|_| ports::take()).collect();
        let nodes = addresses.iter().enumerate().map(|(at, listen)| {
            let join: Vec<&str> =
                addresses.iter().filter(|other| *other != listen).map(|other| &**other).collect();
            let http = ports::take();
            let mut command = own_process::command();
            command.env(IS_NODE, "1").env("NODE_ID", format!("node-{}", at + 1)).env("TUMEN_LISTEN", listen);
            command.env("HTTP_ADDR", &http).env("TUMEN_PARTITIONS", partitions.to_string());
            command
                .env("TUMEN_REPLICATION", count.to_string())
                .env("TUMEN_STATE_DIR", dir.path().join("state"));
            if count > 1 {
                command.env("TUMEN_JOIN", join.join(",")).env("TUMEN_BOOTSTRAP_EXPECT", count.to_string());
            }
            adjust(&mut command, &dir.path().join(format!("data-{at}")));
            command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::inherit());
            let mut child = command.spawn().unwrap();
            let pipes = (child.stdin.take().unwrap(), BufReader::new(child.stdout.take().unwrap()));
            App { child, pipes: Mutex::new(pipes), http }
        });
        Self { nodes: nodes.collect(), dir, client: Http::new() }
    }

    /// Runs `tumen` with these arguments. Returns whether it succeeded, its stdout and its stderr.
    fn tumen(&self, args: &[&str]) -> (bool, String, String) {
        tumen(&[args, &["--http", &self.nodes[0].http]].concat())
    }

    /// A place for a file of the test.
    fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    fn put(&self, path: &str, body: &str) {
        wait_until(&format!("{path} is put"), PATIENCE, || {
            let answer = self.client.put(&self.nodes[0].http, path, body)?;
            check(answer.status < 300, || answer.text())
        });
    }

    fn get(&self, path: &str) -> String {
        self.client.get(&self.nodes[0].http, path).unwrap().text()
    }
}

/// Returns whether the command succeeded, its stdout and its stderr.
fn tumen(args: &[&str]) -> (bool, String, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_tumen")).args(args).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.success(), text(output.stdout), text(output.stderr))
}

#[track_caller]
fn assert_done((done, printed, errors): (bool, String, String)) {
    assert!(done, "{printed}{errors}");
}

#[track_caller]
fn assert_failed((done, printed, errors): (bool, String, String), says: &str) {
    assert!(!done && errors.contains(says), "expected {says:?}: {printed}{errors}");
}

fn read_json(path: impl AsRef<Path>) -> Json {
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

fn lines(path: &Path) -> Vec<Json> {
    let mut text = String::new();
    flate2::read::MultiGzDecoder::new(std::fs::File::open(path).unwrap()).read_to_string(&mut text).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

#[test]
fn a_backup_is_restored_into_a_cluster_with_other_partitions_during_writes() {
    let from = Apps::start(2, 64, false);
    assert_eq!(from.nodes[0].ask(&format!("fill {FILLED}")), "filled");
    assert_eq!(from.nodes[0].ask("bill billing/eu EUR"), "started");
    // The numbers and spaces would be changed by a JSON parser.
    let limits = r#"{"max": [1.50, 123456789012345678901234567890]}"#;
    from.put("/config/limits/a%20b", limits);
    from.put("/meta/%ff%00", r#"{"schema":7}"#);

    let dir = from.dir.path().join("backup");
    let dir = dir.to_str().unwrap();
    let over = AtomicBool::new(false);
    let count = AtomicU64::new(0);
    let before = std::thread::scope(|scope| {
        scope.spawn(|| {
            while !over.load(Ordering::Relaxed) {
                count.store(from.nodes[1].ask("add busy 1").parse().unwrap(), Ordering::Relaxed);
            }
        });
        wait_until("somebody writes", PATIENCE, || {
            check(count.load(Ordering::Relaxed) > 10, || "nobody".into())
        });
        let before = count.load(Ordering::Relaxed);
        let (done, printed, printed_errors) = from.tumen(&["backup", dir]);
        over.store(true, Ordering::Relaxed);
        assert!(done && printed.contains("backup complete"), "{printed}{printed_errors}");
        assert_eq!(printed_errors, "", "no progress bar where there is no terminal");
        before
    });
    let after = count.load(Ordering::Relaxed);
    let manifest: Json =
        serde_json::from_slice(&std::fs::read(Path::new(dir).join("backup.json")).unwrap()).unwrap();
    assert_eq!((&manifest["partitions"], &manifest["cluster"]), (&json!(64), &json!("shop")));
    let carts = lines(&Path::new(dir).join("carts.kind.jsonl.gz"));
    assert_eq!(carts.len() as u64, FILLED + 1);
    assert!(carts.iter().any(|cart| cart["key"] == "user:10"), "other tools can read the keys");

    let into = Apps::start(1, 16, false);
    let (done, printed, printed_errors) = into.tumen(&["restore", dir, "--dry-run"]);
    assert!(done && printed.contains("nothing was changed"), "{printed}{printed_errors}");
    assert!(into.get("/config/limits/a%20b").contains("not_found"));
    let (done, printed, printed_errors) = into.tumen(&["restore", dir, "--json"]);
    assert!(done, "{printed}{printed_errors}");
    let report: Json = serde_json::from_str(&printed).unwrap();
    let written = |what: &str| {
        let all = report["restored"].as_array().unwrap();
        all.iter().find(|one| one["what"] == what).unwrap()["written"].as_u64().unwrap()
    };
    assert_eq!((written("kv"), written("carts")), (FILLED, FILLED + 1));
    assert_eq!((written("config"), written("meta"), written("children")), (1, 1, 1));
    assert_eq!(into.nodes[0].ask(&format!("compare {FILLED}")), "equal");
    assert_eq!(into.nodes[0].ask("terms billing/eu"), format!("EUR {}", u128::MAX));
    assert_eq!(into.get("/config/limits/a%20b"), limits);
    let meta: Json = serde_json::from_str(&into.get("/meta/%ff%00")).unwrap();
    assert_eq!(meta["value"], json!({"schema": 7}));
    let busy: u64 = into.nodes[0].ask("add busy 0").parse().unwrap();
    assert!((before..=after).contains(&busy), "{busy} was there at no moment between {before} and {after}");

    // A restore overwrites existing data only with `--overwrite`.
    assert_eq!(into.nodes[0].ask("add busy 5"), (busy + 5).to_string());
    let (done, _, printed_errors) = into.tumen(&["restore", dir]);
    assert!(
        !done && printed_errors.contains("is not empty") && printed_errors.contains("carts"),
        "{printed_errors}"
    );
    assert_eq!(into.nodes[0].ask("add busy 0"), (busy + 5).to_string());
    let (done, printed, printed_errors) = into.tumen(&["restore", dir, "--overwrite"]);
    assert!(done && printed.contains("0 of config"), "{printed}{printed_errors}");
    assert_eq!(into.nodes[0].ask("add busy 0"), busy.to_string());
}

#[test]
fn kinds_without_a_backup_are_named_and_a_damaged_file_is_found() {
    let apps = Apps::start(1, 4, true);
    assert_eq!(apps.nodes[0].ask("add ann 7"), "7");
    assert_eq!(apps.nodes[0].ask("bill billing EUR"), "started");
    let path = apps.dir.path().join("backup");
    let dir = path.to_str().unwrap();
    let (done, _, printed_errors) = apps.tumen(&["backup", dir]);
    assert!(
        !done && printed_errors.contains("notes") && printed_errors.contains("--without notes"),
        "{printed_errors}"
    );
    assert!(!path.exists(), "nothing was written");
    let (done, _, printed_errors) = apps.tumen(&["backup", dir, "--without", "note"]);
    assert!(!done && printed_errors.contains("there is no such kind") && !path.exists(), "{printed_errors}");
    let (done, printed, printed_errors) = apps.tumen(&["backup", dir, "--without", "notes"]);
    assert!(done, "{printed}{printed_errors}");
    let (done, _, printed_errors) = apps.tumen(&["backup", dir, "--without", "notes"]);
    assert!(!done && printed_errors.contains("already contains a backup"), "{printed_errors}");

    let (_, _, printed_errors) = apps.tumen(&["state", "export", "--file", &format!("{dir}.json")]);
    assert!(printed_errors.contains("tumen backup"), "{printed_errors}");

    let carts = path.join("carts.kind.jsonl.gz");
    let whole = std::fs::read(&carts).unwrap();
    let mut damaged = whole.clone();
    damaged[whole.len() / 2] ^= 1;
    std::fs::write(&carts, damaged).unwrap();
    assert_eq!(apps.nodes[0].ask("add ann 1"), "8");
    let (done, _, printed_errors) = apps.tumen(&["restore", dir, "--overwrite"]);
    assert!(
        !done && printed_errors.contains("carts.kind.jsonl.gz") && printed_errors.contains("damaged"),
        "{printed_errors}"
    );
    assert_eq!(apps.nodes[0].ask("add ann 0"), "8", "nothing was restored");
    std::fs::write(&carts, whole).unwrap();

    // A restore that fails halfway reports what was written, and can be repeated.
    let answer = apps.client.delete(&apps.nodes[0].http, "/singletons/billing").unwrap();
    assert_eq!((answer.status, apps.nodes[0].ask("close")), (204, "close".into()));
    let (done, _, printed_errors) = apps.tumen(&["restore", dir, "--overwrite"]);
    assert!(!done && printed_errors.contains("the bank is closed"), "{printed_errors}");
    assert!(
        printed_errors.contains("1 of carts") && printed_errors.contains("continue with the same command"),
        "{printed_errors}"
    );
    assert_eq!((apps.nodes[0].ask("add ann 2"), apps.nodes[0].ask("open")), ("9".into(), "open".into()));
    for command in ["status", "doctor"] {
        assert!(apps.tumen(&[command]).1.contains("tumen restore --abandon"), "{command}");
    }
    let (done, printed, printed_errors) = apps.tumen(&["restore", dir]);
    assert!(done && printed.contains("1 of children"), "{printed}{printed_errors}");
    assert_eq!(apps.nodes[0].ask("add ann 0"), "9", "the data was complete, and is not written again");
    assert!(apps.tumen(&["restore", "--abandon"]).1.contains("no restore is unfinished"));
    assert_eq!(apps.nodes[0].ask("terms billing"), format!("EUR {}", u128::MAX));

    std::fs::remove_file(path.join("backup.json")).unwrap();
    let (done, _, printed_errors) = apps.tumen(&["restore", dir, "--overwrite"]);
    assert!(!done && printed_errors.contains("no complete backup"), "{printed_errors}");
}
