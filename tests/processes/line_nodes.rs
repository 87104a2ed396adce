//! Nodes of an application that is part of this test program. Each carries out the commands on its standard input, line by line.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::process::{Child, ChildStdin, ChildStdout, Stdio};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tumen::{Builder, Node};
use tumen_harness::{own_process, ports};

/// Timeout of every step on a loaded machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(120);
/// Environment variable with the version of the application to run.
const VERSION: &str = "LINE_NODES_VERSION";
/// One run of the application.
pub(crate) struct Process {
    child: Child,
    stdin: ChildStdin,
    stdout: BufReader<ChildStdout>,
}

impl Process {
    pub(crate) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Sends a line to the application and returns its reply. `None`: the process has exited.
    fn ask(&mut self, line: &str) -> Option<String> {
        writeln!(self.stdin, "{line}").ok()?;
        loop {
            let mut line_read = String::new();
            if self.stdout.read_line(&mut line_read).ok()? == 0 {
                return None;
            }
            // The test harness of the child process writes to stdout too.
            if let Some((_, answer)) = line_read.split_once("=> ") {
                return Some(answer.trim_end().to_owned());
            }
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.child.kill());
        drop(self.child.wait());
    }
}

pub(crate) struct Place {
    pub(crate) name: String,
    pub(crate) listen: SocketAddr,
    pub(crate) http: SocketAddr,
    pub(crate) process: Mutex<Option<Process>>,
}

/// Three nodes of one application.
pub(crate) struct LineNodes {
    pub(crate) places: Vec<Place>,
    pub(crate) dir: TempDir,
    /// True if each node logs to the file `NAME.log` in `dir`.
    pub(crate) logs_to_files: bool,
}

impl LineNodes {
    /// Starts them. In their processes the test never gets past this call, and runs `run_node` with the version instead.
    pub(crate) fn start(version: &str, run_node: fn(&str)) -> Self {
        let nodes = Self::prepare(run_node);
        (0..3).for_each(|at| nodes.launch(at, version));
        (0..3).for_each(|at| nodes.wait_until_ready(at));
        nodes
    }

    /// As [`Self::start`], but launches none.
    pub(crate) fn prepare(run_node: fn(&str)) -> Self {
        own_process::play_role(VERSION, run_node);
        let place = |number| Place {
            name: format!("node-{number}"),
            listen: ports::take().parse().unwrap(),
            http: ports::take().parse().unwrap(),
            process: Mutex::default(),
        };
        Self { places: (1..=3).map(place).collect(), dir: TempDir::new().unwrap(), logs_to_files: false }
    }

    pub(crate) fn launch(&self, at: usize, version: &str) {
        self.launch_with(at, version, &[]);
    }

    pub(crate) fn launch_with(&self, at: usize, version: &str, variables: &[(String, String)]) {
        let place = &self.places[at];
        let others = self.places.iter().filter(|other| other.name != place.name);
        let join: Vec<String> = others.map(|other| other.listen.to_string()).collect();
        let mut command = own_process::command();
        command.env(VERSION, version).env("NODE_ID", &place.name).env("TUMEN_JOIN", join.join(","));
        command.env("TUMEN_LISTEN", place.listen.to_string()).env("HTTP_ADDR", place.http.to_string());
        command.env("TUMEN_DATA_DIR", self.dir.path().join(&place.name));
        command.env("TUMEN_STATE_DIR", self.dir.path().join("state"));
        command.envs(variables.iter().cloned());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::inherit());
        if self.logs_to_files {
            let path = self.dir.path().join(format!("{}.log", place.name));
            command.stderr(std::fs::File::options().create(true).append(true).open(path).unwrap());
        }

        let mut child = command.spawn().unwrap();
        let stdin = child.stdin.take().unwrap();
        let stdout = BufReader::new(child.stdout.take().unwrap());
        let process = Process { child, stdin, stdout };
        *place.process.lock() = Some(process);
    }

    pub(crate) fn ask(&self, at: usize, line: &str) -> Option<String> {
        self.places[at].process.lock().as_mut()?.ask(line)
    }

    pub(crate) fn wait_until(
        &self,
        what: &str,
        at: usize,
        line: &str,
        holds: impl Fn(&str) -> bool,
    ) -> String {
        let begun = Instant::now();
        loop {
            let answer = self.ask(at, line).unwrap_or_else(|| panic!("{} ended", self.places[at].name));
            if holds(&answer) {
                return answer;
            }
            assert!(begun.elapsed() < PATIENCE, "in vain it was waited until {what}: {answer}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    pub(crate) fn wait_until_ready(&self, at: usize) {
        self.wait_until("a node is ready", at, "ready", |answer| answer == "ready");
    }

    /// Stops a node in an orderly way.
    pub(crate) fn stop(&self, at: usize) {
        let process = self.places[at].process.lock().take();
        let mut process = process.unwrap();
        kill_process(Pid::from_child(&process.child), Signal::TERM).unwrap();
        let begun = Instant::now();
        while process.child.try_wait().unwrap().is_none() {
            assert!(begun.elapsed() < PATIENCE, "a node does not stop");
            std::thread::sleep(Duration::from_millis(20));
        }
    }
}

/// Runs a node until its input is closed or a signal arrives. The commands `ready` and `health` are built in.
#[expect(clippy::print_stdout, reason = "the test reads the replies")]
pub(crate) fn serve(
    application: fn(Builder) -> Builder,
    respond: impl AsyncFn(&Node, &[&str]) -> tumen::Result<String> + Send + 'static,
) {
    let filter = tracing_subscriber::EnvFilter::from_default_env();
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_env_filter(filter).init();

    tokio::runtime::Runtime::new().unwrap().block_on(async {
        // On a loaded machine a healthy node may be silent for longer than a short lease.
        let builder = Node::builder("lines", "nameless").bootstrap_expect(3).set("lease", "5s").env();
        let node = application(builder).start().await.unwrap();

        let asked = node.clone();
        let runtime = tokio::runtime::Handle::current();
        std::thread::spawn(move || {
            for line in std::io::stdin().lock().lines().map_while(Result::ok) {
                let response = match line.split(' ').collect::<Vec<_>>()[..] {
                    ["ready"] => {
                        asked.not_ready().map_or_else(|| "ready".to_owned(), |reason| reason.to_string())
                    }
                    ["health"] => format!("{:?}", asked.health().reasons),
                    ref words => {
                        runtime.block_on(respond(&asked, words)).unwrap_or_else(|err| format!("error: {err}"))
                    }
                };
                println!("=> {}", response.replace('\n', " "));
            }
            std::process::exit(0);
        });
        node.run_until_signal().await.unwrap();
    });
}
