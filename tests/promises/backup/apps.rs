//! Runs `app` as a cluster. The nodes are processes of this test program, which runs as a node if a variable is set.

use std::io::{BufRead, BufReader, Read, Write};
use std::path::Path;
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};

use parking_lot::Mutex;
use serde_json::Value as Json;
use tempfile::TempDir;
use tumen_harness::own_process;
use tumen_harness::{Http, PATIENCE, check, ports, wait_until};

use super::app;

/// Environment variable that makes this program run as a node.
const IS_NODE: &str = "BACKUP_NODE";

fn run_node(_: &str) {
    app::run();
}

/// One node, which carries out commands line by line.
pub(super) struct App {
    child: Child,
    pipes: Mutex<(ChildStdin, BufReader<ChildStdout>)>,
    pub(super) http: String,
}

impl App {
    pub(super) fn ask(&self, line: &str) -> String {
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
pub(super) struct Apps {
    pub(super) nodes: Vec<App>,
    pub(super) dir: TempDir,
    pub(super) client: Http,
}

impl Apps {
    /// `adjust` receives the command of each node, and a place for its data.
    pub(super) fn start_with(count: usize, partitions: u32, adjust: impl Fn(&mut Command, &Path)) -> Self {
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
    pub(super) fn launch(count: usize, partitions: u32, adjust: impl Fn(&mut Command, &Path)) -> Self {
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
    pub(super) fn tumen(&self, args: &[&str]) -> (bool, String, String) {
        tumen(&[args, &["--http", &self.nodes[0].http]].concat())
    }

    /// A place for a file of the test.
    pub(super) fn path(&self, name: &str) -> String {
        self.dir.path().join(name).display().to_string()
    }

    pub(super) fn put(&self, path: &str, body: &str) {
        wait_until(&format!("{path} is put"), PATIENCE, || {
            let answer = self.client.put(&self.nodes[0].http, path, body)?;
            check(answer.status < 300, || answer.text())
        });
    }

    pub(super) fn get(&self, path: &str) -> String {
        self.client.get(&self.nodes[0].http, path).unwrap().text()
    }
}

/// Returns whether the command succeeded, its stdout and its stderr.
pub(super) fn tumen(args: &[&str]) -> (bool, String, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_tumen")).args(args).output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    (output.status.success(), text(output.stdout), text(output.stderr))
}

pub(super) fn lines(path: &Path) -> Vec<Json> {
    let mut text = String::new();
    flate2::read::MultiGzDecoder::new(std::fs::File::open(path).unwrap()).read_to_string(&mut text).unwrap();
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}
