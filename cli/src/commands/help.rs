//! The list of commands in `tumen --help`, grouped by task. clap itself can only list subcommands in one column.

use std::fmt::Write;

use clap::Command;

/// Each heading has its commands, each with a summary that fits on one line. `tumen COMMAND --help` has the details.
pub(super) const GROUPS: &[(&str, &[(&str, &str)])] = &[
    (
        "Run tumen on this machine",
        &[
            ("node", "Run a node with the built-in key-value store"),
            ("demo", "Start a local cluster, kill a node, and watch the cluster recover"),
            ("bench", "Run a benchmark"),
            ("certs", "Create TLS certificates"),
            ("token", "Print the generated HTTP token"),
            ("completions", "Print a shell completion script"),
        ],
    ),
    (
        "Monitor and diagnose",
        &[
            ("status", "Show a summary of the cluster"),
            ("health", "Show whether the cluster is healthy, with reasons"),
            ("doctor", "Find problems and suggest remedies"),
            ("ready", "Check whether a node can accept requests"),
            ("top", "Show the busiest nodes, actors, keys and methods"),
            ("watch", "Print cluster events as they happen"),
            ("log-level", "Show or change a node's log levels"),
        ],
    ),
    (
        "Manage nodes and partitions",
        &[
            ("nodes", "List the nodes"),
            ("partitions", "List the partitions, or verify their replicas"),
            ("partition", "Show, move or recover one partition"),
            ("stats", "Count the primaries and replicas on each node"),
            ("route", "Show which nodes store a key"),
            ("plan", "Preview the moves after adding or removing nodes"),
            ("rebalance", "Spread partitions and children evenly across the nodes"),
            ("ok-to-stop", "Check whether nodes can stop without an outage"),
            ("drain", "Move all work off a node or a zone"),
            ("undrain", "Cancel a drain"),
            ("weight", "Change a node's share of the replicas"),
        ],
    ),
    (
        "Manage actors and their messages",
        &[
            ("tree", "Show each node's supervision tree"),
            ("actors", "List failing or stuck actors, or restart one"),
            ("jobs", "List, run or pause functions that run once in the cluster"),
            ("children", "List, start, stop or move supervised actors"),
            ("singletons", "List, start, stop or move singletons"),
            ("shards", "List, pause or resize sets of shards"),
            ("names", "List registered names, or manage cluster-wide metadata"),
            ("entity", "List, read, call or delete entities"),
            ("messages", "List, retry or drop durable messages and dead letters"),
            ("effects", "List, pause or resume side effects"),
            ("topics", "List the topics and their subscribers"),
            ("publish", "Publish a message to a topic"),
            ("groups", "List groups of actors and their members"),
        ],
    ),
    (
        "Configure the cluster",
        &[
            ("config", "Manage cluster-wide values, or check a configuration file"),
            ("cluster", "Change cluster settings, upgrade the data format, or recover"),
            ("limits", "Resize concurrency limits, or switch load shedding"),
            ("reload", "Reload a node's cookie, tokens and certificates"),
        ],
    ),
    (
        "Back up and recover data",
        &[
            ("backup", "Write a consistent backup to a directory"),
            ("restore", "Restore a backup, or one entity from it"),
            ("state", "Export or import the key-value data"),
            ("data", "Check or salvage the data directory of a stopped node"),
            ("set-aside", "List or remove quarantined data"),
            ("kinds", "Erase the stored data of removed kinds and fields"),
            ("purge", "Remove deleted data from the files of all nodes"),
        ],
    ),
];

/// Replaces the list of subcommands in the help of the top-level command.
pub(super) fn with_groups(command: Command) -> Command {
    let heading = *command.get_styles().get_header();
    let literal = *command.get_styles().get_literal();

    // Writing to a `String` can't fail.
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, commands) in GROUPS {
        let _ = writeln!(template, "\n{heading}{title}:{heading:#}");
        for (name, summary) in *commands {
            let _ = writeln!(template, "  {literal}{name:<13}{literal:#}{summary}");
        }
    }
    let _ = write!(template, "\n{heading}Options:{heading:#}\n{{options}}\n\n");
    template.push_str("Run `tumen help <COMMAND>` for the details of a command.");
    command.help_template(template)
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::commands::Cli;

    #[test]
    fn each_command_is_in_exactly_one_group() {
        let command = Cli::command();
        let visible = command.get_subcommands().filter(|command| !command.is_hide_set());
        let mut expected: Vec<&str> = visible.map(Command::get_name).collect();
        expected.sort_unstable();

        let mut listed: Vec<&str> =
            GROUPS.iter().flat_map(|(_, commands)| *commands).map(|(name, _)| *name).collect();
        listed.sort_unstable();
        assert_eq!(listed, expected);
    }

    #[test]
    fn each_command_takes_one_line_of_a_narrow_terminal() {
        let help = with_groups(Cli::command()).term_width(80).render_help().to_string();
        for (name, summary) in GROUPS.iter().flat_map(|(_, commands)| *commands) {
            assert!(help.contains(&format!("  {name:<13}{summary}\n")), "{help}");
        }
    }
}
