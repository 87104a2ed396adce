//! One node, with the processes of its consecutive runs.

use std::fs::DirBuilder;
use std::fs::File;
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::Mutex;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use rustix::time::clock_gettime;

use super::{built, hosts, state_home, system, wait_until};

/// The variable with which the nodes of tests run without a data directory.
pub const MEMORY_ONLY: &str = "TUMEN_MEMORY_ONLY";
/// Number of log lines printed when a test fails.
const TAIL_LINES: usize = 60;

/// A node with its addresses.
pub struct Node {
    /// Its name.
    pub name: String,
    /// Address on which it listens for other nodes.
    pub listen: String,
    /// Address that it advertises to other nodes.
    pub advertise: String,
    /// Address of its HTTP interface.
    pub http: String,
    /// Additional flags.
    pub flags: Vec<String>,
    /// Environment variables. The test's own variables for nodes are removed.
    pub envs: Vec<(String, String)>,
    /// Value of `TUMEN_LEASE`. It overrides an application's code, and flags override it.
    pub lease: Option<&'static str>,
    /// `true` if the node runs in memory when it is given no data directory. With `false`, it gets the real default.
    pub memory_only: bool,
    /// `true` if the name and the addresses are passed as flags.
    pub by_flags: bool,
    /// An application to run in place of `tumen node`. It gets no flags.
    pub program: Option<PathBuf>,
    /// The command `tumen` of another version, to run in place of this one.
    pub other_version: Option<PathBuf>,
    /// The process in whose network namespace the node runs.
    pub(crate) host: Option<u32>,
    dir: PathBuf,
    runs: Vec<Run>,
    frozen: bool,
    process: Mutex<Option<Child>>,
}

/// One run of a node's process.
#[derive(Clone, Debug)]
pub struct Run {
    /// The log file.
    pub log: PathBuf,
    /// The file with the output on stdout.
    pub stdout: PathBuf,
    /// Time of the kill on the clock that nodes use for leases. It is read just before the signal: the dying process may
    /// take the core of the test, which then continues only after other nodes have taken over.
    pub killed_at: Option<u64>,
}

/// The clock that nodes use for leases, in nanoseconds. All processes of a machine share it.
pub fn boot_time() -> u64 {
    let now = clock_gettime(system::LEASE_CLOCK);
    u64::try_from(now.tv_sec).unwrap() * 1_000_000_000 + u64::try_from(now.tv_nsec).unwrap()
}

impl Node {
    /// Creates a node without starting it.
    pub fn new(name: String, dir: &Path, listen: String, http: String) -> Self {
        let advertise = listen.clone();
        Self {
            name,
            listen,
            advertise,
            http,
            flags: Vec::new(),
            envs: Vec::new(),
            lease: None,
            memory_only: true,
            by_flags: true,
            program: None,
            other_version: None,
            host: None,
            dir: dir.to_owned(),
            runs: Vec::new(),
            frozen: false,
            process: Mutex::default(),
        }
    }

    /// Adds flags.
    pub fn flag(&mut self, flags: &[&str]) {
        self.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
    }

    /// Removes flags together with their values.
    pub fn forget_flags(&mut self, names: &[&str]) {
        let mut kept = Vec::new();
        let mut flags = std::mem::take(&mut self.flags).into_iter();
        while let Some(flag) = flags.next() {
            if names.contains(&flag.as_str()) {
                flags.next();
            } else {
                kept.push(flag);
            }
        }
        self.flags = kept;
    }

