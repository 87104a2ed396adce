//! Findings and notes about background work: what fails, what is rejected, and what an operator has paused.

use tumen::__cli::shapes::{Cluster, HealthReason, Jobs, ShardSets};

use super::Finding;
use super::survey::Survey;
use crate::commands::client::Client;

/// Maximum number of notes about failures and rejections.
const NOTES_MAX: usize = 8;

/// Explains the reasons `work_failing` and `clock_skewed` of the contacted node.
pub(super) fn findings(reasons: &[HealthReason]) -> Vec<Finding> {
    let mut found = Vec::new();
    for HealthReason { code, message, node, .. } in reasons {
        let (code, advice) = match code.as_str() {
            "work_failing" => (
                "work_failing",
                "Fix the cause of the error. This warning clears at the next success, or about a minute after the last failure \
                 of an endless task. For a job, `tumen jobs show NAME` lists the runs, and `tumen jobs run NAME` \
                 repeats a failed run. If several keys fail, check what they share, such as a password, another service or the last deploy.",
            ),
            "clock_skewed" => (
                "clock_skewed",
                "Repair the time synchronisation on that machine. Meanwhile `tumen drain NODE` moves its work away.",
            ),
            _ => continue,
        };
        found.push(Finding { code, what: format!("Health: {message}."), advice, node: node.clone() });
    }
    found
}

/// Returns what is not a problem on its own: pauses, rejections, and failures between successes.
pub(super) fn notes(client: &Client, cluster: &Cluster, survey: &Survey) -> Vec<String> {
    let mut notes = Vec::new();
    // A node that has no cluster or no majority rejects these requests, and the findings say why.
    let sets = client.get::<ShardSets>("/cluster/shards").map(|it| it.value.sets).unwrap_or_default();
    for name in sets.iter().filter(|set| set.resumes_with.is_some()).map(|set| &set.name) {
        notes.push(format!("the set {name} is paused until `tumen shards resume {name}`"));
    }
    let jobs = client.get::<Jobs>("/cluster/jobs").map(|it| it.value.jobs).unwrap_or_default();
    for name in jobs.iter().filter(|job| job.is_paused).map(|job| &job.name) {
        notes.push(format!("the job {name} is paused until `tumen jobs resume {name}`"));
    }
    for name in cluster.nodes.iter().filter(|node| node.state == "leaving").map(|node| &node.name) {
        notes.push(format!("{name} is drained or stopping; `tumen undrain {name}` cancels a drain"));
    }

    let of_nodes =
        survey.views.values().flat_map(|view| view.work_notes.iter().map(|note| (&view.name, note)));
    let omitted = of_nodes.clone().count().saturating_sub(NOTES_MAX);
    notes.extend(of_nodes.take(NOTES_MAX).map(|(node, note)| format!("on {node}, {note}")));
    if omitted > 0 {
        notes.push(format!(
            "and {omitted} more notes about background work, which `GET /cluster/views` lists"
        ));
    }
    notes
}
