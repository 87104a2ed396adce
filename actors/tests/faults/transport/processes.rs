//! Runs test nodes as processes. Each is another run of this test binary. It receives commands on its standard input,
//! and exits when that closes.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::{Child, ChildStdin, ChildStdout, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
use tumen_actors::clock::{Clock, new_boot};
use tumen_actors::transport::{Cookie, Settings, network};
use tumen_harness::{own_process, ports};

use super::lab::{Lab, Start, TestNode, greeting};

const START_PARAMETERS: &str = "TUMEN_TRANSPORT_TEST_NODE";
/// Marks the node's own lines. The test harness prints others.
const PREFIX: &str = "» ";

/// Runs nodes as processes. They end with this process, even if that is killed.
pub struct Processes {
    nodes: BTreeMap<String, Process>,
    addresses: BTreeMap<String, String>,
}

struct Process {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Processes {
    /// Creates a lab without nodes. In the process of a node it runs that node and never returns.
    pub fn new() -> Self {
        own_process::play_role(START_PARAMETERS, run_node);
        Self { nodes: BTreeMap::new(), addresses: BTreeMap::new() }
    }

    /// Process id of a node, for information that only the operating system has.
    #[cfg(target_os = "linux")]
    pub fn id(&self, node: &str) -> u32 {
        self.nodes[node].child.id()
    }

    fn signal(&self, node: &str, signal: Signal) {
        let id = i32::try_from(self.nodes[node].child.id()).expect("a process id");
        kill_process(Pid::from_raw(id).expect("a process id"), signal).expect("it runs");
    }
}

impl Lab for Processes {
    async fn start_as(&mut self, label: &str, start: Start) -> String {
        let address = self.addresses.entry(label.to_owned()).or_insert_with(ports::take).clone();
        let Start { node, cluster, cookie, protocol } = &start;
        let parameters = format!("{node} {cluster} {cookie} {protocol} {address}");
        let mut child = own_process::command()
            .env(START_PARAMETERS, parameters)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("it starts");
        let input = child.stdin.take().expect("piped");
        let output = child.stdout.take().expect("piped");
        let process = Process { child, input, output: BufReader::new(output) };
        if let Some(mut previous) = self.nodes.insert(label.to_owned(), process) {
            previous.end();
        }
        assert_eq!(self.nodes.get_mut(label).expect("just started").answer(), "ready");
        address
    }

    async fn run_command(&mut self, node: &str, command: &str) -> String {
        let process = self.nodes.get_mut(node).expect("it was started");
        writeln!(process.input, "{command}").expect("it runs");
        process.answer()
    }

    async fn kill(&mut self, node: &str) {
        self.nodes.get_mut(node).expect("it was started").end();
    }

    async fn freeze(&mut self, node: &str) {
        self.signal(node, Signal::STOP);

        // Until one thread has taken the signal, the others go on reading and confirming messages.
        let id = Pid::from_child(&self.nodes[node].child);
        let change = waitpid(Some(id), WaitOptions::UNTRACED).expect("it is a child of this process");
        assert!(change.is_some_and(|(_, status)| status.stopped()), "{node} did not stop: {change:?}");
    }

    async fn thaw(&mut self, node: &str) {
        self.signal(node, Signal::CONT);
    }
}

impl Process {
    fn answer(&mut self) -> String {
        loop {
            let mut line = String::new();
            let len = self.output.read_line(&mut line).expect("it runs");
            assert!(len > 0, "the node's process ended");
            if let Some((_, response)) = line.trim_end_matches('\n').split_once(PREFIX) {
                return response.to_owned();
            }
        }
    }

    fn end(&mut self) {
        // The process may have exited already.
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.end();
    }
}

/// Runs in the child process: a node that runs commands until its input is closed.
fn run_node(parameters: &str) {
    // A stopped process doesn't notice that its input was closed.
    #[cfg(target_os = "linux")]
    rustix::process::set_parent_process_death_signal(Some(Signal::KILL)).expect("Linux");
    let words: Vec<&str> = parameters.split(' ').collect();
    let [node, cluster, cookie, protocol, address] = words[..] else {
        panic!("invalid parameters {parameters:?}")
    };
    let listener = TcpListener::bind(address).expect("the address is free");
    let boot = new_boot(&Clock::system()).0;
    let hello = greeting(cluster, node, boot, address, protocol.parse().expect("a number"));
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let settings = Settings::default();
        let cookie = Cookie::new(cookie.as_bytes());
        let transport = network::open(&listener, Arc::new(move || hello.clone()), cookie, settings).await;
        let node = TestNode::new(transport.expect("it opens"));
        say("ready");
        // A thread reads the input, so the process exits when its input is closed, whatever the runtime does.
        let (commands, mut queue) = tokio::sync::mpsc::unbounded_channel();
        std::thread::spawn(move || {
            for command in std::io::stdin().lines() {
                let Ok(command) = command else { break };
                if commands.send(command).is_err() {
                    break;
                }
            }
            std::process::exit(0);
        });
        while let Some(command) = queue.recv().await {
            say(&node.run_command(&command).await);
        }
    });
    runtime.shutdown_timeout(Duration::from_millis(100));
}

fn say(what: &str) {
    let mut out = std::io::stdout().lock();
    writeln!(out, "{PREFIX}{what}").and_then(|()| out.flush()).expect("somebody reads");
}
