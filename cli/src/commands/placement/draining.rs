//! `tumen drain`, `undrain` and `weight`: commands that control the distribution of replicas.

use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::Args;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use tumen::__cli::shapes::{Cluster, DrainProgress, OrderDrain, SetWeight, Undrained, WeightSet};
use tumen::config::Value;

use crate::commands::client::{CliError, Client, CommonArgs, ParsedResponse, encoded};
use crate::commands::output::{print_error, print_line, show};

/// Interval at which the progress is queried.
const POLL_EVERY: Duration = Duration::from_millis(500);
/// Maximum time without a response from the contacted node, for example during its restart.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// Time after which the command prints the children for which it waits.
const EXPLAIN_AFTER: Duration = Duration::from_secs(1);
/// Longest interval at which it prints them again.
const EXPLAIN_EVERY: Duration = Duration::from_secs(30);

/// The nodes of `tumen drain` and `tumen undrain`.
#[derive(Debug, Args)]
pub(crate) struct Target {
    /// Name of the node.
    #[arg(required_unless_present = "zone")]
    node: Option<String>,
    /// Select all running nodes in this zone instead.
    #[arg(long, conflicts_with = "node")]
    zone: Option<String>,
}

/// Options of `tumen drain`.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    #[command(flatten)]
    target: Target,
    /// Remove the node from the cluster after the drain. The node hands over all its replicas and is then no longer a
    /// member. Stop its process afterwards.
    #[arg(long)]
    leave: bool,
    /// Return as soon as the drain is committed.
    #[arg(long, conflicts_with = "wait")]
    no_wait: bool,
    /// Maximum time to wait for the drain to complete. After a timeout the command exits with code 1, and the drain
    /// continues. Default: no limit.
    #[arg(long, value_name = "TIME", value_parser = <Duration as Value>::parse_input)]
    wait: Option<Duration>,
    #[command(flatten)]
    common: CommonArgs,
}

impl DrainArgs {
    pub(crate) const fn common(&self) -> &CommonArgs {
        &self.common
    }
}

impl Target {
    fn nodes(&self, client: &Client) -> Result<Vec<String>, CliError> {
        let Some(zone) = &self.zone else { return Ok(Vec::from_iter(self.node.clone())) };
        let mut nodes = client.get::<Cluster>("/cluster")?.value.nodes;
        nodes.retain(|node| node.zone.as_ref() == Some(zone) && matches!(&*node.state, "up" | "leaving"));
        if nodes.is_empty() {
            return Err(CliError::EmptyZone(zone.clone()));
        }
        Ok(nodes.into_iter().map(|node| node.name).collect())
    }
}

