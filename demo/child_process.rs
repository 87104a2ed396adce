//! Child processes that end with this process.
//!
//! ```text
//!  parent ── holds the writing end of a pipe ──▶ child's stdin ──▶ the child ends when stdin ends
//!    ├─ `Child` is dropped: the parent kills the child by its id
//!    └─ the parent ends in any other way, even by kill -9: the system closes the pipe
//! ```

use std::io::{self, Read};
use std::process::{ChildStdin, Command, ExitStatus, Stdio};
use std::sync::OnceLock;
use std::time::Instant;

use rustix::process::{Pid, Signal, kill_process};

use tumen_actors::transport::Transport;

/// Bytes on a node's standard input that disconnect it from the other nodes, and connect it again.
pub(crate) const CUT_OFF: u8 = 1;
pub(crate) const RECONNECT: u8 = 2;
/// The transport that the parent can disconnect through standard input.
pub static TRANSPORT: OnceLock<Transport> = OnceLock::new();

/// A process that terminates when this value is dropped or when this process exits.
#[derive(Debug)]
pub struct ChildProcess {
    process: std::process::Child,
}

impl ChildProcess {
    /// Starts a program that calls [`end_with_stdin`].
    ///
    /// # Errors
    /// The program cannot be started.
    pub fn spawn(command: &mut Command) -> io::Result<Self> {
        command.stdin(Stdio::piped());
        // The child has its own process group, so Ctrl-C on the terminal reaches only the parent. The parent decides what to
        // do.
        std::os::unix::process::CommandExt::process_group(command, 0);
        Ok(Self { process: command.spawn()? })
    }

    /// Returns the exit status if the process has exited.
    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.process.try_wait().ok().flatten()
    }

    /// Returns the child's standard input, for children that read commands. It must stay open: the child exits when it
    /// is closed.
    pub fn input(&mut self) -> Option<&mut ChildStdin> {
        self.process.stdin.as_mut()
    }

    /// Returns the process id.
    pub fn id(&self) -> u32 {
        self.process.id()
    }

    /// Suspends the process, or resumes it.
    ///
    /// # Errors
    /// The process has exited, or the operating system does not support it.
    pub fn freeze(&self, frozen: bool) -> io::Result<()> {
        let signal = if frozen { Signal::STOP } else { Signal::CONT };
        Ok(kill_process(Pid::from_child(&self.process), signal)?)
    }

    /// Kills the process as `kill -9` does and waits until it has exited. Returns the time at which the signal was
    /// sent.
    pub fn kill(mut self) -> Instant {
        let at = Instant::now();
        self.end();
        at
    }

    /// Kills the process and waits until it has exited. Does nothing if it has exited already.
    pub fn end(&mut self) {
        // Both calls fail only if the process has exited and its status was read already.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        self.end();
    }
}

/// Exits this process immediately when its standard input is closed, which means that its parent is gone. Nobody is
/// left to wait for a graceful shutdown. Child processes call this function.
pub fn end_with_stdin() -> io::Result<()> {
    let watch = || {
        let mut byte = [0];
        loop {
            match io::stdin().lock().read(&mut byte) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Ok(0) | Err(_) => std::process::exit(0),
                Ok(_) => {
                    if let ([CUT_OFF | RECONNECT], Some(transport)) = (byte, TRANSPORT.get()) {
                        transport.cut_off(byte == [CUT_OFF]);
                    }
                }
            }
        }
    };
    std::thread::Builder::new().name("stdin".into()).spawn(watch).map(drop)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    #[ignore = "needs cat: .ci/run simulated runs it"]
    fn a_child_ends_with_the_value_that_holds_it() {
        // `cat` exits when its standard input is closed.
        let mut child = ChildProcess::spawn(Command::new("cat").stdout(Stdio::null())).unwrap();
        assert!(child.exit_status().is_none());
        drop(child.process.stdin.take());
        let deadline = Instant::now() + Duration::from_secs(20);
        while child.exit_status().is_none() {
            assert!(Instant::now() < deadline, "cat reads its closed input for ever");
            std::thread::yield_now();
        }
        let child = ChildProcess::spawn(Command::new("cat").stdout(Stdio::null())).unwrap();
        assert!(child.kill().elapsed() < Duration::from_secs(20));
    }
}
