// The reasons why the cluster isn't healthy, each with what to do, and the invariants.

import { byId, counted, element, figure, number, show, showTable } from "./dom.js";

/** Advice by the code of a reason. Text between backticks is a command or a flag. */
const ADVICE = {
  no_plan: "Start the other nodes. `tumen doctor` names what this one waits for.",
  not_member: "Wait for the leader to admit this node. If it doesn't, run `tumen doctor`.",
  no_leader: "Start or reconnect a majority of the voters.",
  no_lease: "Start or reconnect a majority of the voters. If they are permanently lost, run `tumen cluster recover`.",
  two_clusters: "Save the data of the cluster that you give up with `tumen backup` first.",
  node_lost: "Start it again, or check its network. After `--rebuild-after` other nodes replace its replicas.",
  node_away: "Start it within `--rejoin-grace`, and no data moves.",
  node_silent: "It is replaced unless it answers within `silence_grace`. Check its load, and the network to it.",
  node_unreachable: "Check its process, and the network to it.",
  link_cut: "Check the network and the firewalls between the two nodes. They connect again by themselves.",
  arbiter_failing: "Repair the arbiter or this node's access to it. The cluster then continues by itself.",
  arbiter_paused: "Repair the arbiter. The cluster then continues by itself, so do not recover it.",
  arbiter_waiting: "Check that the nodes reach each other.",
  arbiter_data_at_risk: "Set `data_dir`, or run more nodes and replace them one by one. `arbiter_may_lose_data` accepts the risk.",
  arbiter_off: "Finish the deploy that adds or removes the arbiter.",
  arbiter_went_back: "Keep the record from deletion, and replicate its store synchronously.",
  arbiter_copy_behind: "Keep a node running until the copy is stored again. The leader's log has the reason.",
  arbiter_copy_large: "Remove children or metadata that you no longer need, before the copy exceeds the arbiter's limit.",
  arbiter_takeover: "Check what your application changed last. This notice ends after 10 minutes.",
  disk_slow: "Check the disk of this node. Elections and failovers take longer meanwhile.",
  disk_stalled: "Check the disk of this node. If it stays stalled, kill the node and replace the disk.",
  disk_low: "Delete data, enlarge the disk or `disk_limit`, or add nodes, before writes are refused.",
  disk_full: "Delete data, enlarge the disk or `disk_limit`, or add nodes. Writes resume by themselves.",
  memory_low: "Delete data, give the node more memory, or add nodes, before writes are refused.",
  memory_full: "Delete data, give the node more memory, or add nodes. Writes resume by themselves.",
  node_restarted: "Wait for the leader to admit it. If it doesn't, run `tumen doctor`.",
  failback_paused: "Find the cause in the node's log and network. `tumen rebalance` ends the pause.",
  voters_slow: "Check the network and the disks of the voters, or lengthen the lease with `tumen cluster set lease`.",
  partitions_lost: "Start the nodes that have the data. If they are permanently lost, run `tumen partition accept-loss`.",
  partitions_unserved: "Start a node that has a replica of these partitions.",
  partitions_stalled: "Start the missing replicas. `tumen partition show` lists them. If they are permanently lost, run `tumen partition accept-loss`.",
  partitions_opening: "`tumen partition show` lists the nodes that they wait for.",
  single_replica: "Bring missing nodes back, or add nodes.",
  writes_maybe_lost: "Check the last writes before the power cut, then run `tumen partition acknowledge`.",
  copies_missing: "Bring missing nodes back, or add nodes.",
  copies_joining: "Wait. `tumen partitions --moves` shows the progress.",
  copies_behind: "Check the CPU, disk and network of the slow replica.",
  writes_refused: "Lower the rate of writes, and check the replicas of this partition.",
  primaries_uneven: "Run `tumen rebalance`.",
  copies_uneven: "Run `tumen rebalance`.",
  messages_stuck: "`tumen messages failing` shows the errors. Deploy a fix, or skip the message.",
  projection_stuck: "If it fails, `tumen messages failing` shows why. If a node lacks it, finish the deploy, and check what `enabled` reads on that node.",
  dead_letters: "Read them with `tumen messages dead`, then retry or drop them.",
  indexes_not_ready: "Wait for the build. `tumen status` shows its progress, and names an entity that stops it.",
  entities_unreadable: "Deploy a version that reads them, or use `tumen entity show` and `tumen entity delete`.",
  actor_blocking: "Move blocking work to `spawn_blocking`. If the handler never returns, restart its node.",
  actor_stuck: "Find what it waits for, or run `tumen actors restart child NAME` (or `worker`, or `entity`). Its kind can set `restart_after`, or a longer `stuck_after`.",
  actor_keeps_failing: "Fix the cause or deploy a fix. The report ends by itself after the last failure.",
  actor_overloaded: "Send less to this actor, or make its handlers faster. If many actors are overloaded, check a pool or service that they share. `tumen top` shows their load. If handlers call it after a change, as in a transfer, its refusals leave their work half done: name a limit on those handlers, or let them send it a message.",
  actor_fails_to_start: "Fix the cause. The cluster retries the start. To retry now, run `tumen actors restart kind KIND`.",
  actor_given_up: "Fix the cause and run `tumen actors restart kind KIND`.",
  actor_state_dropped: "`tumen children states` lists the children. Restore a backup if you need their state, then run `tumen children dismiss`. The report of a lost handover ends by itself after 10 minutes.",
  actor_undeclared: "Declare it again, or delete it. `tumen actors` has the command for each.",
  actor_lacks_kind: "Register the kind on that node, or drain the node.",
  actor_waits_for_node: "Start a node with these labels, or deploy without them. `tumen actors` lists all that wait.",
  actor_crashes_node: "Deploy a fix. `tumen actors restart kind KIND` lets the code run again.",
  unknown_data: "Deploy a version that knows the data. The log names its kind.",
  replicas_damaged: "Wait: the node repairs them by itself. Check its disk if damage recurs.",
  disk_unreadable: "Check the disk of this node. The data may be intact, and the node keeps retrying.",
  rows_unavailable: "Start or upgrade the named nodes, which may have these rows.",
  rows_lost: "Put the file back, or see what would be given up with `tumen partition accept-loss --all --dry-run`.",
  keys_full: "Wait until older idempotency keys expire, or lower `idempotency_retention`. Run `tumen cluster upgrade` if the cluster still has an old data format.",
  restore_abandoned: "Restore a backup again, or keep the present data with `tumen restore --accept`.",
  restore_unfinished: "Run the same `tumen restore` again to continue, or `tumen restore --abandon`.",
  calls_failing: "`tumen doctor` says whether a link, a node or a kind is at fault.",
  work_failing: "Fix the cause of the error. The report ends at the next success.",
  clock_skewed: "Repair the time synchronisation on that machine.",
  node_left: "End this process, and remove its address from `join` on the other nodes.",
  directory_low: "Delete kept states with tumen children delete-states, or remove unused metadata.",
  http_connections_full: "Raise http_connections and the limit of open files, or add nodes.",
  certificate_expires: "Replace the node's certificate files before they end. The node reloads them by itself.",
  certificate_expired: "Replace the node's certificate files. The node reloads them by itself.",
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
  const report = "This is a bug in tumen. Save `GET /invariants` of that node and the logs, and report it.";
  // A missing node is the cause of most other reasons.
  const rank = ({ status, node }) => (status === "critical" ? 0 : node ? 1 : 2);
  const sorted = health.reasons.toSorted((a, b) => rank(a) - rank(b));
  const reasons = [
    ...violators(loads).map((name) => reason("critical", `${name} has seen a violated invariant`, report)),
    ...sorted.map(({ status, message, code }) => reason(status, message, ADVICE[code] ?? "Run `tumen doctor`.")),
  ];
  const idle = cluster.nodes.length === 1 ? "This is the only node, so no other has a replica of its data." : format.advice ? "" : "There is nothing to do.";
  if (reasons.length === 0) reasons.push(reason("healthy", "Everything is served.", idle));
  if (format.advice) reasons.push(reason("", `The data format is still ${format.format}.`, format.advice));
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
