//! The example of a key-value store, as three processes with input from a terminal. The primary of some written keys is
//! killed, and no confirmed write is lost.

use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::thread;

use tumen_harness::ports;
use tumen_harness::{PATIENCE, check, example, node, wait_until};

/// A node of the example with its terminal. The process terminates with the test.
struct Terminal {
    name: String,
    process: Child,
    typing: ChildStdin,
    lines: Receiver<String>,
}

impl Terminal {
    fn open(name: &str, addresses: &[String], mode: &str, data: Option<PathBuf>) -> Self {
        let built = example("kv_store");
        let mut command = Command::new(built);
        command.arg(name).args(addresses).stdin(Stdio::piped()).stdout(Stdio::piped());
        // On a loaded machine a healthy node may be silent for longer than a short lease.
        node::isolate(&mut command).env("TUMEN_MODE", mode).env("TUMEN_LEASE", "5s");
        if let Some(data) = data {
            command.env("TUMEN_DATA_DIR", data);
        }
        let mut process = command.spawn().unwrap();
        let typing = process.stdin.take().unwrap();
        let output = process.stdout.take().unwrap();
        let (to, lines) = channel();
        // The thread exits with the process.
        thread::spawn(move || {
            BufReader::new(output).lines().map_while(Result::ok).all(|line| to.send(line).is_ok())
        });
        Self { name: name.to_owned(), process, typing, lines }
    }

    /// Returns the next output line.
    fn read_line(&self) -> String {
        self.lines.recv_timeout(PATIENCE).unwrap_or_else(|err| panic!("{} says nothing: {err}", self.name))
    }

    /// Types a line and waits for the reply.
    fn ask(&mut self, line: &str) -> String {
        writeln!(self.typing, "{line}").unwrap();
        self.read_line()
    }

    /// Kills the process as `kill -9` does and waits for its end.
    fn kill(&mut self) {
        self.process.kill().unwrap();
        self.process.wait().unwrap();
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        // The process may have been killed already.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Stops the writers when it is dropped.
struct Stops<'a>(&'a AtomicBool);

impl Drop for Stops<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Stores one value after the other until `stop` is set. Returns the keys of the confirmed values.
fn store_on(at: &mut Terminal, stored: &AtomicU64, stop: &AtomicBool) -> Vec<String> {
    let mut keys = Vec::new();
    for number in 0.. {
        if stop.load(Ordering::SeqCst) {
            break;
        }
        let key = format!("{}-{number}", at.name);
        let reply = at.ask(&format!("put {key} value of {key}"));
        if reply.starts_with("stored ") {
            keys.push(key);
            stored.fetch_add(1, Ordering::SeqCst);
        } else {
            assert!(reply.starts_with("error: "), "{reply}");
        }
    }
    keys
}

fn nothing_stored_is_lost(mode: &str, with_disks: bool) {
    let addresses: Vec<String> = (0..3).map(|_| ports::take()).collect();
    let dir = tempfile::tempdir().unwrap();
    let open = |number: usize| {
        let name = format!("node-{}", number + 1);
        let data = with_disks.then(|| dir.path().join(&name));
        // The node's own address and the address of the first node.
        let seeds = if number == 0 { vec![] } else { vec![addresses[0].clone()] };
        Terminal::open(&name, &[vec![addresses[number].clone()], seeds].concat(), mode, data)
    };
    let mut first = open(0);
    let mut second = open(1);
    let mut third = open(2);
    for terminal in [&first, &second, &third] {
        assert_eq!(terminal.read_line(), format!("{} is ready", terminal.name));
    }
    assert_eq!(first.ask("put apple green"), "stored apple, which was nothing");
    assert_eq!(second.ask("put apple red and green"), "stored apple, which was green");
    assert_eq!(third.ask("get apple"), "apple is red and green");
    assert_eq!(third.ask("get pear"), "pear is nothing");
    assert_eq!(third.ask("eat apple"), "put KEY VALUE, get KEY or where KEY");

    // Two nodes write, while the third is killed. It is the primary of some of the written keys.
    let stored = AtomicU64::new(0);
    let stop = AtomicBool::new(false);
    let wait_for_more = |more: u64| {
        let before = stored.load(Ordering::SeqCst);
        wait_until("more is stored", PATIENCE, || {
            let now = stored.load(Ordering::SeqCst);
            check(now >= before + more, || format!("{} are", now - before))
        });
    };
    let keys: Vec<String> = thread::scope(|scope| {
        let stops = Stops(&stop);
        let writers = [&mut first, &mut second].map(|terminal| {
            let stored = &stored;
            let stop = &stop;
            scope.spawn(move || store_on(terminal, stored, stop))
        });
        wait_for_more(200);
        let served = (0..).map(|number| third.ask(&format!("where node-1-{number}")));
        assert!(served.take(100).any(|reply| reply.ends_with("at node-3")), "it is primary of none of them");
        third.kill();
        wait_for_more(200);
        drop(stops);
        writers.into_iter().flat_map(|writer| writer.join().unwrap()).collect()
    });
    for key in &keys {
        assert_eq!(first.ask(&format!("get {key}")), format!("{key} is value of {key}"));
    }
    assert!(!first.ask("where apple").ends_with("at node-3"));
    eprintln!("{mode}: {} values, all of them there", keys.len());
}

#[test]
fn the_key_value_store_loses_nothing_in_sync() {
    nothing_stored_is_lost("sync", false);
}

#[test]
#[ignore = "another mode: .ci/full runs it"]
fn the_key_value_store_loses_nothing_in_strong() {
    nothing_stored_is_lost("strong", true);
}