/// Starts the drains and follows their progress.
pub(crate) fn drain(client: &Client, args: &DrainArgs) -> Result<ExitCode, CliError> {
    let begun = Instant::now();
    let nodes = args.target.nodes(client)?;

    // All drains begin first, so that the replicas of one node don't move to the next one.
    let order = OrderDrain { leave: args.leave, wait: false };
    let mut responses = Vec::new();
    for node in &nodes {
        let response = client.post(&drain_path(node), &order);
        responses.push(response.map_err(|err| after_others(responses.len(), err))?);
    }

    for (node, response) in nodes.iter().zip(responses) {
        if !follow(client, args, node, response, begun)? {
            return Ok(ExitCode::FAILURE);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Follows the progress of one node from the response to its order. Returns false if the time has run out.
fn follow(
    client: &Client,
    args: &DrainArgs,
    node: &str,
    mut progress: ParsedResponse<DrainProgress>,
    begun: Instant,
) -> Result<bool, CliError> {
    let DrainArgs { no_wait, wait, common, .. } = args;
    let path = drain_path(node);
    let bar = Bar::new(common.json || *no_wait);
    let mut responded_at = Instant::now();
    let mut explain_at = EXPLAIN_AFTER;
    while !progress.value.done && !no_wait {
        if wait.is_some_and(|wait| begun.elapsed() >= wait) {
            bar.end();
            if common.json {
                print_line(progress.raw.trim_end())?;
            }
            print_error(&remaining_text(&progress.value));
            return Ok(false);
        }

        bar.show(&progress.value);
        if progress.value.children > 0 && begun.elapsed() >= explain_at {
            explain_at = begun.elapsed() + explain_at.min(EXPLAIN_EVERY);
            bar.note(&children_text(&progress.value));
        }

        std::thread::sleep(POLL_EVERY);
        match client.get(&path) {
            Ok(newest) => (progress, responded_at) = (newest, Instant::now()),
            Err(err @ CliError::Rejected(_)) if responded_at.elapsed() >= SILENCE_MAX => return Err(err),
            Err(err) if responded_at.elapsed() >= SILENCE_MAX => {
                print_error(&remaining_text(&progress.value));
                return Err(err);
            }
            Err(_) => {}
        }
    }

    bar.end();
    show(&progress, common.json, progress_text)?;
    Ok(true)
}

/// Cancels the drains of the nodes.
pub(crate) fn undrain(client: &Client, json: bool, target: &Target) -> Result<(), CliError> {
    for (done, node) in target.nodes(client)?.iter().enumerate() {
        let response = client.delete_if::<Undrained>(&drain_path(node), None);
        let response = response.map_err(|err| after_others(done, err))?;
        show(&response, json, |Undrained { version, node, changed, .. }| match changed {
            true => format!("version {version}: {node} is no longer drained and receives its share again"),
            false => format!("{node} is not drained; nothing was changed"),
        })?;
    }
    Ok(())
}

fn drain_path(node: &str) -> String {
    format!("/nodes/{}/drain", encoded(node))
}

/// Returns the error of an order that has followed `done` others.
fn after_others(done: usize, err: CliError) -> CliError {
    if done > 0 { err.after_partial_change() } else { err }
}

/// Changes the weight of a running node.
pub(crate) fn set_weight(client: &Client, json: bool, node: &str, weight: u32) -> Result<(), CliError> {
    let path = format!("/nodes/{}/weight", encoded(node));
    let response = client.put::<WeightSet>(&path, &SetWeight { weight })?;
    show(&response, json, |WeightSet { version, node, weight, changed, .. }| match changed {
        true => format!(
            "version {version}: {node} has weight {weight}; `tumen health` shows when the replicas are balanced"
        ),
        false => format!("{node} already has weight {weight}; nothing was changed"),
    })
}

fn progress_text(progress: &DrainProgress) -> String {
    let DrainProgress { version, node, state, staying, .. } = progress;
    let moved =
        progress.moved.map_or_else(String::new, |moved| format!("; {moved} primaries and replicas moved"));
    let head = format!("version {version}: {node}");
    let text = match state.as_str() {
        "left" if progress.children > 0 => {
            format!("{head} has left the cluster; {}", children_text(progress))
        }
        "drained" if *staying > 0 => format!(
            "{head} is drained{moved}; {staying} replicas stay, because no other node can store them; `tumen undrain {node}` \
             cancels the drain"
        ),
        "drained" => format!("{head} is drained{moved}; `tumen undrain {node}` cancels the drain"),
        "left" => format!("{head} has left the cluster{moved}; stop its process"),
        "leaving" if progress.done => {
            format!(
                "{head} stays in the cluster with {staying} replicas, because no other node can store them"
            )
        }
        "draining" | "leaving" => {
            format!("{head} is handing over its replicas: {}", remaining_text(progress))
        }
        "none" => format!("{head} is no longer drained"),
        other => format!("{head} is {other}"),
    };

    match progress.children_staying {
        0 => text,
        count => format!(
            "{text}\n{count} of its children can run on no other node; start one that has their kinds"
        ),
    }
}

/// Describes the children for which the drain waits.
fn children_text(progress: &DrainProgress) -> String {
    let DrainProgress { node, children, waits_for, .. } = progress;
    format!("waiting for {children} children of {node} to run on other nodes:\n  {}", waits_for.join("\n  "))
}

/// Describes the remaining work and how to continue.
fn remaining_text(progress: &DrainProgress) -> String {
    let DrainProgress { node, primaries, replicas, leave, .. } = progress;
    let leave = if *leave { " --leave" } else { "" };
    let children =
        if progress.children > 0 { format!("\n{}", children_text(progress)) } else { String::new() };
    format!(
        "{node} still has {primaries} primaries and {replicas} other replicas, and the drain continues; `tumen drain {node}{leave}` \
         follows it, `tumen undrain {node}` cancels it{children}"
    )
}

/// A progress bar, visible only on a terminal.
struct Bar(Option<ProgressBar>);

impl Bar {
    fn new(quiet: bool) -> Self {
        let template = "{bar:32} {pos} of {len} moved, {per_sec}, {eta} left{msg}";
        Self((!quiet && io::stderr().is_terminal()).then(|| {
            let bar = ProgressBar::with_draw_target(Some(0), ProgressDrawTarget::stderr());
            bar.set_style(ProgressStyle::with_template(template).expect("the template is well-formed"));
            bar
        }))
    }

    fn show(&self, progress: &DrainProgress) {
        let Some(bar) = &self.0 else { return };
        let moved = progress.moved.unwrap_or(0);
        let left = progress.primaries + progress.replicas;
        bar.set_length(u64::from(moved + left));
        bar.set_position(u64::from(moved));
        let mib = |bytes: u64| bytes.div_ceil(1 << 20);
        bar.set_message(match progress.bytes_total {
            0 => String::new(),
            total => format!(" ({} of {} MiB transferred)", mib(progress.bytes_done), mib(total)),
        });
    }

    fn note(&self, text: &str) {
        match &self.0 {
            Some(bar) => bar.println(text),
            // A closed pipe must not end the command.
            None => drop(writeln!(io::stderr(), "{text}")),
        }
    }

    fn end(&self) {
        if let Some(bar) = &self.0 {
            bar.finish_and_clear();
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::Value as Json;

    use super::*;

    fn progress(json: &Json) -> DrainProgress {
        let mut all = serde_json::json!({
            "version": 7, "node": "node-3", "state": "drained", "done": true, "leave": false, "primaries": 0, "replicas": 0,
            "staying": 0, "moved": 21, "bytes_done": 0, "bytes_total": 0,
        });
        all.as_object_mut().unwrap().extend(json.as_object().unwrap().clone());
        serde_json::from_value(all).unwrap()
    }

    #[test]
    fn each_end_of_a_drain_says_what_to_do_next() {
        let text_of = |json: Json| progress_text(&progress(&json));
        assert_eq!(
            text_of(serde_json::json!({})),
            "version 7: node-3 is drained; 21 primaries and replicas moved; `tumen undrain node-3` cancels the drain"
        );
        assert!(text_of(serde_json::json!({"staying": 16})).contains("16 replicas stay"));
        assert!(text_of(serde_json::json!({"state": "left", "leave": true})).ends_with("stop its process"));
        let going = serde_json::json!({"state": "leaving", "leave": true, "done": false, "replicas": 4});
        assert!(text_of(going).contains("`tumen drain node-3 --leave` follows it"));
    }
}
