//! A command that destroys data says what it will destroy. It asks at a terminal, and needs `--yes` in a script.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use tumen_harness::node::bare;
use tumen_harness::{Cluster, Options};

/// The commands that destroy data, each with a part of what it says.
const DESTRUCTIVE: &[(&str, &str)] = &[
    ("children delete-states --kind echo --older-than 1d", "deletes the saved state"),
    ("children remove one", "deletes the saved state"),
    ("children stop one", "deletes their saved state"),
    ("cluster former-copies --delete 4", "in place 4 for good"),
    ("cluster former-copies --restore 4", "become a former copy"),
    ("cluster found", "without the data"),
    ("cluster rejoin", "drops its data"),
    ("config delete key", "deletes \"key\""),
    ("entity delete cart 7", "deletes the entity \"cart/7\""),
    ("kinds delete cart", "all stored data of cart"),
    ("kinds rewrite cart", "erases the fields of cart"),
    ("messages drop --all", "all dead letters"),
    ("names meta delete key", "deletes the metadata"),
    ("purge", "erases deleted and replaced data"),
    ("restore saved --overwrite", "first backed up"),
    ("restore saved --replace", "first backed up"),
    ("singletons delete-states --kind echo --older-than 1d", "deletes the saved state"),
    ("singletons remove one", "deletes the saved state"),
    ("singletons stop one", "deletes their saved state"),
    ("state import state.json --overwrite", "first backed up"),
];

/// The other commands with `--yes`. They first look up what they would destroy, and this test's cluster has no such thing.
const LOOK_UP_FIRST: &[&str] = &[
    "cluster recover",
    "jobs remove",
    "partition accept-loss",
    "set-aside remove",
    "shards purge",
    "shards remove",
];

/// A command with one of these words in its name destroys data.
const DESTRUCTIVE_WORDS: [&str; 6] = ["delete", "drop", "purge", "remove", "loss", "stop"];
/// These have such a word, and change nothing.
const HARMLESS: [&str; 1] = ["ok-to-stop"];

/// Runs a command at a terminal, types the answer, and returns all output.
fn at_terminal(cluster: &Cluster, dir: &Path, command: &str, answer: &str) -> String {
    let line = format!("{:?} {command} --http {}", bare().get_program(), cluster.node(0).http);
    let mut script = Command::new("script");
    script.args(["--quiet", "--command", &line, "/dev/null"]).current_dir(dir).env("SHELL", "/bin/sh");
    let mut running = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut keyboard = running.stdin.take().unwrap();
    keyboard.write_all(answer.as_bytes()).unwrap();
    String::from_utf8(running.wait_with_output().unwrap().stdout).unwrap()
}

/// Adds the command with this path and all its subcommands, each with its help.
fn collect_commands(path: &str, all: &mut Vec<(String, String)>) {
    let output = bare().arg("help").args(path.split_whitespace()).output().unwrap();
    assert!(output.status.success(), "{path}: {output:?}");
    let help = String::from_utf8(output.stdout).unwrap();
    let listed = help.split_once("\nCommands:\n").map_or("", |(_, rest)| rest.split("\n\n").next().unwrap());
    for line in listed.lines().filter(|line| !line.starts_with("   ")) {
        let name = line.split_whitespace().next().unwrap();
        if name != "help" {
            collect_commands(&format!("{path} {name}"), all);
        }
    }
    all.push((path.to_owned(), help));
}

#[test]
fn no_destructive_command_is_missing_from_the_rule() {
    let mut all = Vec::new();
    for line in include_str!("../../docs/reference/commands-and-routes.md").lines() {
        let name = line.strip_prefix("| `tumen ").and_then(|rest| rest.split('`').next());
        // These two hand their arguments to other programs.
        if let Some(name) = name.filter(|name| !["bench", "demo"].contains(name)) {
            collect_commands(name, &mut all);
        }
    }
    assert!(all.iter().any(|(path, _)| path == "names meta delete"), "the subcommands were not found");

    for (path, help) in all {
        let has_flag = help.lines().any(|line| line.trim_start().starts_with("--yes"));
        let is_listed = LOOK_UP_FIRST.contains(&&*path)
            || DESTRUCTIVE.iter().any(|(command, _)| format!("{command} ").starts_with(&format!("{path} ")));
        let has_subcommands = help.contains("\nCommands:\n");
        let sounds_destructive =
            DESTRUCTIVE_WORDS.iter().any(|word| path.contains(word)) && !HARMLESS.contains(&&*path);
        assert_eq!(has_flag, is_listed && !has_subcommands, "{path}");
        assert!(has_flag || !sounds_destructive, "{path} has no --yes");
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: `script` of util-linux provides the terminal")]
fn each_destructive_command_asks_at_a_terminal_and_needs_yes_in_a_script() {
    let cluster = Cluster::start(1, Options::default().long_lease().flags(&["--partitions", "2"]));
    cluster.wait_until_replicated(1);
    let dir = tempfile::tempdir().unwrap();
    let run = |command: &str, answer| at_terminal(&cluster, dir.path(), command, answer);
    for command in ["backup saved", "state export --file state.json", "names meta put key kept"] {
        run(command, "");
    }

    for (command, loss) in DESTRUCTIVE {
        let asked = run(command, "no\n");
        assert!(asked.contains(loss), "{command}: {asked}");
        assert!(asked.contains("nothing was done: the typed text does not match"), "{command}: {asked}");

        let mut script = bare();
        script.args(command.split(' ')).args(["--http", &cluster.node(0).http]).current_dir(dir.path());
        let output = script.output().unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        assert_eq!(output.status.code(), Some(1), "{command}: {errors}");
        assert!(errors.contains(loss), "{command}: {errors}");
        assert!(errors.contains("use --yes"), "{command}: {errors}");
    }
    // A question that nobody sees must not wait for an answer.
    run("names meta delete key 2>/dev/null", "yes\n");
    assert_eq!(run("names meta get key", "").trim(), "kept");

    for (rest, answer) in [("", "yes\n"), ("--yes", ""), ("--yes </dev/null", "")] {
        run("names meta put key kept", "");
        let output = run(&format!("names meta delete key {rest}"), answer);
        assert!(output.contains("This deletes the metadata"), "{rest}: {output}");
        assert!(output.contains("was deleted"), "{rest}: {output}");
    }
}
