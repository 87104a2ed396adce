// The reasons why the cluster isn't healthy, each with what to do, and the invariants.

import { byId, counted, element, figure, number, show, showTable } from "./dom.js";

/** Advice by the code of a reason. Text between backticks is a command or a flag. */
const ADVICE = {
  no_plan: "Start the other nodes. `tumen doctor` shows what this node is waiting for.",
  not_member: "Wait for the leader to admit this node. If that doesn't happen, run `tumen doctor`.",
  no_leader: "Start or reconnect a majority of the voters.",
  no_lease: "Start or reconnect a majority of the voters. If they are permanently lost, run `tumen cluster recover`.",
  two_clusters: "Before you remove one of the clusters, save its data with `tumen backup`.",
  node_lost: "Start the node again, or check its network. After `--rebuild-after`, other nodes replace its replicas.",
  node_away: "Start the node within `--rejoin-grace`, so that no data has to move.",
  node_silent: "The node is replaced unless it responds within `silence_grace`. Check its load and its network.",
  node_unreachable: "Check that node's process and its network.",
  link_cut: "Check the network and the firewalls between the two nodes. The nodes reconnect automatically.",
  arbiter_failing: "Repair the arbiter or this node's access to it. The cluster then resumes automatically.",
  arbiter_paused: "Do not recover the cluster. Repair the arbiter, and the cluster resumes automatically.",
  arbiter_waiting: "Check that the nodes can reach each other.",
  arbiter_data_at_risk: "Set `data_dir`, or run more nodes and replace them one by one. `arbiter_may_lose_data` accepts the risk.",
  arbiter_former_copy: "`tumen cluster former-copies` lists, restores and deletes former copies.",
  arbiter_off: "Finish the deploy that adds or removes the arbiter.",
  arbiter_went_back: "Protect the arbiter's record from deletion, and replicate its store synchronously.",
  arbiter_copy_behind: "Keep a node running until the copy is stored again. The leader's log has the reason.",
  arbiter_copy_large: "Delete kept states with `tumen children delete-states`, let them expire with `keep_state_for`, or remove children or metadata, before the copy exceeds the arbiter's limit.",
  arbiter_takeover: "Check your application's most recent changes. This notice clears after 10 minutes.",
  disk_slow: "Check this node's disk. While the disk is slow, elections and failovers take longer.",
  disk_stalled: "Check the disk of this node. If it stays stalled, kill the node and replace the disk.",
  disk_low: "Delete data, enlarge the disk or `disk_limit`, or add nodes, before writes are rejected.",
  disk_full: "Delete data, enlarge the disk or `disk_limit`, or add nodes. Writes then resume automatically.",
  memory_low: "Delete data, give the node more memory, or add nodes, before writes are rejected.",
  memory_full: "Delete data, give the node more memory, or add nodes. Writes then resume automatically.",
  node_restarted: "Wait for the leader to admit the node. If that doesn't happen, run `tumen doctor`.",
  failback_paused: "Find the cause in the node's log and network. `tumen rebalance` ends the pause.",
  voters_slow: "Check the network and the disks of the voters, or lengthen the lease with `tumen cluster set lease`.",
  partitions_lost: "Start the nodes that have the data. If they are permanently lost, run `tumen partition accept-loss`.",
  partitions_unserved: "Start a node that has a replica of these partitions.",
  partitions_stalled: "Start the missing replicas. `tumen partition show` lists them. If they are permanently lost, run `tumen partition accept-loss`.",
  partitions_opening: "`tumen partition show` lists the nodes that these partitions are waiting for.",
  single_replica: "Bring missing nodes back, or add nodes.",
  writes_maybe_lost: "Check the last writes before the failover, takeover or power failure, then run `tumen partition acknowledge`.",
  copies_missing: "Bring missing nodes back, or add nodes.",
  copies_joining: "Wait. `tumen partitions --moves` shows the progress.",
  copies_behind: "Check the CPU, disk and network of the slow replica.",
  writes_refused: "Send fewer writes, and check the replicas of this partition.",
  primaries_uneven: "Run `tumen rebalance`.",
  copies_uneven: "Run `tumen rebalance`.",
  messages_stuck: "`tumen messages failing` shows the errors. Deploy a fix, or skip the message.",
  projection_stuck: "If the projection fails, `tumen messages failing` shows why. If it is missing on a node, finish the deploy, and check what `enabled` reads on that node.",
  dead_letters: "List the dead letters with `tumen messages dead`, then retry or drop them.",
  indexes_not_ready: "Wait until the index is built. `tumen status` shows the progress, and any entity that blocks the build.",
  entities_unreadable: "Deploy a version that can read these entities, or use `tumen entity show` and `tumen entity delete`.",
  actor_blocking: "tumen can't abort code that blocks a thread. Move a handler's long work to another thread, and let that work check `is_stopping()`. If the code never returns, restart its node.",
  actor_stuck: "Find out what the handler is waiting for, or run `tumen actors restart child NAME` (or `worker`, or `entity`). You can also set `restart_after` or a longer `stuck_after` for this kind of actor.",
  actor_keeps_failing: "Fix the cause or deploy a fix. This warning clears once the failures stop. A run that hangs never fails by itself: `tumen actors restart child NAME` aborts it, and a watchdog (`task_watchdog`) does so automatically.",
  actor_overloaded: "Send less to this actor, or make its handlers faster. If many actors are overloaded, check any pool or service that they share. `tumen top` shows their load. If handlers call this actor after they have changed state, as in a transfer, a rejected call leaves their work half done. To prevent that, name a limit on those handlers, or let them send it a message.",
  actor_fails_to_start: "Fix the cause. The cluster retries the start, unless the actor already runs on another node. To retry now, run `tumen actors restart kind KIND`.",
  actor_given_up: "Fix the cause and run `tumen actors restart kind KIND`.",
  actor_state_dropped: "`tumen children states` lists the children. Restore a backup if you need their state, then run `tumen children dismiss`. A warning about a lost handover clears automatically after 10 minutes.",
  actor_near_limit: "Reduce what the actor keeps, or spread it over more actors. At the limit, tumen rejects further additions, even while the actor starts.",
  actor_undeclared: "Declare the actor again, or delete it. `tumen actors` shows the command for each actor.",
  actor_stopped: "Start it with `tumen actors restart child NAME`, or deploy a version that does not declare it. To stop a job for a while, use `tumen jobs pause`.",
  actor_lacks_kind: "Register the kind on that node, or drain the node.",
  actor_waits_for_node: "Start a node with these labels, or deploy a version that doesn't require them. `tumen actors` lists all waiting actors.",
  actor_crashes_node: "Deploy a fix. `tumen actors restart kind KIND` lets the code run again.",
  kind_undeclared: "Register the kind again to use its data, or delete the data with `tumen kinds delete`.",
  replicas_differed: "Change the state only in apply, and let apply use nothing but the state and the change.",
  snapshots_failing: "If a field is named, deploy a type that reads what it writes. Otherwise see the node's log.",
  unknown_data: "Deploy a version that can read the data. The log shows which kind of worker has it.",
  replicas_damaged: "Wait: the node repairs the files automatically. Check its disk if damage recurs.",
  disk_unreadable: "Check the disk of this node. The data may be intact, and the node keeps retrying.",
  rows_unavailable: "Start or upgrade the listed nodes, which may have these rows.",
  rows_lost: "If you have a copy of the file, put it back. Otherwise `tumen partition accept-loss --all --dry-run` shows which rows would be discarded.",
  keys_full: "Wait until older idempotency keys expire, or lower `idempotency_retention`. Run `tumen cluster upgrade` if the cluster still has an old data format.",
  restore_abandoned: "Restore a whole backup, or keep the current data with `tumen restore --accept`.",
  restore_unfinished: "Run the same `tumen restore` command again to continue, or cancel the restore with `tumen restore --abandon`.",
  calls_failing: "`tumen doctor` shows whether the cause is a network link, a node or a kind of actor.",
  work_failing: "Fix the cause of the error. This warning clears at the next success, or about a minute after the last failure of an endless task. For a job, `tumen jobs show NAME` lists the runs, and `tumen jobs run NAME` repeats a failed run.",
  clock_skewed: "Repair the time synchronisation on that machine.",
  node_left: "Stop this process, and remove its address from `join` on the other nodes.",
  directory_low: "Delete the kept states of children with `tumen children delete-states`, let them expire with `keep_state_for`, or remove unused metadata.",
  http_connections_full: "Raise `http_connections` and the limit of open files, or add nodes.",
  data_dir_temporary: "Set `data_dir` to a directory on a volume, or set `memory_only` to accept the loss.",
  certificate_expires: "Replace the node's certificate files before they expire. The node reloads them automatically.",
  certificate_expired: "Replace the node's certificate files. The node reloads them automatically.",
  zones_shared: "Run `tumen rebalance`, or add nodes in other zones.",
};

