//! `tumen watch`: prints the cluster's events as they happen, on request with those of names and children.

use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime};

use tumen::__cli::shapes::Event;
use tumen::config::Value;
use tumen_core::backoff::Backoff;

use crate::commands::client::{CliError, Client, Events, encoded};
use crate::commands::output::{print_error, print_line};

/// Maximum time to try to reconnect to the node.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// Waits between two attempts.
const WAITS: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));

/// Follows the events until `count` have arrived, or without end. A lost connection is reopened. It is an error if the first
/// connection fails, or if the node stays unreachable.
pub(crate) fn run(
    client: &Client,
    json: bool,
    count: Option<u64>,
    names: Option<&str>,
) -> Result<ExitCode, CliError> {
    let path = match names {
        None => "/events".to_owned(),
        Some(prefix) => format!("/events?names=true&prefix={}", encoded(prefix)),
    };
    follow(client, &path, count, |data| Some(if json { data } else { event_line(&data) }))
}

/// Follows one stream of events and prints the text that `shown` returns for each. Events with `None` are neither printed
/// nor counted.
pub(crate) fn follow(
    client: &Client,
    path: &str,
    count: Option<u64>,
    mut format_event: impl FnMut(String) -> Option<String>,
) -> Result<ExitCode, CliError> {
    let mut left = count;
    let mut stream = client.events(path)?;
    loop {
        let cause = loop {
            if left == Some(0) {
                return Ok(ExitCode::SUCCESS);
            }
            match stream.next() {
                Some(Ok(event)) => {
                    let Some(line) = format_event(event.data) else { continue };
                    print_line(line)?;
                    left = left.map(|left| left - 1);
                }
                Some(Err(reason)) => break reason.to_string(),
                None => break format!("{} ended the stream", client.base()),
            }
        };

        print_error(&format!("{cause}; reconnecting"));
        stream = reconnect(client, path)?;
    }
}

/// Opens a stream again, with growing delays.
pub(crate) fn reconnect(client: &Client, path: &str) -> Result<Events, CliError> {
    let begun = Instant::now();
    let mut wait = WAITS.first;
    loop {
        std::thread::sleep(wait);
        match client.events(path) {
            Ok(stream) => return Ok(stream),
            Err(err) if begun.elapsed() >= RECONNECT_TIMEOUT => {
                print_error(&format!("giving up after {}", RECONNECT_TIMEOUT.show()));
                return Err(err);
            }
            Err(_) => wait = WAITS.next(wait),
        }
    }
}

/// Formats one event as a line for people. An unknown event is printed unchanged.
fn event_line(data: &str) -> String {
    let event =
        serde_json::from_str::<Event>(data).map_or_else(|_| data.to_owned(), |event| event_text(&event));
    format!("{} {event}", time_of_day())
}

