//! `tumen doctor`: detects common problems and suggests a remedy for each. `tumen status` uses the same queries.

mod actors;
pub(crate) mod arbiter;
mod calls;
mod comparison;
mod damage;
mod limits;
mod links;
mod load;
mod margin;
mod messages;
mod quorums;
mod reasons;
mod salvage;
mod survey;
mod work;

use std::process::ExitCode;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tumen::__cli::shapes::{
    Cluster, Invariants, Partition, PartitionStats, Partitions, Ready, Seeds, UnreachedSeed,
};
use tumen_core::cluster::backup::restore::AWAITED;
use tumen_core::cluster::membership::start_marks::Mark;
use tumen_core::cluster::transport::reachability::format_wait;

use self::survey::Survey;
use crate::commands::client::{CliError, Client};
use crate::commands::configuration::settings;
use crate::commands::deploys::upgrade::{data_format, format_text};
use crate::commands::membership::bootstrap::two_clusters;
use crate::commands::output::print_line;

/// Maximum number of listed addresses.
const SEEDS_NAMED_MAX: usize = 8;

/// Time for which the views must differ. They also do while a snapshot spreads or a connection opens.
const SECOND_LOOK_AFTER: Duration = Duration::from_secs(1);

/// The fields of `GET /config` that the doctor needs.
#[derive(Debug, Deserialize)]
struct NodeConfig {
    partitions: u32,
    replication: u32,
    min_nodes: u32,
    bootstrap_expect: Option<u32>,
    create: String,
    arbiter: Option<String>,
    data_dir: Option<String>,
}

impl NodeConfig {
    /// Returns whether the cluster may be complete with fewer nodes than replicas.
    fn allows_few_nodes(&self) -> bool {
        self.arbiter.is_some() || self.bootstrap_expect.is_some_and(|nodes| nodes < self.replication)
    }
}

/// A detected problem.
#[derive(Debug, PartialEq, Eq, Serialize)]
struct Finding {
    /// Identifier for programs.
    code: &'static str,
    /// Description of the problem.
    what: String,
    /// Suggested remedy.
    advice: &'static str,
    /// The node that it concerns.
    #[serde(skip_serializing_if = "Option::is_none")]
    node: Option<String>,
}

impl Finding {
    const fn new(code: &'static str, what: String, advice: &'static str) -> Self {
        Self { code, what, advice, node: None }
    }

    fn about(self, node: &str) -> Self {
        Self { node: Some(node.to_owned()), ..self }
    }
}

