//! `tumen ready`: requests a node's `GET /ready`, for health checks and deploy scripts.

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use tumen::__cli::shapes::Ready;
use tumen::config::Value;

use crate::commands::client::{CliError, Client, CommonArgs};
use crate::commands::output::{ignore_broken_pipe, print_error, show};

const CHECK_EVERY: Duration = Duration::from_millis(250);
/// Interval between two messages about the wait.
const PRINT_EVERY: Duration = Duration::from_secs(5);

/// Options of `tumen ready`.
#[derive(Debug, Args)]
pub(crate) struct ReadyArgs {
    /// Also require that the node's replicas are complete. A rolling deploy must wait for this before it stops the next
    /// node.
    #[arg(long, value_parser = ["all"])]
    replicas: Option<String>,
    /// Also require that actors can start on the node's version of the application. The check may move children to the
    /// node.
    #[arg(long, value_parser = ["tried"])]
    actors: Option<String>,
    /// Accept a node that is paused only because the arbiter is unreachable.
    #[arg(long, value_parser = ["may-fail"])]
    arbiter: Option<String>,
    /// Keep retrying for this long while the node isn't ready or doesn't respond. The last request may take an
    /// additional --timeout.
    #[arg(long, value_name = "TIME", default_value = "0s", value_parser = <Duration as Value>::parse_input)]
    wait: Duration,
    #[command(flatten)]
    common: CommonArgs,
}

impl ReadyArgs {
    fn path(&self) -> String {
        let parameters = [("replicas", &self.replicas), ("actors", &self.actors), ("arbiter", &self.arbiter)];
        let given = parameters.iter().filter_map(|(name, value)| Some(format!("{name}={}", value.as_ref()?)));
        format!("/ready?{}", given.collect::<Vec<_>>().join("&"))
    }
}

/// Succeeds once the node is ready. Until then it prints why the node isn't.
pub(crate) fn run(args: &ReadyArgs) -> Result<ExitCode, CliError> {
    let begun = Instant::now();
    let mut printed_at = begun;

    loop {
        // Each attempt reads the token again, because a node generates it during its first start.
        let response = Client::new(&args.common).and_then(|client| client.get::<Ready>(&args.path()));
        let reason = match response {
            Ok(ready) => {
                let shown = show(&ready, args.common.json, |_| "ready".to_owned());
                return ignore_broken_pipe(shown.map(|()| ExitCode::SUCCESS));
            }
            Err(reason) if may_pass(&reason) && begun.elapsed() < args.wait => reason,
            Err(reason) => return Err(reason),
        };

        if printed_at.elapsed() >= PRINT_EVERY {
            print_error(&format!("waiting: {reason}"));
            printed_at = Instant::now();
        }
        std::thread::sleep(CHECK_EVERY);
    }
}

/// A wrong certificate, or another program on the port, stays wrong.
fn may_pass(error: &CliError) -> bool {
    match error {
        CliError::Rejected(reason) => ["not_ready", "stopping", "overloaded"].contains(&reason.code.as_str()),
        other => matches!(other, CliError::Unreachable { .. } | CliError::NoResponse { .. }),
    }
}
