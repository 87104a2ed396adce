//! Handles to the child processes. Each order is one line, and so is its result.

use std::ffi::OsString;
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::process::Command;
use std::time::Duration;

use serde::Deserialize;
use serde::de::DeserializeOwned;
use tumen::config::SETTINGS;
use tumen_demo::child_process::ChildProcess;

use super::protocol::{BenchCommand, Contestant, Role};

/// Time for the result of an order of `bench names` or `bench children`. Each wait within an order has a shorter limit.
const NAMES_WITHIN: Duration = Duration::from_secs(300);

/// Reason why the benchmark failed. The child processes have exited.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProcessError {
    /// A child process cannot be started, or its pipes are broken.
    #[error("cannot run the {part} of {contestant}: {why}")]
    Child { contestant: Contestant, part: Role, why: io::Error },
    /// A child process returned an error.
    #[error("the {part} of {contestant} failed: {why}")]
    Failed { contestant: Contestant, part: Role, why: String },
}

/// Two processes, one of which calls the other.
pub(super) struct ProcessPair {
    pub(super) caller: BenchProcess,
    pub(super) echo: BenchProcess,
}

impl ProcessPair {
    /// Starts both processes and waits until calls succeed.
    pub(super) fn start(contestant: Contestant, threads: usize) -> Result<Self, ProcessError> {
        Self::start_with(contestant, threads, &[])
    }

    /// Does the same with environment variables for both.
    pub(super) fn start_with(
        contestant: Contestant,
        threads: usize,
        variables: &[(&str, OsString)],
    ) -> Result<Self, ProcessError> {
        // tumen's caller founds the cluster and leads it, so that the cluster continues when the other node is frozen.
        let (first, second) = match contestant {
            Contestant::Tumen
            | Contestant::Entities
            | Contestant::Tables
            | Contestant::Methods
            | Contestant::Streams
            | Contestant::Waits => (Role::Caller, Role::Echo),
            Contestant::Raw
            | Contestant::RactorCluster
            | Contestant::Kv
            | Contestant::Names
            | Contestant::Config
            | Contestant::Deploy
            | Contestant::Skew
            | Contestant::Topics
            | Contestant::Presence
            | Contestant::Projections
            | Contestant::Pg
            | Contestant::Handover => (Role::Echo, Role::Caller),
        };

        let mut first = BenchProcess::start_with(contestant, first, threads, None, variables)?;
        let address: String = first.read_result()?;
        let mut second = BenchProcess::start_with(contestant, second, threads, Some(&address), variables)?;
        let _: String = second.read_result()?;

        let (mut caller, echo) = if first.role == Role::Caller { (first, second) } else { (second, first) };
        caller.execute::<()>(&BenchCommand::Connect)?;
        Ok(Self { caller, echo })
    }
}

/// One child process.
pub(super) struct BenchProcess {
    contestant: Contestant,
    role: Role,
    child: ChildProcess,
    output: BufReader<UnixStream>,
}

impl BenchProcess {
    /// Starts the process and passes it the address of its counterpart, if given.
    pub(super) fn start(
        contestant: Contestant,
        role: Role,
        threads: usize,
        to: Option<&str>,
    ) -> Result<Self, ProcessError> {
        Self::start_with(contestant, role, threads, to, &[])
    }

    /// Does the same with environment variables.
    pub(super) fn start_with(
        contestant: Contestant,
        role: Role,
        threads: usize,
        to: Option<&str>,
        variables: &[(&str, OsString)],
    ) -> Result<Self, ProcessError> {
        let start = || {
            let mut command = Command::new(std::env::current_exe()?);
            // Environment variables for the user's own nodes must not affect the benchmark.
            for setting in SETTINGS {
                command.env_remove(setting.variable());
                setting.also.map(|also| command.env_remove(also));
            }
            command.env_remove("TUMEN_CONFIG").envs(variables.to_vec());

            // Unlike a pipe, a socket can be read with a time limit.
            let (output, child_output) = UnixStream::pair()?;
            output.set_read_timeout(matches!(contestant, Contestant::Names).then_some(NAMES_WITHIN))?;

            let contestant = contestant.to_string();
            let part = role.to_string();
            command.args(["bench-child", &contestant, &part, "--threads", &threads.to_string()]);
            if let Some(to) = to {
                command.args(["--to", to]);
            }

            let child = ChildProcess::spawn(command.stdout(OwnedFd::from(child_output)))?;
            Ok((child, BufReader::new(output)))
        };

        let (child, output) =
            start().map_err(|err| ProcessError::Child { contestant, part: role, why: err })?;
        Ok(Self { contestant, role, child, output })
    }

    /// Sends an order and waits for its result.
    pub(super) fn execute<T: DeserializeOwned>(&mut self, command: &BenchCommand) -> Result<T, ProcessError> {
        self.send(command)?;
        self.read_result()
    }

    /// Sends an order. The caller must read the result before it sends the next order.
    pub(super) fn send(&mut self, command: &BenchCommand) -> Result<(), ProcessError> {
        let mut line = serde_json::to_string(command).unwrap_or_default();
        line.push('\n');
        let input = self.child.input().ok_or_else(|| io::ErrorKind::BrokenPipe.into());
        let written = input.and_then(|input| input.write_all(line.as_bytes()).and_then(|()| input.flush()));
        written.map_err(|err| self.io_error(err))
    }

    /// The process id.
    pub(super) fn id(&self) -> u32 {
        self.child.id()
    }

    /// Ends the process.
    pub(super) fn kill(&mut self) {
        self.child.end();
    }

    /// Freezes the process for good.
    pub(super) fn freeze(&self) -> Result<(), ProcessError> {
        self.child.freeze(true).map_err(|err| self.io_error(err))
    }

    /// Waits for the next result. The first one is the process's address.
    pub(super) fn read_result<T: DeserializeOwned>(&mut self) -> Result<T, ProcessError> {
        let mut line = String::new();
        match self.output.read_line(&mut line) {
            Ok(0) => {
                self.child.end();
                let status =
                    self.child.exit_status().map(|status| format!(" with {status}")).unwrap_or_default();
                Err(self.failure(format!("the process ended{status}")))
            }
            Ok(_) => match serde_json::from_str::<CommandResult<T>>(&line) {
                Ok(CommandResult::Ok(it)) => Ok(it),
                Ok(CommandResult::Err(err)) => Err(self.failure(err)),
                Err(err) => Err(self.failure(format!("unexpected output {line:?}: {err}"))),
            },
            Err(err) if err.kind() == io::ErrorKind::WouldBlock => {
                Err(self.failure(format!("no result within {NAMES_WITHIN:?}")))
            }
            Err(err) => Err(self.io_error(err)),
        }
    }

    const fn io_error(&self, err: io::Error) -> ProcessError {
        ProcessError::Child { contestant: self.contestant, part: self.role, why: err }
    }

    const fn failure(&self, err: String) -> ProcessError {
        ProcessError::Failed { contestant: self.contestant, part: self.role, why: err }
    }
}

/// The result of an order, in the JSON format of `Result`.
#[derive(Deserialize)]
enum CommandResult<T> {
    Ok(T),
    Err(String),
}
