//! Nodes whose user sets nothing about their data, or sets it wrongly. They keep their data, or don't start.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use tumen::tasks::TaskContext;
use tumen::{Node, Result};
use tumen_harness::node::{MEMORY_ONLY, bare};
use tumen_harness::{Cluster, Http, Options, PATIENCE, check, own_process, ports, wait_until};

/// The name of the singleton that a process of this test runs.
const PROGRAM: &str = "TEST_PROGRAM";

/// The README's function.
async fn issue_tickets(cx: TaskContext) -> Result<()> {
    let mut ticket: u64 = cx.saved()?.unwrap_or(0);
    while !cx.is_stopping() {
        ticket += 1;
        cx.save(&ticket).await?;
        #[expect(clippy::print_stdout, reason = "the test reads it")]
        {
            println!("\nticket {ticket}");
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    Ok(())
}

#[tokio::main]
async fn run_program(name: &str) {
    let run = async {
        let node = Node::builder("shop", "node-1").env().singleton_task(name, issue_tickets).start().await?;
        node.run_until_signal().await
    };
    run.await.unwrap();
}

/// A newcomer's machine.
struct Machine {
    home: TempDir,
    addresses: [String; 4],
}

/// A process, which is killed with the test.
struct Run {
    process: Child,
    output: tempfile::NamedTempFile,
}

impl Machine {
    fn new() -> Self {
        own_process::play_role(PROGRAM, run_program);
        Self { home: TempDir::new().unwrap(), addresses: std::array::from_fn(|_| ports::take()) }
    }

    /// Starts a program with these variables, and with none of the harness's.
    fn run(&self, program: &str, variables: &[(&str, &str)]) -> Run {
        let mut command = own_process::command();
        command.env_remove(MEMORY_ONLY).env(PROGRAM, program).envs(variables.iter().copied());
        self.spawn(command)
    }

    fn spawn(&self, mut command: Command) -> Run {
        command.env_remove("XDG_STATE_HOME").env("HOME", self.home.path());
        let output = tempfile::NamedTempFile::new().unwrap();
        let file = || File::options().append(true).open(output.path()).unwrap();
        let process = command.stdin(Stdio::null()).stdout(file()).stderr(file()).spawn().unwrap();
        Run { process, output }
    }

    /// Starts the README's three nodes, and waits until each knows the others.
    fn run_trial(&self) -> Vec<Run> {
        let mut runs = Vec::new();
        for (name, address) in ["node-1", "node-2", "node-3"].into_iter().zip(&self.addresses) {
            let seed = if name == "node-1" { "" } else { &self.addresses[0] };
            runs.push(
                self.run("tickets", &[("TUMEN_NAME", name), ("TUMEN_LISTEN", address), ("TUMEN_JOIN", seed)]),
            );
        }

        wait_until("each node has recorded two members", PATIENCE, || {
            let files =
                fs::read_dir(self.home.path().join(".local/state/tumen")).into_iter().flatten().flatten();
            let texts = files.filter_map(|file| fs::read_to_string(file.path()).ok());
            let complete = texts.filter(|text| text.matches("\nmember ").count() == 2).count();
            check(complete == 3, || format!("{complete} have"))
        });
        runs
    }
}

impl Run {
    fn output(&self) -> String {
        fs::read_to_string(self.output.path()).unwrap()
    }

    fn stop(&mut self) {
        kill_process(Pid::from_child(&self.process), Signal::INT).unwrap();
        assert!(self.wait_for_end(), "{}", self.output());
    }

    /// Returns whether the process has succeeded.
    fn wait_for_end(&mut self) -> bool {
        wait_until("the process ends", PATIENCE, || self.process.try_wait().unwrap().ok_or("it runs"))
            .success()
    }

    fn failure(mut self) -> String {
        assert!(!self.wait_for_end(), "{}", self.output());
        self.output()
    }
}

impl Drop for Run {
    fn drop(&mut self) {
        // The process may have exited already.
        drop(self.process.kill());
        drop(self.process.wait());
    }
}

/// Waits for a ticket, and returns all that the nodes have printed in ascending order.
fn tickets(runs: &[Run]) -> Vec<u64> {
    wait_until("a ticket is printed", PATIENCE, || {
        let output: String = runs.iter().map(Run::output).collect();
        let numbers = output.lines().filter_map(|line| line.strip_prefix("ticket ")?.parse().ok());
        let mut numbers: Vec<u64> = numbers.collect();
        numbers.sort_unstable();
        check(!numbers.is_empty(), || output).map(|()| numbers)
    })
}

/// Runs the command that an error gives for a fresh start.
fn start_afresh(error: &str) {
    let command = error.lines().find(|line| line.trim_start().starts_with("rm -r ")).expect(error);
    assert!(Command::new("sh").args(["-c", command]).status().unwrap().success());
}

#[test]
fn the_trial_of_the_readme_keeps_its_count_when_all_nodes_restart() {
    let machine = Machine::new();
    let mut last = 0;
    for is_graceful in [true, false, true] {
        let mut runs = machine.run_trial();
        let first = tickets(&runs)[0];
        assert!(first > last, "ticket {first} follows ticket {last}");

        for run in &mut runs {
            if is_graceful {
                run.stop();
            } else {
                run.process.kill().unwrap();
                run.wait_for_end();
            }
        }
        last = tickets(&runs).pop().unwrap();
    }
    assert!(machine.home.path().join(".local/state/tumen/data/shop/node-3/tumen.redb").exists());
}

#[test]
fn a_program_that_does_not_fit_the_directory_is_told_how_to_start_afresh() {
    let machine = Machine::new();
    let [same, .., other] = machine.addresses.each_ref().map(|address| ("TUMEN_LISTEN", &**address));
    tickets(&machine.run_trial());

    let alone = machine.run("tickets", &[other]).failure();
    assert!(alone.contains("belongs to a cluster with node-2"), "{alone}");
    let stranger = machine.run("importer", &[same]).failure();
    assert!(stranger.contains("none of this program's actors"), "{stranger}");

    start_afresh(&stranger);
    assert_eq!(tickets(&[machine.run("importer", &[same])])[0], 1);

    // A node that was alone may change its address, but not its partitions.
    assert!(tickets(&[machine.run("importer", &[other])])[0] > 1);
    let resized = machine.run("importer", &[other, ("TUMEN_PARTITIONS", "4")]).failure();
    assert!(resized.contains("partitions is fixed"), "{resized}");
    start_afresh(&resized);
    assert_eq!(tickets(&[machine.run("importer", &[other, ("TUMEN_PARTITIONS", "4")])])[0], 1);
}

#[test]
fn a_node_does_not_start_empty_from_another_folder_or_without_its_variable() {
    let machine = Machine::new();
    let listen = &machine.addresses[0];
    let [first, second] = ["first", "second"].map(|name| machine.home.path().join(name));
    let run = |folder: &Path, data_dir: &str| {
        fs::create_dir_all(folder).unwrap();
        let mut command = own_process::command();
        command.env(PROGRAM, "tickets").env("TUMEN_LISTEN", listen).env("TUMEN_DATA_DIR", data_dir);
        command.env_remove(MEMORY_ONLY).current_dir(folder);
        [machine.spawn(command)]
    };
    tickets(&run(&first, "data"));

    for [mistaken] in ["data", ""].into_iter().map(|data_dir| run(&second, data_dir)) {
        let error = mistaken.failure();
        assert!(error.contains("first/data, but would now use"), "{error}");
    }
    assert!(!second.join("data").exists());

    fs::rename(first.join("data"), second.join("data")).unwrap();
    assert!(tickets(&run(&second, "data"))[0] > 1);
    fs::remove_dir_all(second.join("data")).unwrap();
    assert_eq!(tickets(&run(&second, ""))[0], 1);
}

#[test]
fn a_node_does_not_start_empty_when_both_of_its_directories_change() {
    let machine = Machine::new();
    let listen = ("TUMEN_LISTEN", &*machine.addresses[0]);
    let [data, state] = ["data", "state"].map(|name| machine.home.path().join(name).display().to_string());
    let both = [listen, ("TUMEN_DATA_DIR", &data), ("TUMEN_STATE_DIR", &state)];
    tickets(&[machine.run("tickets", &[listen])]);

    for variables in [&both[..], &[listen, ("TUMEN_STATE_DIR", &state)]] {
        let error = machine.run("tickets", variables).failure();
        assert!(error.contains("data/shop/node-1, but would now use"), "{error}");
    }

    fs::rename(machine.home.path().join(".local/state/tumen/data/shop/node-1"), &data).unwrap();
    assert!(tickets(&[machine.run("tickets", &both)])[0] > 1);
    let forgotten = machine.run("tickets", &[listen]).failure();
    assert!(forgotten.contains(&format!("has its data in {data},")), "{forgotten}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux: its home is in /dev/shm")]
fn a_default_directory_that_does_not_last_is_reported_until_a_place_is_chosen() {
    let mut machine = Machine::new();
    machine.home = TempDir::new_in("/dev/shm").unwrap();
    let [listen, http, ..] = &machine.addresses;
    let dir = machine.home.path().join(".local/state/tumen/data/shop/node-1");
    let reports = |choice: (&str, &str)| {
        let runs = [machine.run("tickets", &[("TUMEN_LISTEN", listen), ("TUMEN_HTTP_ADDR", http), choice])];
        tickets(&runs);
        let health = wait_until("the node has checked its health", PATIENCE, || {
            let reply = Http::new().get(http, "/health/cluster")?;
            let is_settled =
                reply.json()["status"] == "healthy" || reply.text().contains("data_dir_temporary");
            check(is_settled, || reply.text()).map(|()| reply.text())
        });
        [
            runs[0].output().contains("in a container's own layer or in memory"),
            health.contains("data_dir_temporary"),
        ]
    };

    assert_eq!(reports(("TUMEN_DATA_DIR", "")), [true; 2]);
    assert_eq!(reports(("TUMEN_DATA_DIR", dir.to_str().unwrap())), [false; 2]);
    assert_eq!(reports((MEMORY_ONLY, "true")), [false; 2]);
}

#[test]
fn the_commands_reach_a_node_that_has_only_the_variables_of_the_image() {
    let machine = Machine::new();
    let [listen, http, ..] = &machine.addresses;
    let dockerfile = include_str!("../../deploy/Dockerfile");
    let variables = dockerfile.lines().find_map(|line| line.strip_prefix("ENV ")).unwrap();
    let variables = variables.replace("/var/lib/tumen", machine.home.path().to_str().unwrap());
    let tumen = |line: &str| {
        let mut command = bare();
        // The image's user has no home in which it could create a directory.
        command.env_clear().env("HOME", "/dev/null").args(line.split(' '));
        command.envs(variables.split(' ').map(|variable| variable.split_once('=').unwrap()));
        command
    };
    assert!(!tumen("token").output().unwrap().status.success(), "no node has run");

    let output = tempfile::NamedTempFile::new().unwrap();
    let mut command = tumen(&format!("node --name node-1 --listen {listen} --http {http}"));
    let process = command.stdout(Stdio::null()).stderr(output.reopen().unwrap()).spawn().unwrap();
    let node = Run { process, output };
    wait_until("the status is shown", PATIENCE, || {
        let status = tumen(&format!("status --http {http}")).output().unwrap();
        check(status.status.success(), || format!("{status:?}\n{}", node.output()))
    });

    let stored = fs::read(machine.home.path().join("state/token")).unwrap();
    assert_eq!(tumen("token").output().unwrap().stdout, stored);
    assert_eq!(Http::new().get(http, "/cluster").unwrap().status, 401);
}

#[test]
fn the_store_of_the_command_survives_a_restart_in_the_logged_directory() {
    let mut cluster = Cluster::start(1, Options::default().default_storage().small());
    let http = cluster.node(0).http.clone();
    wait_until("the value is stored", PATIENCE, || {
        let reply = cluster.http.put(&http, "/kv/balance", "100")?;
        check(reply.status < 300, || reply.text())
    });
    let dir = cluster.node(0).state_dir().join("tumen/data");
    assert!(cluster.node(0).log().contains(dir.to_str().unwrap()));

    cluster.terminate(0);
    cluster.launch(0);
    let value = wait_until("the node serves", PATIENCE, || {
        let reply = cluster.http.get(&http, "/kv/balance")?;
        check(reply.status < 500, || reply.text()).map(|()| reply.text())
    });
    assert_eq!(value, "100");
}

#[test]
fn a_node_with_seeds_on_other_machines_must_say_where_its_data_lives() {
    let machine = Machine::new();
    let file = machine.home.path().join("tumen.toml");
    // The node stops before it opens a port or dials this name.
    fs::write(&file, "name = 'node-1'\njoin = 'node-2.invalid:7100'").unwrap();

    for words in [["config", "check"], ["node", "--config"]] {
        let mut command = bare();
        command.env_remove(MEMORY_ONLY).args(words).arg(&file);
        let error = machine.spawn(command).failure();
        for choice in ["set data_dir", "set arbiter", "set memory_only"] {
            assert!(error.contains(choice), "{error}");
        }
    }
    assert!(!machine.home.path().join(".local").exists());
}
