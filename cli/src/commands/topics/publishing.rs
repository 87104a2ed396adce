//! `tumen topics`, `tumen publish` and `tumen groups`: the application's topics and groups.

use clap::Args;
use serde_json::Value as Json;
use tumen::__cli::shapes::{Group, GroupMember, GroupMembers, Groups, Said, Topic, Topics};

use crate::commands::client::{CliError, Client, CommonArgs, encoded};
use crate::commands::output::{show, table};

/// Options of `tumen publish`.
#[derive(Debug, Args)]
pub(crate) struct PublishArgs {
    /// Topic, 1 to 255 bytes.
    topic: String,
    /// Message as JSON, such as true, 17 or '{"item":"tea","cents":250}'.
    #[arg(allow_hyphen_values = true)]
    value: String,
    /// Send the message as text instead of parsing it as JSON.
    #[arg(long)]
    text: bool,
    /// Retain the message for later subscribers.
    #[arg(long)]
    retain: bool,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

/// Options of `tumen groups`.
#[derive(Debug, Args)]
pub(crate) struct GroupsArgs {
    /// Show the members of this group instead of the list of groups.
    group: Option<String>,
    #[command(flatten)]
    pub(crate) common: CommonArgs,
}

pub(crate) fn topics(client: &Client, json: bool) -> Result<(), CliError> {
    show(&client.get("/topics")?, json, |all: &Topics| {
        if all.topics.is_empty() {
            return "no topic has subscribers or retained values".to_owned();
        }
        let row = |topic: &Topic| {
            let nodes: Vec<_> = topic.nodes.iter().map(|(node, count)| format!("{node} ({count})")).collect();
            [topic.name.clone(), topic.local.to_string(), nodes.join(" "), topic.retained_by.join(" ")]
        };
        table(["TOPIC", "HERE", "ELSEWHERE", "RETAINED BY"], all.topics.iter().map(row))
    })
}

pub(crate) fn publish(client: &Client, args: &PublishArgs) -> Result<(), CliError> {
    let value = if args.text { Json::from(args.value.as_str()).to_string() } else { args.value.clone() };
    let query = if args.retain { "?retain=true" } else { "" };
    let path = format!("/topics/{}{query}", encoded(&args.topic));
    show(&client.post_text(&path, &value)?, args.common.json, publish_text)
}

fn publish_text(report: &Said) -> String {
    let lost = if report.lost == 0 {
        String::new()
    } else {
        format!("; not sent to {} others, because the queues for their nodes are full", report.lost)
    };
    format!(
        "subscribers reached: {} on this node, {} on other nodes ({}){lost}",
        report.local, report.remote, report.nodes
    )
}

pub(crate) fn groups(client: &Client, args: &GroupsArgs) -> Result<(), CliError> {
    let json = args.common.json;
    if let Some(group) = &args.group {
        return show(&client.get(&format!("/groups/{}", encoded(group)))?, json, |all: &GroupMembers| {
            let row = |one: &GroupMember| [one.node.clone(), one.boot.clone(), one.actor.to_string()];
            table(["NODE", "BOOT", "ACTOR"], all.members.iter().map(row))
        });
    }
    show(&client.get("/groups")?, json, |all: &Groups| {
        if all.groups.is_empty() {
            return "no group has members".to_owned();
        }
        let row = |one: &Group| [one.name.clone(), one.members.to_string(), one.local.to_string()];
        table(["GROUP", "MEMBERS", "HERE"], all.groups.iter().map(row))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_said_is_told_in_words() {
        let one = Said { local: 1, remote: 4, nodes: 2, lost: 0 };
        assert_eq!(publish_text(&one), "subscribers reached: 1 on this node, 4 on other nodes (2)");
        let lost = Said { lost: 3, ..one };
        assert_eq!(
            publish_text(&lost),
            "subscribers reached: 1 on this node, 4 on other nodes (2); not sent to 3 others, because the queues for their nodes are full"
        );
    }
}
