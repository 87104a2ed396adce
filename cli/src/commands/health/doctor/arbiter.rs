//! Findings about the arbiter. They explain why a cluster pauses, so they come first.

use tumen::__cli::shapes::{Cluster, ClusterArbiter, HealthReason};

use super::{Finding, NodeConfig};
use crate::commands::client::{CliError, Client};
use crate::commands::health::cluster_health;

/// The codes of health, each with its advice.
const ADVICE: &[(&str, &str)] = &[
    (
        "arbiter_failing",
        "Do not recover the cluster. Repair the arbiter or this node's access to it; the cluster then resumes \
         automatically.",
    ),
    (
        "arbiter_paused",
        "Calls to actors fail until the arbiter works. The cluster then resumes automatically.",
    ),
    (
        "arbiter_waiting",
        "Check that the nodes can reach each other. `tumen cluster recover --dry-run` shows the data of a \
         surviving node.",
    ),
    (
        "arbiter_data_at_risk",
        "Set `data_dir`, or run more nodes and replace them one by one. `arbiter_may_lose_data` accepts the risk.",
    ),
    ("arbiter_former_copy", "Restore the former copy if you need those changes, or delete it."),
    ("arbiter_off", "Finish the deploy that adds or removes the arbiter."),
    (
        "arbiter_went_back",
        "The cluster writes the record again. Protect it from deletion, and replicate its store synchronously.",
    ),
    (
        "arbiter_copy_behind",
        "Keep a node running until the copy is stored again. The leader's log has the reason.",
    ),
    (
        "arbiter_copy_large",
        "Remove kept states, children or metadata that you no longer need, before the copy exceeds the arbiter's limit.",
    ),
    (
        "arbiter_takeover",
        "Check your application's most recent changes. This notice clears after 10 minutes.",
    ),
];

/// Returns the reasons about the arbiter in the contacted node's health.
pub(crate) fn reasons(client: &Client) -> Result<Vec<HealthReason>, CliError> {
    cluster_health::reasons_where(client, |code| code.starts_with("arbiter_"))
}

/// Finds an arbiter that rejects the parts of the copy. That endangers nothing, so health has no reason for it.
pub(super) fn missing_rights(client: &Client) -> Result<Option<Finding>, CliError> {
    let rejection = client.get::<ClusterArbiter>("/cluster/arbiter")?.value.parts_refused;
    let Some(reason) = rejection else { return Ok(None) };

    let what = format!(
        "Each change rewrites the whole copy of the children, because the arbiter denies access to the records \
         for its parts: {reason}."
    );
    let advice = "Grant these rights. The nodes use them without a restart.";
    Ok(Some(Finding::new("arbiter_copy_whole", what, advice)))
}

/// Returns the advice for a reason about the arbiter.
pub(super) fn advice(code: &str) -> Option<&'static str> {
    ADVICE.iter().find(|(known, _)| *known == code).map(|(_, advice)| *advice)
}

/// Returns what pods without disks lose if all of them stop. That is no finding, because rolling deploys keep the data.
pub(super) fn memory_note(cluster: &Cluster, config: &NodeConfig) -> Option<&'static str> {
    let mut kinds = cluster.nodes.iter().flat_map(|node| &node.services);
    let has_workers = kinds.any(|kind| !kind.starts_with("child:"));
    (has_workers && config.arbiter.is_some() && config.data_dir.is_none()).then_some(
        "without `data_dir`, any entities and replicated state are lost when all nodes stop, as in a Recreate deploy",
    )
}

/// Keeps only the findings about the arbiter, if it has stopped the contacted node. Nothing is served meanwhile, so the
/// other checks would blame voters, nodes and partitions. Returns a note if any finding was dropped.
pub(super) fn drop_effects(found: &mut Vec<Finding>, own_reasons: &[HealthReason]) -> Option<String> {
    let has = |code: &str| own_reasons.iter().any(|reason| reason.code == code);
    let is_stopped = ["no_plan", "not_member", "no_lease"].into_iter().any(has);
    if !has("arbiter_paused") && !(has("arbiter_failing") && is_stopped) {
        return None;
    }

    let count = found.len();
    found.retain(|finding| finding.code.starts_with("arbiter_"));
    (found.len() < count)
        .then(|| "the other checks depend on the arbiter; run the doctor again once it works".to_owned())
}

/// Sorts an outage of the arbiter before all other findings.
pub(super) fn rank(finding: &Finding) -> usize {
    let causes = ["arbiter_failing", "arbiter_paused", "arbiter_waiting"];
    causes.iter().position(|code| *code == finding.code).unwrap_or(causes.len())
}