/// Queries the nodes and prints the detected problems.
pub(crate) fn run(client: &Client, json: bool) -> Result<ExitCode, CliError> {
    if let Some(reason) = super::cluster_health::reasons(client, "node_left")?.pop() {
        return report_departure(&reason.message, json);
    }

    let (cluster, survey, differences) = compare_views(client)?;
    let stats = client.get::<PartitionStats>("/partitions/stats")?.value;
    let config = client.get::<NodeConfig>("/config")?.value;
    let lost = lost_partitions(client)?;
    let unready = not_ready_reason(client)?;
    // A member of a cluster no longer needs the addresses that it joined through.
    let seeds = if unready.is_some() { unreached_seeds(client)? } else { Vec::new() };

    let mut found = findings(&cluster, &stats, count(&lost), &config, unready.as_deref(), &seeds);
    if !found.iter().any(|finding| matches!(finding.code, "too_few_copies" | "drain_lacks_nodes")) {
        found.extend(missing_replicas(client)?);
    }
    if config.allows_few_nodes() && unready.is_none() && missing_replicas(client)?.is_none() {
        // The cluster is as large as it is meant to be.
        found.retain(|finding| finding.code != "too_few_copies");
    }
    comparison::correct(&mut found, &cluster, &survey);
    add_unstable_links(client, &mut found)?;

    // A broken link is the cause of other problems, so it precedes them.
    found.splice(..0, links::findings(&survey));
    found.splice(..0, differences);
    found.splice(..0, stalled_disks(&survey));
    found.splice(..0, shortages(&survey));
    found.splice(..0, damage::findings(&survey));
    found.extend(actors::findings(&survey));
    found.extend(calls::findings(&survey));
    found.splice(..0, load::findings(&survey, &found));
    found.splice(..0, limits::findings(client, &found));
    if let Some((what, advice)) = crate::commands::placement::child_balance::imbalance(client)? {
        found.push(Finding::new("children_uneven", what, advice));
    }
    found.extend(messages::findings(client, unready.is_none() && lost.is_empty())?);
    found.extend(blocked_indexes(client)?);
    found.extend(comparison::local_problems(&survey));
    found.extend(arbiter::missing_rights(client)?);
    found.extend(margin::findings(client)?);
    found.extend(violation_finding(&violations(client)?));
    found.extend(settings::differences(client)?.iter().map(|difference| setting_finding(difference)));

    let load = crate::commands::placement::load_balance::read(client)?;
    for what in crate::commands::placement::load_balance::hot_keys(&load) {
        let advice = "More nodes won't help. Spread this actor's work over several keys, or shorten its handlers; \
            `tumen top` shows both. With --rebalance-by-load, other actors move off its node if it delays \
            them.";
        found.push(Finding::new("key_too_hot", what, advice));
    }
    if !load.pinned_primaries.is_empty() || found.iter().any(|finding| finding.code == "disk_stalled") {
        found.retain(|finding| finding.code != "uneven");
    }

    if let Some(reason) = super::cluster_health::reasons(client, "unknown_data")?.pop() {
        let advice = "Deploy a version that can read the data; the log names its kind. To drop a field, declare it \
            with #[serde(default, skip_serializing)].";
        found.push(Finding::new("unknown_data", format!("Versions differ: {}.", reason.message), advice));
    }

    if let Some(reason) = super::cluster_health::reasons(client, "snapshots_failing")?.pop() {
        let advice = "If a field is named, deploy a type that reads what it writes, for example with #[serde(default)]. \
            Otherwise the node's log has the reason.";
        found.push(Finding::new("snapshots_failing", format!("Logs grow: {}.", reason.message), advice));
    }

    if let Some(reason) = super::cluster_health::reasons(client, "replicas_differed")?.pop() {
        let advice = "Change the state only in `apply`, and let `apply` use nothing but the state and the change. Until then, \
            a failover can change values that clients have read.";
        found.push(Finding::new(
            "replicas_differed",
            format!("Replicas drift apart: {}.", reason.message),
            advice,
        ));
    }

    if let Some(reason) = super::cluster_health::reasons(client, "kind_undeclared")?.pop() {
        let advice = "If you renamed the kind, deploy it under its old name. Delete the data only once you no longer \
            need to roll back.";
        found.push(Finding::new("kind_undeclared", format!("Unused data: {}.", reason.message), advice));
    }

    found.splice(..0, quorums::findings(client)?);
    found.extend(salvage::finding(client, !lost.is_empty())?);
    if !lost.is_empty() {
        // Lost partitions are the most urgent problem, so they come first.
        found.insert(0, loss_finding(&lost));
    }
    if let Some(restore) = crate::commands::backup::restore::unfinished(client)? {
        let (what, advice) = if restore.source == AWAITED {
            let what =
                "The cluster was bootstrapped with `await_restore`, and runs nothing until a backup is restored."
                    .to_owned();
            (what, "Run `tumen restore DIR`, or start with an empty cluster with `tumen restore --abandon`.")
        } else {
            let what =
                format!("The restore of {} is unfinished: {}.", restore.source, restore.stage.effect());
            (
                what,
                "If the restore command has exited, run the same command again, or cancel the restore with \
                 `tumen restore --abandon`.",
            )
        };
        found.insert(0, Finding::new("restore_unfinished", what, advice));
    } else if let Some(missing) = crate::commands::backup::restore::abandoning::missing(client)? {
        let what = format!("A restore was abandoned, and the cluster is missing {missing}.");
        let advice = "Restore a whole backup, or keep the current data with `tumen restore --accept`.";
        found.insert(0, Finding::new("restore_abandoned", what, advice));
    }
    if let Some(what) = two_clusters(client)? {
        let advice = "First save the data of the cluster that you remove: `tumen backup DIR`.";
        found.insert(0, Finding::new("two_clusters", what, advice));
    }

    // This comes last, so that nothing removes a finding that stands for a reason.
    let own_reasons = super::cluster_health::reasons_where(client, |_| true)?;
    found.extend(work::findings(&own_reasons));
    reasons::add_remaining(&mut found, &survey, &own_reasons);
    // Without a majority every call fails, and casts pile up, whatever the application does.
    if found.iter().any(|finding| finding.code == "no_leader") {
        for effect in found.iter_mut().filter(|it| ["calls_failing", "actor_overloaded"].contains(&it.code)) {
            effect.advice =
                "This may follow from the missing leader. Run the doctor again once there is one.";
        }
    }
    let outage_note = arbiter::drop_effects(&mut found, &own_reasons);
    found.sort_by_key(arbiter::rank);

    // An older format is no problem: an operator keeps it for as long as the upgrade may be taken back.
    let older_format = Some(data_format(client)?).filter(|format| format.advice.is_some());
    // Neither is a long lease that no user chose, but it explains slow failovers.
    let long_lease =
        settings::lease(client)?.filter(|lease| matches!(&*lease.reason, "lengthened" | "inherited"));
    let in_memory = arbiter::memory_note(&cluster, &config);
    let shedding = crate::commands::configuration::limits::shedding_off(client)?;
    let mut notes = work::notes(client, &cluster, &survey);
    notes.extend(outage_note);

    if json {
        let mut report = serde_json::json!({ "findings": found });
        if !survey.not_asked.is_empty() {
            report["not_asked"] = serde_json::json!(survey.not_asked);
        }
        if let Some(format) = &older_format {
            report["data_format"] = serde_json::json!(format);
        }
        if let Some(lease) = &long_lease {
            report["lease"] = serde_json::json!(lease);
        }
        if let Some(note) = in_memory {
            report["in_memory"] = serde_json::json!(note);
        }
        if let Some(state) = shedding {
            report["shedding"] = serde_json::json!(state);
        }
        if !notes.is_empty() {
            report["notes"] = serde_json::json!(notes);
        }
        print_line(report)?;
    } else {
        if found.is_empty() {
            print_line("no problems found")?;
        }
        for Finding { what, advice, .. } in &found {
            print_line(format_args!("{what}\n  {advice}"))?;
        }

        if let Some(format) = older_format.as_ref().and_then(format_text) {
            print_line(format_args!("note: the data format is {format}"))?;
        }
        if let Some(lease) = long_lease {
            print_line(format_args!("note: the lease is {}", lease.message))?;
        }
        if let Some(note) = in_memory {
            print_line(format_args!("note: {note}"))?;
        }
        if let Some(state) = shedding {
            print_line(format_args!("note: load shedding is {state}; see `tumen limits`"))?;
        }
        for note in notes {
            print_line(format_args!("note: {note}"))?;
        }
        for (name, cause) in &survey.not_asked {
            print_line(format_args!("note: the view of {name} is missing: {cause}"))?;
        }
    }

    Ok(if found.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// A node that has left knows nothing about its previous cluster, and all other checks would mistake it for isolated.
fn report_departure(message: &str, json: bool) -> Result<ExitCode, CliError> {
    let advice = "An operator has removed it with `tumen drain NODE --leave`. To check the cluster, pass a member's address to --http.";
    let finding = Finding::new("node_left", format!("Health: {message}."), advice);
    if json {
        print_line(serde_json::json!({ "findings": [finding] }))?;
    } else {
        print_line(format_args!("{}\n  {advice}", finding.what))?;
    }
    Ok(ExitCode::FAILURE)
}

/// Returns the cluster as the contacted node sees it, the views of all nodes, and their lasting differences.
fn compare_views(client: &Client) -> Result<(Cluster, Survey, Vec<Finding>), CliError> {
    let look = |version: Option<u64>| {
        let cluster = client.get::<Cluster>("/cluster")?.value;
        let survey = Survey::take(client, &cluster)?;
        let differences = comparison::differences(&cluster, &survey, version.unwrap_or(cluster.version));
        Ok::<_, CliError>((cluster, survey, differences))
    };
    let (cluster, survey, first) = look(None)?;
    if first.is_empty() {
        return Ok((cluster, survey, first));
    }
    std::thread::sleep(SECOND_LOOK_AFTER);
    let (cluster, survey, mut second) = look(Some(cluster.version))?;
    second.retain(|finding| first.iter().any(|it| (it.code, &it.node) == (finding.code, &finding.node)));
    Ok((cluster, survey, second))
}

/// The addresses at which the contacted node has reached no other node.
fn unreached_seeds(client: &Client) -> Result<Vec<UnreachedSeed>, CliError> {
    Ok(client.get::<Seeds>("/cluster/seeds")?.value.unreached)
}

/// Queries `GET /ready`. Returns `None` if the contacted node is ready, otherwise the reason.
pub(crate) fn not_ready_reason(client: &Client) -> Result<Option<String>, CliError> {
    match client.get::<Ready>("/ready") {
        Ok(_) => Ok(None),
        Err(CliError::Rejected(err)) if err.code == "not_ready" => Ok(Some(err.message)),
        Err(err) => Err(err),
    }
}

/// The invariant violations that the contacted node has detected.
pub(crate) fn violations(client: &Client) -> Result<Invariants, CliError> {
    Ok(client.get("/invariants")?.value)
}

/// The lost partitions that the contacted node knows of.
pub(crate) fn lost_partitions(client: &Client) -> Result<Vec<Partition>, CliError> {
    Ok(client.get::<Partitions>("/partitions?lost=true")?.value.partitions)
}

/// The first eight partitions by name, and the number of the others.
pub(crate) fn name_list(partitions: &[Partition]) -> String {
    const NAMED_MAX: usize = 8;
    let names: Vec<&str> = partitions.iter().take(NAMED_MAX).map(|partition| &*partition.id).collect();
    let more = partitions.len().saturating_sub(NAMED_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    format!("{}{more}", names.join(", "))
}

pub(crate) fn count(partitions: &[Partition]) -> u32 {
    u32::try_from(partitions.len()).unwrap_or(u32::MAX)
}

fn loss_finding(lost: &[Partition]) -> Finding {
    let what = format!("Lost: {}. Too few replicas are left to determine the last writes.", name_list(lost));
    let advice = "Start all nodes that may have the data of these partitions. \
        `tumen partition accept-loss --all --dry-run` shows what is left. If the other nodes are permanently gone, \
        `tumen partition accept-loss --all` continues from the best replicas.";
    Finding::new("lost", what, advice)
}

/// The problems other than lost partitions.
fn findings(
    cluster: &Cluster,
    stats: &PartitionStats,
    lost: u32,
    config: &NodeConfig,
    unready: Option<&str>,
    seeds: &[UnreachedSeed],
) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut add = |code, what, advice| found.push(Finding::new(code, what, advice));
    for UnreachedSeed { address, cause, next_try_ms } in seeds.iter().take(SEEDS_NAMED_MAX) {
        let next_try = format_wait(Duration::from_millis(*next_try_ms));
        let what =
            format!("The contacted node cannot reach a node at {address}: {cause}. Next attempt {next_try}.");
        let advice = "Start a node there, or correct the address in --join or --known-nodes and restart the contacted node.";
        add("seed_unreached", what, advice);
    }

    // Before the first snapshot no node is a member, and all running nodes count as joining. More nodes do not help a node
    // that cannot reach the existing ones.
    let up =
        cluster.nodes.iter().filter(|node| matches!(node.state.as_str(), "up" | "joining" | "unreachable"));
    let weights: Vec<u32> = up.clone().map(|node| node.weight).filter(|weight| *weight > 0).collect();
    let programs: Vec<_> = up.clone().filter(|node| node.weight > 0).map(|node| &node.services).collect();
    let servers = up.filter(|node| !Mark::Caller.is_among(&node.services));
    let nodes = u32::try_from(servers.count()).unwrap_or(u32::MAX);

    if cluster.leader.is_none() && cluster.id.is_none() && !seeds.is_empty() {
        let advice =
            "The node joins automatically as soon as another node responds at one of the addresses above.";
        add("no_leader", "The contacted node is not in a cluster yet, so it has no leader.".into(), advice);
        // All other problems follow from this one.
        found.extend(unready.map(not_ready_finding));
        return found;
    }
    if cluster.leader.is_none() {
        let advice = "Start the missing voters. Without a majority of them the cluster accepts no writes. If the \
            majority is permanently gone, `tumen cluster recover` shows the data of a surviving node and \
            continues the cluster from that node.";
        add("no_leader", "The cluster has no leader.".into(), advice);
    }

    if stats.total_partitions == 0 && nodes < config.min_nodes {
        let what = format!(
            "There are no partitions yet: {nodes} nodes are up, but min_nodes is {}.",
            config.min_nodes
        );
        add("too_few_nodes", what, "Start more nodes, or lower --min-nodes.");
    } else if stats.total_partitions == 0 && config.create == "manual" {
        let what = "There are no partitions yet, because they are created on request.".into();
        add("not_created", what, "Send POST /partitions to any node.");
    } else if stats.total_partitions == 0 {
        add(
            "not_created",
            "There are no partitions yet.".into(),
            "Wait until the cluster has a leader. If it gets none, read the nodes' logs.",
        );
    }

    let served: u32 = stats.partitions_per_node.values().sum();
    let unserved = stats.total_partitions.saturating_sub(served + lost);
    if unserved > 0 {
        let what = format!("{unserved} partitions are not served.");
        add("unserved", what, "`tumen partitions` lists them. Start a node that has their replicas.");
    }

    let holders = u32::try_from(weights.len()).unwrap_or(u32::MAX);
    let storing = |states: &[&str]| -> Vec<&str> {
        let nodes = cluster.nodes.iter().filter(|node| node.weight > 0 && states.contains(&&*node.state));
        nodes.map(|node| &*node.name).collect()
    };
    let leaving = storing(&["leaving"]);
    let absent = storing(&["lost", "away"]);
    if config.replication > holders {
        let what = format!(
            "Each partition should have {} replicas, but only {holders} nodes can store them",
            config.replication
        );
        if !leaving.is_empty() {
            let what = format!("{what}, not counting the drained or stopping nodes: {}.", leaving.join(", "));
            let advice = "After maintenance, `tumen undrain NODE` or a restart returns a drained node to service. To \
                remove the node permanently, add another node first.";
            add("drain_lacks_nodes", what, advice);
        } else if weights.len() + absent.len() >= config.replication as usize {
            add("too_few_copies", what + ".", "Bring the missing nodes back, or add other nodes.");
        } else {
            let advice = "Start more nodes, or lower the number: `tumen cluster set replication N`.";
            add("too_few_copies", what + ".", advice);
        }
    }

    if u64::from(config.partitions) < 4 * u64::from(holders) {
        let what = format!(
            "The cluster has only {} partitions for {holders} nodes, so the load may be unbalanced, especially \
             after a node joins or fails.",
            config.partitions
        );
        add(
            "few_partitions",
            what,
            "Choose at least four partitions per node when you bootstrap the next cluster.",
        );
    }

    let equals = leaving.is_empty()
        && weights.windows(2).all(|pair| pair[0] == pair[1])
        && programs.windows(2).all(|pair| pair[0] == pair[1]);
    let counts = || stats.partitions_per_node.values();
    if equals
        && served == stats.total_partitions
        && let (Some(least), Some(most)) = (counts().min(), counts().max())
        && most - least > 1
        && stats.partitions_per_node.len() == weights.len()
    {
        let what = format!("The primaries are unbalanced: one node has {least}, another {most}.");
        add(
            "uneven",
            what,
            "Partitions don't move while they are busy or a worker fails to start. With `rebalance = \"manual\"`, \
             run `tumen rebalance` afterwards.",
        );
    }

    for node in cluster
        .nodes
        .iter()
        .filter(|node| matches!(node.state.as_str(), "silent" | "lost" | "away" | "restarted"))
    {
        let what = format!("{} is {}.", node.name, node.state);
        let advice = "Start it again. Otherwise other nodes replace its replicas after a while.";
        found.push(Finding::new("node_missing", what, advice).about(&node.name));
    }
    for node in cluster.nodes.iter().filter(|node| node.state == "unreachable") {
        let what = format!(
            "The contacted node cannot reach {}, and cannot reach a majority of the voters.",
            node.name
        );
        let advice = "If that node's process has exited, start it again. Otherwise check the network between the two \
            nodes. The contacted node serves nothing until it reaches a majority.";
        found.push(Finding::new("node_unreachable", what, advice).about(&node.name));
    }

    found.extend(unready.map(not_ready_finding));
    found
}

/// Reports nodes that keep failing and voters that answer slowly. Both explain other findings.
fn add_unstable_links(client: &Client, found: &mut Vec<Finding>) -> Result<(), CliError> {
    for reason in super::cluster_health::reasons(client, "failback_paused")? {
        found.retain(|finding| finding.code != "uneven");
        let advice = "Find the cause in the node's log and network. `tumen rebalance` ends the pause.";
        found.push(Finding {
            code: "failback_paused",
            node: reason.node,
            what: format!("{}.", reason.message),
            advice,
        });
    }
    for reason in super::cluster_health::reasons(client, "disk_slow")? {
        let advice = "Check that disk and `tumen_fsync_seconds`. Election timeouts and an automatic lease adapt \
            without your help.";
        let what = format!("Failovers take longer: {}.", reason.message);
        found.insert(0, Finding { code: "disk_slow", node: reason.node, what, advice });
    }
    for reason in super::cluster_health::reasons(client, "voters_slow")? {
        let advice = "Do not recover the cluster. `tumen_peer_round_trip_seconds` and `tumen_fsync_seconds` show \
            whether the network or the disk is slow.";
        found.insert(
            0,
            Finding::new("voters_slow", format!("Leases are at risk: {}.", reason.message), advice),
        );
    }
    Ok(())
}

/// Reports partitions with too few replicas although there are enough nodes.
fn missing_replicas(client: &Client) -> Result<Option<Finding>, CliError> {
    let reason = super::cluster_health::reasons(client, "copies_missing")?.pop();
    Ok(reason.map(|reason| Finding {
        code: "copies_missing",
        node: None,
        what: format!("Replicas are missing: {}.", reason.message),
        advice: "The cluster replaces lost replicas after --rebuild-after. If they stay missing, run `tumen rebalance`.",
    }))
}

/// Reports each index whose build has stopped at an entity.
fn blocked_indexes(client: &Client) -> Result<Vec<Finding>, CliError> {
    if super::cluster_health::reasons(client, "indexes_not_ready")?.is_empty() {
        return Ok(Vec::new());
    }
    let advice = "`tumen entity show KIND KEY` prints such an entity. Change it, deploy a fix, or delete it with \
                  `tumen entity delete KIND KEY --force`.";
    // Without an answer, the reason of health is shown.
    let indexes = crate::commands::entities::indexes::of_cluster(client).unwrap_or_default();

    let mut found = Vec::new();
    for index in indexes.iter().filter(|index| !index.failed.is_empty()) {
        let what =
            format!("The index {}.", crate::commands::entities::indexes::status_lines(index).join("; "));
        found.push(Finding::new("indexes_not_ready", what, advice));
    }
    Ok(found)
}

/// Reports each stalled disk that any node knows of.
fn stalled_disks(survey: &Survey) -> Vec<Finding> {
    let reasons = survey.views.values().flat_map(|view| &view.reasons);
    let stalled = reasons.filter(|reason| reason.code == "disk_stalled");
    let by_node: std::collections::BTreeMap<_, _> =
        stalled.filter_map(|reason| Some((reason.node.as_ref()?, &reason.message))).collect();
    let advice = "Check that disk. The node receives its share of the partitions again once the disk works. If it stays \
                  stalled, kill the node and replace the disk.";
    let finding = |(node, message): (&String, &String)| {
        Finding::new("disk_stalled", format!("A write hung for 3 s or more: {message}."), advice).about(node)
    };
    by_node.into_iter().map(finding).collect()
}

/// Reports each node whose disk or memory is full, or almost.
fn shortages(survey: &Survey) -> Vec<Finding> {
    let mut found = std::collections::BTreeMap::new();
    for reason in survey.views.values().flat_map(|view| &view.reasons) {
        let codes = ["disk_full", "memory_full", "disk_low", "memory_low"];
        let (Some(at), Some(node)) = (codes.iter().position(|code| *code == reason.code), &reason.node)
        else {
            continue;
        };
        let advice = if codes[at].starts_with("disk") {
            "Delete data, enlarge the disk or --disk-limit, or add nodes. `tumen status` shows what is stored. \
             The node accepts writes again once it has free space."
        } else {
            "Delete data, give the node more memory or raise --memory-limit, or add nodes. `tumen status` shows \
             what is stored. The node accepts writes again once it has free memory."
        };
        let what = format!("Low capacity: {}.", reason.message.split(';').next().unwrap_or_default());
        found.insert((at, node), Finding::new(codes[at], what, advice).about(node));
    }
    found.into_values().collect()
}

fn not_ready_finding(reason: &str) -> Finding {
    let what = format!("The contacted node is not ready: {reason}.");
    Finding {
        code: "not_ready",
        node: None,
        what,
        advice: "Retry in a moment. If the node does not become ready, read its log.",
    }
}

/// Reports a setting with which the contacted node was started although another value is in force.
fn setting_finding(difference: &str) -> Finding {
    let advice = "The cluster ignores the node's own value and uses the cluster-wide one. `tumen cluster settings` \
        shows all settings.";
    Finding::new("setting_differs", format!("{difference}."), advice)
}

/// Reports violations of invariants that the contacted node has detected.
fn violation_finding(report: &Invariants) -> Option<Finding> {
    if report.violations == 0 {
        return None;
    }
    let first = report.seen.first()?;
    let what = format!(
        "{} violations of invariants were detected. The first was {}: {}.",
        report.violations, first.invariant, first.seen
    );
    let advice =
        "This is a bug in tumen. Save the response of GET /invariants and the nodes' logs, and report it.";
    Some(Finding::new("violations", what, advice))
}

#[cfg(test)]
mod tests {
    use super::*;
    use tumen::__cli::shapes::Node;

    fn node(name: &str, state: &str) -> Node {
        let boot = "1".into();
        let address = "127.0.0.1:1".into();
        Node {
            name: name.into(),
            state: state.into(),
            votes: true,
            boot,
            address,
            http: None,
            zone: None,
            weight: 100,
            services: vec![],
        }
    }

    fn cluster(states: &[&str]) -> Cluster {
        let nodes = states.iter().enumerate().map(|(at, state)| node(&format!("node-{at}"), state)).collect();
        let name = "c".into();
        let id = Some("0".into());
        let mode = "async".into();
        Cluster { name, id, version: 1, term: 1, leader: Some("node-0".into()), mode, nodes }
    }

    fn stats(primaries: &[u32]) -> PartitionStats {
        let per = |counts: &[u32]| (0..).zip(counts).map(|(at, n)| (format!("node-{at}"), *n)).collect();
        PartitionStats {
            total_partitions: 16,
            partitions_per_node: per(primaries),
            replicas_per_node: per(&[]),
        }
    }

    fn node_config() -> NodeConfig {
        NodeConfig {
            partitions: 16,
            replication: 3,
            min_nodes: 1,
            bootstrap_expect: None,
            create: "auto".into(),
            arbiter: None,
            data_dir: None,
        }
    }

    #[test]
    fn an_arbiter_allows_fewer_nodes_than_replicas() {
        let config = |arbiter: &str| -> NodeConfig {
            let json =
                format!(r#"{{"partitions":16,"replication":3,"min_nodes":1,"create":"auto"{arbiter}}}"#);
            serde_json::from_str(&json).unwrap()
        };

        assert!(config(r#","arbiter":"postgres://db/app""#).allows_few_nodes());
        assert!(!config(r#","arbiter":null"#).allows_few_nodes());
    }

    fn codes(found: &[Finding]) -> Vec<&'static str> {
        found.iter().map(|finding| finding.code).collect()
    }

    #[test]
    fn each_command_in_an_advice_is_complete() {
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/commands/health");
        let files = std::fs::read_dir(root.join("doctor")).unwrap().map(|entry| entry.unwrap().path());
        for file in files.chain([root.join("doctor.rs")]).filter(|path| path.is_file()) {
            let source = std::fs::read_to_string(&file).unwrap();
            let code = source.split("#[cfg(test)]").next().unwrap();
            for command in code.split('`').filter(|part| part.starts_with("tumen ")) {
                let line =
                    command.replace("{address}", "127.0.0.1:1").replace("replication N", "replication 3");
                let parsed = <crate::commands::Cli as clap::Parser>::try_parse_from(line.split_whitespace());
                assert_eq!(parsed.err().map(|reason| reason.to_string()), None, "{command}");
            }
        }
    }

    #[test]
    fn a_healthy_cluster_has_nothing_wrong() {
        assert_eq!(findings(&cluster(&["up"; 3]), &stats(&[5, 6, 5]), 0, &node_config(), None, &[]), []);
    }

    #[test]
    fn a_node_that_reaches_nobody_is_not_told_to_start_voters() {
        let alone = Cluster { id: None, leader: None, ..cluster(&["joining"]) };
        let cause = "connection refused".into();
        let seed = UnreachedSeed { address: "127.0.0.1:9".into(), cause, next_try_ms: 200 };
        let none = PartitionStats::default();
        let found = findings(&alone, &none, 0, &node_config(), Some("no plan"), &[seed]);
        assert_eq!(codes(&found), ["seed_unreached", "no_leader", "not_ready"]);
        assert!(
            found[0].what.contains("127.0.0.1:9: connection refused. Next attempt in 0.2 s"),
            "{}",
            found[0].what
        );
        assert!(found.iter().all(|finding| !finding.advice.contains("voters")), "{found:?}");
    }

    #[test]
    fn what_must_always_hold_and_does_not_is_said() {
        use tumen_core::partitions::invariants::{Invariant, Violation};
        assert_eq!(violation_finding(&Invariants::default()), None);
        let violation = Violation { invariant: Invariant::OnePrimary, seen: "two of them".into() };
        let seen = Invariants { violations: 3, seen: vec![violation], ..Invariants::default() };
        let found = violation_finding(&seen).unwrap();
        assert_eq!((found.code, found.what.contains("one_primary: two of them")), ("violations", true));
    }

    #[test]
    fn what_is_lost_is_named_up_to_a_few() {
        let lost = |index| Partition {
            id: format!("partition-{index}"),
            primary_node: None,
            replica_nodes: vec![],
            epoch: 2,
            lost: true,
        };
        let all: Vec<Partition> = (0..12).map(lost).collect();
        assert!(loss_finding(&all[..2]).what.starts_with("Lost: partition-0, partition-1. "));
        assert!(loss_finding(&all).what.contains("partition-7 and 4 more"), "{}", loss_finding(&all).what);
    }

    #[test]
    fn each_problem_is_named() {
        let none = PartitionStats::default();
        let waiting = NodeConfig { min_nodes: 3, ..node_config() };
        let found = findings(&cluster(&["up", "up"]), &none, 0, &waiting, Some("no plan yet"), &[]);
        assert_eq!(codes(&found), ["too_few_nodes", "too_few_copies", "not_ready"]);
        assert_eq!(found[0].what, "There are no partitions yet: 2 nodes are up, but min_nodes is 3.");

        let found = findings(&cluster(&["joining", "joining"]), &none, 0, &waiting, None, &[]);
        assert_eq!(found[0].what, "There are no partitions yet: 2 nodes are up, but min_nodes is 3.");
        assert_eq!(found[1].what, "Each partition should have 3 replicas, but only 2 nodes can store them.");

        let manual = NodeConfig { create: "manual".into(), ..node_config() };
        assert_eq!(codes(&findings(&cluster(&["up"; 3]), &none, 0, &manual, None, &[])), ["not_created"]);

        let found = findings(&cluster(&["up"; 3]), &stats(&[9, 3, 3]), 0, &node_config(), None, &[]);
        assert_eq!(codes(&found), ["unserved"]);
        let found = findings(&cluster(&["up"; 3]), &stats(&[10, 3, 3]), 0, &node_config(), None, &[]);
        assert_eq!(codes(&found), ["uneven"]);
        let found = findings(
            &cluster(&["up", "unreachable", "unreachable"]),
            &stats(&[0, 0, 0]),
            0,
            &node_config(),
            None,
            &[],
        );
        assert_eq!(codes(&found), ["unserved", "node_unreachable", "node_unreachable"]);

        let mut five = cluster(&["up", "up", "up", "up", "up", "lost"]);
        five.leader = None;
        let found = findings(&five, &stats(&[4, 3, 3, 3, 3]), 0, &node_config(), None, &[]);
        assert_eq!(codes(&found), ["no_leader", "few_partitions", "node_missing"]);
    }
}