    /// The data directory, if the node has one.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.join(format!("{}.data", self.name))
    }

    /// The state directory with the list of members. Each node has its own, as on separate machines.
    pub fn state_dir(&self) -> PathBuf {
        self.dir.join(format!("{}.state", self.name))
    }

    /// Starts the process.
    pub fn launch(&mut self) {
        assert!(!self.is_running(), "{} runs already", self.name);
        let number = self.runs.len() + 1;
        let file = |kind: &str| self.dir.join(format!("{}.{number}.{kind}", self.name));
        let run = Run { log: file("log"), stdout: file("out"), killed_at: None };
        let program = self.program.as_ref().or(self.other_version.as_ref()).cloned().unwrap_or_else(tumen);
        let command = self.host.map_or_else(|| Command::new(&program), |host| hosts::enter(host, &program));
        let mut command = without_settings(command);
        if self.program.is_some() {
            command.current_dir(&self.dir);
        } else {
            command.arg("node");
            if self.by_flags {
                command.args(["--name", &self.name, "--listen", &self.listen, "--http", &self.http]);
            }
            command.args(&self.flags).arg("--end-with-stdin");
        }
        command.env("XDG_STATE_HOME", self.state_dir());
        share_generated_cookie(&self.state_dir());
        if !self.needs_memory_only() {
            command.env_remove(MEMORY_ONLY);
        }
        command.envs(self.lease.map(|lease| ("TUMEN_LEASE", lease)));
        command.envs(self.envs.iter().cloned()).stdin(Stdio::piped());
        command.stdout(File::create(&run.stdout).unwrap()).stderr(File::create(&run.log).unwrap());
        *self.process.lock().unwrap() = Some(command.spawn().unwrap());
        self.runs.push(run);
        self.frozen = false;
    }

    /// A node with a directory would warn about the variable.
    fn needs_memory_only(&self) -> bool {
        let has_flag = self.flags.iter().any(|flag| flag == "--data-dir");
        let has_variable = self.envs.iter().any(|(name, _)| name == "TUMEN_DATA_DIR");
        self.memory_only && !has_flag && !has_variable
    }

    /// Returns whether the process was started and is not known to have exited.
    pub fn is_running(&self) -> bool {
        self.process.lock().unwrap().is_some()
    }

    /// Returns whether the process runs and is not frozen.
    pub fn is_awake(&self) -> bool {
        self.is_running() && !self.frozen
    }

    /// The process id.
    pub fn id(&self) -> Option<u32> {
        self.process.lock().unwrap().as_ref().map(Child::id)
    }

    /// The exit status, if the process has exited on its own.
    pub fn ended_by_itself(&self) -> Option<ExitStatus> {
        self.process.lock().unwrap().as_mut()?.try_wait().unwrap()
    }

    /// Kills the process and waits for its end.
    pub fn kill9(&mut self) {
        let mut process =
            self.process.lock().unwrap().take().unwrap_or_else(|| panic!("{} does not run", self.name));
        // A process with a pending SIGKILL no longer executes its own instructions.
        self.runs.last_mut().unwrap().killed_at = Some(boot_time());
        process.kill().unwrap();
        process.wait().unwrap();
    }

    /// Freezes the process.
    pub fn freeze(&mut self) {
        self.signal(Signal::STOP);
        self.frozen = true;
        // The process may still run until the signal is delivered.
        let id = self.id().unwrap();
        wait_until("the process is stopped", Duration::from_secs(10), || {
            super::check(system::is_stopped(id), || "it runs".to_owned())
        });
    }

    /// Resumes the process.
    pub fn thaw(&mut self) {
        self.frozen = false;
        self.signal(Signal::CONT);
    }

    /// Sends the stop signal.
    pub fn terminate(&self) {
        self.signal(Signal::TERM);
    }

    /// Waits until the process has exited on its own with exit code 0.
    pub fn wait_until_ended(&mut self, within: Duration) {
        let status = self.wait_for_end(within);
        assert!(status.success(), "{} ended with {status}", self.name);
    }

    /// Waits until the process has exited on its own.
    pub fn wait_for_end(&mut self, within: Duration) -> ExitStatus {
        let status = wait_until(&format!("{} ended", self.name), within, || {
            self.ended_by_itself().ok_or("it runs on")
        });
        *self.process.lock().unwrap() = None;
        status
    }

    fn signal(&self, signal: Signal) {
        let process = self.process.lock().unwrap();
        let process = process.as_ref().unwrap_or_else(|| panic!("{} does not run", self.name));
        kill_process(Pid::from_child(process), signal).unwrap();
    }

    /// Kills the process if it runs.
    pub fn end(&mut self) {
        if let Some(mut process) = self.process.lock().unwrap().take() {
            if let Some(run) = self.runs.last_mut() {
                run.killed_at = Some(boot_time());
            }
            // The kill fails only if the process has already exited.
            drop(process.kill());
            drop(process.wait());
        }
    }

    /// The runs in order.
    pub fn runs(&self) -> &[Run] {
        &self.runs
    }

    /// The log files of the runs.
    pub fn logs(&self) -> impl Iterator<Item = PathBuf> {
        self.runs.iter().map(|run| run.log.clone())
    }

    /// The log of the last run.
    pub fn log(&self) -> String {
        let run = self.runs.last().expect("it was started");
        String::from_utf8_lossy(&std::fs::read(&run.log).unwrap()).into_owned()
    }

    /// The stdout of the last run.
    pub fn stdout(&self) -> String {
        std::fs::read_to_string(&self.runs.last().expect("it was started").stdout).unwrap()
    }
}

/// The command `tumen` without environment variables for other nodes, and [isolated](isolate).
pub fn bare() -> Command {
    without_settings(Command::new(tumen()))
}

/// Path of the command `tumen`. `TUMEN_TEST_PROGRAM` selects another build of it.
fn tumen() -> PathBuf {
    std::env::var_os("TUMEN_TEST_PROGRAM").map_or_else(|| built("tumen"), PathBuf::from)
}

fn without_settings(mut command: Command) -> Command {
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        let known = ["NODE_ID", "HTTP_ADDR", "KNOWN_NODES", "RUST_LOG"];
        if text.starts_with("TUMEN_") || known.contains(&text.as_ref()) {
            command.env_remove(&name);
        }
    }
    isolate(&mut command);
    command
}

/// Keeps the nodes that a command starts out of the user's home directory. Without a data directory they run in memory,
/// unless the test removes [`MEMORY_ONLY`]. They need no token, unless it sets `TUMEN_HTTP_OPEN` to `false`.
pub fn isolate(command: &mut Command) -> &mut Command {
    command.env("XDG_STATE_HOME", state_home()).env(MEMORY_ONLY, "true").env("TUMEN_HTTP_OPEN", "true")
}

/// Makes this state directory one of the same user as all others, whose nodes find the same generated cookie.
pub fn share_generated_cookie(state_home: &Path) {
    let dir = state_home.join("tumen");
    DirBuilder::new().recursive(true).mode(0o700).create(&dir).unwrap();
    if !dir.join("cookie").exists() {
        let mut file =
            File::options().write(true).create_new(true).mode(0o600).open(dir.join("cookie")).unwrap();
        writeln!(file, "generated-for-all-nodes-of-the-tests").unwrap();
    }
}

/// Prints the end of a log.
pub fn print_tail(log: &Path) {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().filter(|line| !line.contains("tumen::belief")).collect();
    eprintln!("---- {} ----", log.display());
    for line in &lines[lines.len().saturating_sub(TAIL_LINES)..] {
        eprintln!("{line}");
    }
}
