//! Commands that delete ask first at a terminal, and only there.

use std::io::Write;
use std::path::Path;
use std::process::{Command, Stdio};

use tumen_harness::node::bare;
use tumen_harness::{Cluster, Options};

const QUESTION: &str = "Type yes to continue";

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

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: `script` of util-linux provides the terminal")]
fn each_deleting_command_asks_at_a_terminal() {
    let cluster = Cluster::start(1, Options::default().long_lease().flags(&["--partitions", "2"]));
    cluster.wait_until_replicated(1);
    let dir = tempfile::tempdir().unwrap();
    let run = |command: &str, answer| at_terminal(&cluster, dir.path(), command, answer);
    for command in ["backup saved", "state export --file state.json", "names meta put key kept"] {
        run(command, "");
    }

    for command in [
        "children stop one",
        "cluster former-copies --delete 4",
        "cluster former-copies --restore 4",
        "cluster found",
        "config delete key",
        "entity delete cart 7",
        "messages drop --all",
        "names meta delete key",
        "purge",
        "restore saved --overwrite",
        "restore saved --replace",
        "singletons stop one",
        "state import state.json --overwrite",
    ] {
        let output = run(command, "no\n");
        assert!(output.contains(QUESTION), "{command}: {output}");
        assert!(output.contains("nothing was done"), "{command}: {output}");
    }
    assert_eq!(run("names meta get key", "").trim(), "kept");

    for (rest, answer) in [("", "yes\n"), ("--yes", ""), ("</dev/null", ""), ("2>/dev/null", "")] {
        run("names meta put key kept", "");
        let output = run(&format!("names meta delete key {rest}"), answer);
        assert!(output.contains("was deleted"), "{rest}: {output}");
    }
}
