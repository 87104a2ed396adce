//! An operator who knows nothing of the faults, and does what the nodes and `tumen doctor` advise.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::time::{Duration, Instant};

use serde_json::Value as Json;
use tumen_harness::{Cluster, PATIENCE, check, wait_until};

use crate::damaged_start::run;

/// Findings about the small size of the test.
const HARMLESS: [&str; 3] = ["few_partitions", "uneven", "single_replica"];
/// Commands that give data up. They need a confirmation.
const CONFIRMED: [&str; 2] = ["partition accept-loss", "cluster recover"];
/// The command that follows them.
const RESTORE: &str = "set-aside restore";
/// Pause before each look, which starts a process.
const LOOK_EVERY: Duration = Duration::from_millis(300);
/// Time for which a finding must last, because the nodes have just started.
const LASTS_FOR: Duration = Duration::from_secs(2);
/// The same for a missing leader, whose election can take long on a loaded machine.
const NO_LEADER_FOR: Duration = Duration::from_secs(10);

#[derive(Default)]
pub(super) struct Operator {
    /// The time since which each finding has lasted, by its code.
    since: BTreeMap<String, Instant>,
    /// The output of the commands that gave data up.
    told: String,
    /// The commands that were advised for the time after a loss.
    restores: BTreeSet<String>,
}

impl Operator {
    /// Returns whether a command has named this partition as one that loses data.
    pub(super) fn was_told_of(&self, partition: &str) -> bool {
        self.told.contains(partition)
    }

    /// Looks at the cluster once, and follows the advice. `Ok`: no problem is left.
    pub(super) fn step(&mut self, cluster: &mut Cluster) -> Result<(), String> {
        std::thread::sleep(LOOK_EVERY);
        for node in 0..cluster.len() {
            restart_if_ended(cluster, node);
            cluster.try_get(node, "/health")?;
        }
        let (Ok(printed) | Err(printed)) = run(cluster, 0, "doctor --json");
        let report: Json = serde_json::from_str(&printed).map_err(|_| printed.clone())?;
        let previous = std::mem::take(&mut self.since);
        for finding in report["findings"].as_array().unwrap() {
            let code = finding["code"].as_str().unwrap();
            if HARMLESS.contains(&code) {
                continue;
            }
            self.note_restores(finding["advice"].as_str().unwrap());
            let mut since = previous.get(code).copied().unwrap_or_else(Instant::now);
            if since.elapsed() > if code == "no_leader" { NO_LEADER_FOR } else { LASTS_FOR } {
                eprintln!("  doctor: {code}: {:.300}", finding["what"].as_str().unwrap());
                self.follow(cluster, finding["what"].as_str().unwrap());
                self.follow(cluster, finding["advice"].as_str().unwrap());
                since = Instant::now();
            }
            self.since.insert(code.to_owned(), since);
        }
        check(self.since.is_empty(), || printed)?;
        (0..cluster.len()).try_for_each(|node| cluster.try_get(node, "/ready?replicas=all").map(drop))?;
        // This reads every block, as the scrub would in time.
        run(cluster, 0, "partitions --verify").map(drop)
    }

    /// Runs the commands that were advised for the time after a loss.
    pub(super) fn restore(&self, cluster: &Cluster) {
        for command in &self.restores {
            let printed = run(cluster, 0, &format!("{command} --work-dir {}", cluster.dir().display()));
            eprintln!("  tumen {command}: {:.300}", format!("{:?}", printed.unwrap()));
        }
        wait_until("all replicas have the rows", PATIENCE, || run(cluster, 0, "partitions --verify"));
    }

    fn note_restores(&mut self, advice: &str) {
        self.restores.extend(commands_in(advice).filter(|it| it.starts_with(RESTORE)).map(str::to_owned));
    }

    /// Runs each command in the advice that is due now, at the first node that accepts it.
    fn follow(&mut self, cluster: &Cluster, advice: &str) {
        for command in commands_in(advice).filter(|command| !command.starts_with(RESTORE)) {
            let accepts_loss =
                CONFIRMED.iter().any(|it| command.starts_with(it)) && !command.contains("--dry-run");
            let needs_yes = accepts_loss || command.starts_with("cluster found");
            let command = if needs_yes { format!("{command} --yes") } else { command.to_owned() };
            for node in 0..cluster.len() {
                let result = run(cluster, node, &command);
                eprintln!("  tumen {command} at node-{}: {:.600}", node + 1, format!("{result:?}"));
                let (Ok(printed) | Err(printed)) = &result;
                if accepts_loss {
                    self.told += printed;
                    self.note_restores(printed);
                }
                if result.is_ok() {
                    break;
                }
            }
        }
    }
}

/// The commands without a placeholder.
fn commands_in(advice: &str) -> impl Iterator<Item = &str> {
    let commands = advice.split('`').filter_map(|part| part.strip_prefix("tumen "));
    commands.filter(|command| !command.contains(char::is_uppercase))
}

fn restart_if_ended(cluster: &mut Cluster, node: usize) {
    if cluster.node(node).ended_by_itself().is_none() {
        return;
    }
    let status = cluster.node_mut(node).wait_for_end(PATIENCE);
    let log = cluster.node(node).log();
    let last = log.lines().last().unwrap_or_default();
    eprintln!("  node-{} ended: {last}", node + 1);
    assert!(status.code().is_some_and(|code| code != 101), "{status}");
    if last.contains("tumen.redb is damaged") && last.contains("move it away") {
        fs::rename(cluster.node(node).data_dir().join("tumen.redb"), cluster.dir().join("moved.redb"))
            .unwrap();
    }
    cluster.launch(node);
}
