//! Signals of the operating system to a node's process.
//!
//! ```text
//!  SIGINT (Ctrl-C), SIGTERM   stop in good order; a second signal ends the process immediately
//!  SIGHUP                     read the files with secrets again and keep running, even if the terminal was closed
//! ```

use std::io;
use std::pin::pin;

use tokio::signal::unix::{Signal, SignalKind, signal};
use tumen_core::NodeName;

use crate::audit;
use crate::error::{Error, Result};
use crate::node::handle::Node;
use crate::node::security::secrets::SecretsReloaded;

/// Receivers for the signals that a node handles. Once you have created this value, these signals no longer terminate
/// the process by default.
pub struct Signals {
    interrupt: Signal,
    terminate: Signal,
    hangup: Signal,
}

enum SignalAction {
    Stop,
    Reload,
}

impl Signals {
    /// # Errors
    /// The operating system returned an error.
    ///
    /// # Panics
    /// The method was called outside a tokio runtime.
    pub fn new() -> Result<Self> {
        let catch = |kind| signal(kind).map_err(signal_error);
        Ok(Self {
            interrupt: catch(SignalKind::interrupt())?,
            terminate: catch(SignalKind::terminate())?,
            hangup: catch(SignalKind::hangup())?,
        })
    }

    async fn next(&mut self) -> SignalAction {
        tokio::select! {
            _ = self.interrupt.recv() => SignalAction::Stop,
            _ = self.terminate.recv() => SignalAction::Stop,
            _ = self.hangup.recv() => SignalAction::Reload,
        }
    }

    /// Waits for a signal to stop.
    pub async fn stop(&mut self) {
        while let SignalAction::Reload = self.next().await {}
    }
}

fn signal_error(err: io::Error) -> Error {
    Error::System { what: "cannot receive signals", why: err }
}

/// # This node
impl Node {
    /// Waits for Ctrl-C or SIGTERM, and then stops the node gracefully. A second signal during the stop terminates the
    /// process immediately. SIGHUP makes the node reload its secret files
    /// ([`Admin::reload_secrets`](crate::Admin::reload_secrets)), and never terminates the process.
    ///
    /// ```no_run
    /// # use tumen::prelude::*;
    /// # async fn f(builder: tumen::Builder) -> Result<()> {
    /// let node = builder.start().await?;
    /// node.run_until_signal().await?; // the last step of `main`
    /// # Ok(()) }
    /// ```
    ///
    /// # Jobs that don't stop in time
    /// If tumen had to abort a [job](crate::tasks::Job) during the stop, threads of that job may still be running, and tokio would
    /// wait for them. So the process exits with the code 1 if it is still running 1 s after the node has stopped. No other
    /// node starts the job before that.
    ///
    /// # Who owns the signals
    /// A node handles no signals unless you call this method. From then on, SIGINT, SIGTERM and SIGHUP no longer
    /// terminate the process by default, **even after the method has returned or was cancelled**, because tokio never
    /// removes a signal handler. So make this call the last step of `main`.
    ///
    /// If your program has its own shutdown logic, wait for your signals and for [`Node::ended`], and then call
    /// [`Node::stop`]. The example `embedded` shows how.
    ///
    /// # Errors
    /// The operating system doesn't permit waiting for signals, the node exited on its own, or the node
    /// failed to stop. See [`Node::ended`].
    pub async fn run_until_signal(&self) -> Result<()> {
        self.run(Signals::new()?).await
    }

    /// Does the same with signals whose receivers were created before the node was started. Only for the package
    /// `tumen-cli`; it may change in every version.
    #[doc(hidden)]
    pub async fn run(&self, mut signals: Signals) -> Result<()> {
        loop {
            tokio::select! {
                action = signals.next() => match action {
                    SignalAction::Stop => break,
                    SignalAction::Reload => log_reload(self.name(), self.admin().reload_secrets().await),
                },
                result = self.ended() => {
                    self.stop().await;
                    return result;
                }
            }
        }
        tracing::info!(node = %self.id(), "node stopping");
        let mut stopping = pin!(self.stop());
        tokio::select! {
            () = &mut stopping => self.stop_outcome(),
            () = signals.stop() => {
                tracing::warn!("process terminated by a second signal before the node had stopped");
                std::process::exit(130)
            }
        }
    }
}

fn log_reload(node: &NodeName, done: Result<SecretsReloaded>) {
    if let Err(err) = &done {
        tracing::error!(why = %err, "secrets not reloaded after SIGHUP");
    }
    let result = match done {
        Ok(SecretsReloaded { changed, .. }) => if changed { "changed" } else { "unchanged" }.to_owned(),
        Err(err) => err.to_string(),
    };
    audit::write_line("SIGHUP", node.as_str(), "reload secrets", &result);
}