const withCode = (text) => text.split("`").map((part, at) => (at % 2 ? element("code", {}, part) : part));
const reason = (status, message, advice) =>
  element("li", {}, element("p", { class: status }, message), element("p", { class: "muted" }, ...withCode(advice)));
const violators = (loads) => Object.keys(loads).filter((name) => loads[name].violations > 0);

export function showHealth({ cluster, health, loads, format }) {
  const up = cluster.nodes.filter((node) => node.state === "up").length;
  const { total, critical } = health.partitions;
  show("summary", figure(`${up}/${cluster.nodes.length}`, "nodes up"), figure(`${number(total - critical)}/${number(total)}`, "partitions served"));
  const report = "This is a bug in tumen. Save that node's response to `GET /invariants` and the logs, and report it.";
  // A missing node is the cause of most other reasons.
  const rank = ({ status, node }) => (status === "critical" ? 0 : node ? 1 : 2);
  const sorted = health.reasons.toSorted((a, b) => rank(a) - rank(b));
  const reasons = [
    ...violators(loads).map((name) => reason("critical", `${name} has seen a violated invariant`, report)),
    ...sorted.map(({ status, message, code }) => reason(status, message, ADVICE[code] ?? "Run `tumen doctor`.")),
  ];
  const unheard = cluster.nodes.filter((node) => node.state === "unheard");
  if (unheard.length > 0) {
    const others = unheard.length > 1 ? ` and ${counted(unheard.length - 1, "other node")}` : "";
    reasons.push(reason("degraded", `There is no report from ${unheard[0].name}${others}.`, "If this lasts, run `tumen doctor`."));
  }
  const idle = cluster.nodes.length === 1 ? "This is the only node, so no other node has a replica of its data." : format.advice ? "" : "There is nothing to do.";
  if (reasons.length === 0) reasons.push(reason("healthy", "Everything is served.", idle));
  const behind = format.format === format.newest ? `The cluster's version is still ${format.cluster_version}.` : `The data format is still ${format.format}.`;
  if (format.advice) reasons.push(reason("", behind, format.advice));
  show("reasons", ...reasons);
}

export function showInvariants({ invariants, loads, source }) {
  const total = Object.values(loads).reduce((sum, load) => sum + load.violations, 0);
  show("invariants-summary", `Invariants: ${counted(total, "violation")} on ${counted(Object.keys(loads).length, "node")}`);
  byId("invariants-summary").className = total > 0 ? "critical" : "";
  const rows = Object.entries(invariants.invariants).map(([name, { observations, violations }]) => [
    name.replaceAll("_", " "),
    number(observations),
    number(violations),
  ]);
  showTable("invariants", ["Invariant", `Checks by ${source.name}`, "Violations"], rows);
  show("violations", ...invariants.seen.map(({ invariant, seen }) => `${invariant}: ${seen}\n`));
}