fn event_text(event: &Event) -> String {
    let node = |name: &Option<String>| name.clone().unwrap_or_else(|| "none".into());
    match event {
        Event::NodeUp { node, boot, rejoined: None } => format!("node up           {node} (boot {boot})"),
        Event::NodeUp { node, boot, rejoined: Some(rejoined) } => {
            let away = Duration::from_millis(rejoined.away_ms).show();
            let led = rejoined.primaries_held;
            let had = rejoined.replicas_held;
            format!(
                "node up           {node} (boot {boot}), back after {away}; it had {led} primaries and {had} other replicas"
            )
        }
        Event::NodeDown { node, boot, reason } => {
            let cause = if reason.is_empty() { String::new() } else { format!(": {reason}") };
            format!("node down         {node} (boot {boot}){cause}")
        }
        Event::NodeRemoved { node, boot } => {
            format!("node removed      {node} (boot {boot}): it is no longer a member")
        }
        Event::Snapshot { version, term, leader } => {
            format!("snapshot          version {version} by {leader} in term {term}")
        }
        Event::PartitionMoved { partition, from, to, epoch, version, reason, .. } => {
            let from = node(from);
            let to = node(to);
            let cause = if reason.is_empty() { String::new() } else { format!(": {reason}") };
            format!(
                "partition moved   {partition} from {from} to {to} (epoch {epoch}, version {version}){cause}"
            )
        }
        Event::PartitionCopies { partition, added, removed, version, .. } => {
            let added = names(added);
            let removed = names(removed);
            format!(
                "partition copies  {partition}: added on {added}, removed from {removed} (version {version})"
            )
        }
        Event::RebalanceStarted { trigger, nodes, moves, version } => {
            let about = if nodes.is_empty() { String::new() } else { format!(" {}", names(nodes)) };
            format!("rebalance started {moves} moves, trigger: {trigger}{about} (version {version})")
        }
        Event::RebalanceCompleted { trigger, moves, version, took_ms } => {
            format!("rebalance done    {moves} moves in {took_ms} ms, trigger: {trigger} (version {version})")
        }
        Event::ConfigUpdated { key, version, deleted } => {
            let what = if *deleted { "was deleted" } else { "has a new value" };
            format!("config updated    {key} {what} (change {version})")
        }
        Event::ConfigMissed { count } => {
            format!("config missed     {count} changes, because they came too fast")
        }
        Event::HandoverStarted { partition, from, to, bytes } => {
            format!("handover started  {partition} from {from} to {to} ({bytes} bytes)")
        }
        Event::HandoverFinished { partition, from, to, bytes, took_ms, failed } => {
            let how = failed.as_ref().map_or_else(String::new, |cause| format!(", failed: {cause}"));
            format!("handover finished {partition} from {from} to {to} ({bytes} bytes in {took_ms} ms){how}")
        }
        Event::PartitionLost { partition, epoch } => {
            format!("partition lost    {partition} (epoch {epoch}): too few replicas are left")
        }
        Event::PartitionFound { partition } => format!("partition found   {partition}: it is no longer lost"),
        Event::Health { node, status, was, reasons, cleared } => {
            let of = node.as_deref().unwrap_or("the cluster");
            let is = status.map_or_else(|| "no longer a member".to_owned(), |status| status.to_string());
            let was = was.map_or_else(String::new, |was| format!(", it was {was}"));
            let cause = |label: &str, codes: &[String]| match codes {
                [] => String::new(),
                codes => format!("; {label}{}", codes.join(", ")),
            };
            format!(
                "health            {of} is {is}{was}{}{}",
                cause("", reasons),
                cause("no longer: ", cleared)
            )
        }
        Event::Leader { leader, term } => format!("leader            {} in term {term}", node(leader)),
        Event::Missed { count } => {
            format!("missed            {count} events, because this client was too slow")
        }
        Event::NameRegistered { name, node, actor, fence, .. } => {
            format!("name registered   {name} by actor {actor} on {node} (fence {fence})")
        }
        Event::NameUpdated { name, fence } => format!("name updated      {name} (fence {fence})"),
        Event::NameUnregistered { name, node: on, fence, reason } => {
            format!("name unregistered {name} on {} (fence {fence}): {reason}", node(on))
        }
        Event::ChildStarted { name, kind, node, fence, .. } => {
            format!("child started     {name} of the kind {kind} on {node} (fence {fence})")
        }
        Event::ChildMoving { name, kind, from, fence } => {
            format!("child moving      {name} of the kind {kind} from {} (fence {fence})", node(from))
        }
        Event::ChildEnded { name, kind, node: on, fence, reason, goes_on } => {
            let on = on.as_ref().map_or_else(String::new, |on| format!(" on {on}"));
            let next = if *goes_on { "; it will be restarted" } else { "" };
            format!("child ended       {name} of the kind {kind}{on} (fence {fence}): {reason}{next}")
        }
        Event::NamesMissed { count } => {
            format!("names missed      {count} events of names, because this client was too slow")
        }
    }
}

fn names(nodes: &[String]) -> String {
    if nodes.is_empty() { "no node".to_owned() } else { nodes.join(", ") }
}

/// The current time in UTC as hours, minutes and seconds.
pub(crate) fn time_of_day() -> String {
    let time = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    time["YYYY-MM-DDT".len()..].to_owned()
}
