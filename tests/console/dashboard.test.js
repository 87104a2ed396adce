// The dashboard in a browser. Run it with `.ci/console`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { test } from "node:test";

import { freeAddresses, startCluster } from "./cluster.js";
import { checkViews, eventually, open, shows, start, TOKEN } from "./support.js";

const get = async (url) => (await fetch(url, { headers: { authorization: `Bearer ${TOKEN}` } })).json();
const source = (path) => readFileSync(new URL(`../../${path}`, import.meta.url), "utf8");

async function listen(handler) {
  const server = createServer(handler).listen(0, "127.0.0.1");
  await once(server, "listening");
  return [server, `127.0.0.1:${server.address().port}`];
}

/** Waits until table and map equal what a node's own routes return. `condition` checks the numbers of primaries. */
function matchesApi(page, node, condition = () => {}) {
  return eventually(async () => {
    const [{ nodes }, { partitions }] = [await get(`http://${node}/cluster`), await get(`http://${node}/partitions`)];
    const { rows, primaries } = await page.evaluate(() => {
      const cells = document.querySelector("#cells .primary").getAttribute("d").matchAll(/M\d+ (\d+)/g);
      return {
        rows: [...document.querySelectorAll("#nodes tbody tr")].map(({ cells }) => [0, 1, 4].map((at) => cells[at].innerText)),
        primaries: [...cells].map(([, row]) => document.getElementById("map-nodes").children[row].innerText),
      };
    });
    assert.deepEqual(primaries, partitions.map((partition) => partition.primary_node));
    const led = (name) => primaries.filter((primary) => primary === name).length;
    assert.deepEqual(rows.sort(), nodes.map(({ name, state }) => [name, state, `${led(name)}`]));
    condition(led);
  });
}

test("the buttons of the demonstration break and heal a cluster, and the page follows the API", async (t) => {
  const demo = start(t, "tumen", ["demo"]);
  const url = await eventually(() => demo.output.match(/dashboard: (\S+)\n/)[1]);
  const [page, witness] = [await open(t, url), (await get(`${url}demo`)).nodes[1].http];
  const press = (name) => page.getByRole("button", { name, exact: true }).click();
  /** Waits for an audit that begins after this moment. It and all earlier ones must have found the opening total. */
  const audited = async () => {
    const { audits } = await get(`${url}demo/bank`);
    await eventually(async () => assert.ok(parseInt(await page.innerText("#bank-audits")) > audits + 1));
    assert.match(await page.innerText("#bank"), /\s(\d+) of \1 audits found the opening total.*\s100,000 total/s);
  };
  const healed = async (node) => {
    await matchesApi(page, witness, (led) => assert.ok(led(node) >= 16));
    await audited();
    await shows(page, "status", /healthy/);
    await shows(page, "legend", /64 primary\s+128 replica\s+0 joining\s+0 moving\s+0 replica offline/);
  };
  await press("Start load");
  await shows(page, "rate", /[1-9][\d,]* in all/);
  await shows(page, "latency", /\d ms p50/);

  // The page follows the stream of node-1.
  await Promise.all([page.locator("#moves path").first().waitFor({ state: "attached" }), press("Kill node-1")]);
  await matchesApi(page, witness, (led) => assert.equal(led("node-1"), 0));
  await shows(page, "reasons", /node-1 is lost\s+Start the node again/);
  await shows(page, "margin", /^One more failure would stop the cluster.*\nReason: the majority of 3 voters/);
  await shows(page, "timeline", /Failover of \d+ partitions from node-1/);
  await shows(page, "results", /(running[^\t]*\s+node-[23].*){3}/s);
  await audited();
  await shows(page, "bank-total", /[1-9][\d,]* under way/);
  await checkViews(page, "3-nodes");
  // Once the cluster has removed the node, its busy replicas join after the last snapshot.
  await shows(page, "legend", /\s0 replica offline/);
  await press("Heal node-1");
  await healed("node-1");

  for (const [button, node] of [["Freeze", "node-1"], ["Cut off", "node-3"], ["Drain", "node-3"]]) {
    await press(`${button} ${node}`);
    await matchesApi(page, witness, (led) => assert.equal(led(node), 0));
    await press(`Heal ${node}`);
    await healed(node);
  }
  await press("Stop load");
  await press("Add node");
  await healed("node-4");

  await page.locator("#map").focus();
  for (const key of ["End", "ArrowLeft"]) await page.keyboard.press(key);
  assert.match(await page.getAttribute("#map", "aria-valuetext"), /^partition-62, epoch \d+: primary on node-/);
  const foreign = await fetch(`${url}demo?action=kill&node=node-1`, { method: "POST", headers: { origin: "http://other.example" } });
  assert.equal(foreign.status, 403);
  await shows(page, "invariants-summary", /0 violations on 4 nodes/);
  assert.deepEqual(page.faults, []);
});

test("the observer shows a crashed loop, a restarted singleton and a stuck one", async (t) => {
  const demo = start(t, "tumen", ["demo"]);
  const page = await open(t, await eventually(() => demo.output.match(/dashboard: (\S+)\n/)[1]));
  const press = (name) => page.getByRole("button", { name }).first().click();
  await shows(page, "tree", /Membership.*AssignmentCoordinator.*PartitionManager.*worker reader × 2\d.*Router/s);
  await press("Crash a worker's loop");
  await shows(page, "actor-result", /one reader panics/);
  await shows(page, "tree", /partition-\d+\s+\d+\s+1\s+[^\n]*a button has crashed the loop\s+task follow/);
  await press("Crash the singleton");
  await shows(page, "tree", /reporter\s+\d+\s+1\s+[^\n]*a button has crashed the reporter\s+task clock/);
  await press("Hang the singleton");
  await shows(page, "actor-result", /reporter hangs/);
  const { nodes } = await get(`${page.url()}demo`);
  const call = () => fetch(`http://${nodes[0].http}/children/reporter/reporter/sabotage`, { method: "POST", body: '{"hangs": true}' });
  const waiting = Promise.allSettled([call(), call()]);
  await shows(page, "tree", /reporter\s+stuck\s+[1-9]\d*\s+message \S*export\s+\d+ s/);
  await shows(page, "tree-note", /^1 troubled actor$/);
  await page.locator("#observer").screenshot({ path: `${process.env.TARGET_DIR}/screenshots/observer.png`, caret: "initial" });
  await waiting;
  await checkViews(page, "observer");
  await shows(page, "tree", /did not return within 20s/);
  await page.getByLabel("Filter actors").fill("mailer");
  await shows(page, "tree", /^(?!.*reporter).*child echo × 1.*mailer/s);
  await press("child echo");
  await shows(page, "tree", /^(?!.*mailer)/s);
  assert.deepEqual(page.faults, []);
});

test("a node's own page asks for the token, searches, and survives a freeze", async (t) => {
  const [probe, address] = await listen();
  probe.close();
  const [url, token, markup] = [`http://${address}/`, "a-token-for-the-test", "<img src=x onerror=alert(1)>"];
  const node = start(t, "examples/cart", [], { HTTP_ADDR: address, TUMEN_LISTEN: "127.0.0.1:0", TUMEN_HTTP_TOKEN: token });
  const send = (method, path, body) =>
    eventually(async () => assert.ok((await fetch(url + path, { method, body, headers: { authorization: `Bearer ${token}` } })).ok));
  await send("GET", "ready");
  for (const key of ["tea", markup]) await send("POST", `entities/stock/${encodeURIComponent(key)}/supply`, '{"count": 7}');
  const page = await open(t, url);
  for (const [typed, id, pattern] of [["wrong", "connection", /does not accept/], [token, "nodes", /node-1/]]) {
    await page.getByLabel("HTTP token").fill(typed);
    await page.keyboard.press("Enter");
    await shows(page, id, pattern);
  }
  assert.ok(await page.isHidden("#playground") && await page.isHidden("#bank"));
  await page.selectOption("#subject", "Configuration");
  await send("PUT", "config/limit", "18446744073709551615");
  await shows(page, "results", /limit\s+configuration, version \d+\s+18446744073709551615/);
  await page.selectOption("#subject", "Settings of this node");
  await shows(page, "results", /http_token\s+setting\s+redacted/);
  await page.selectOption("#subject", "Entities: stock");
  await shows(page, "found", /^2 results/);
  await page.selectOption("#subject", "All subjects");
  await page.fill("#prefix", "  <img ");
  await shows(page, "results", /entity stock.*<img\s+key of a worker or store\s+partition-\d+\s+node-1/s);
  await shows(page, "found", /^2 results\.$/);
  await page.locator("#results").getByRole("button", { name: markup }).click();
  await shows(page, "entity", /"left": 7/);
  await shows(page, "entity-facts", /Node\s+node-1\s+Partition\s+partition-\d+\s+Size\s+[1-9]\d* bytes\s+Waiting messages\s+0\s+Reminders\s+none/);
  await eventually(async () => {
    await send("POST", `entities/stock/${encodeURIComponent(markup)}/supply`, '{"count": 1}');
    assert.ok((await page.innerText("#top tbody tr")).startsWith(markup));
  });
  await shows(page, "entity", /"left": ([89]|\d\d)/);
  await shows(page, "top", /stock\s+node-1\s+\d/);
  await page.selectOption("#top-list", "Methods");
  await eventually(async () => {
    await send("POST", "entities/stock/tea/supply", '{"count": 1}');
    assert.match(await page.innerText("#top"), /stock\.supply\s+entity stock\s+node-1\s+\d/);
  });
  await shows(page, "nodes", /\s\d+ %/);
  await shows(page, "status", /healthy/);
  await checkViews(page, "entity");
  assert.equal(await page.locator("img").count(), 0);

  node.kill("SIGSTOP");
  await shows(page, "connection", /the node is silent/);
  for (const id of ["health", "observer", "busiest", "nodes-panel", "search-panel", "entity-panel"]) {
    await shows(page, id, /Not up to date: .*last current \d+ s ago/);
  }
  assert.doesNotMatch(await page.innerText("#health"), /Everything is served/);
  await checkViews(page, "stale");
  node.kill("SIGCONT");
  await shows(page, "status", /healthy/);
  await eventually(async () => assert.equal(await page.locator(".stale").count(), 0));

  await page.goto(`${url}dashboard/`);
  await shows(page, "nodes", /node-1/);
  assert.deepEqual(page.faults, []);
});

/** A made-up frame. A hundred processes would need more than a small machine has. */
function frameOf100Nodes(seconds) {
  const name = (at) => `node-${(at % 100) + 1}`;
  const nodes = Array.from({ length: 100 }, (_, at) => ({ name: name(at), state: at === 41 ? "lost" : "up", votes: at < 5, zone: `zone-${at % 3}` }));
  const roleOn = (node, rank) => ({ "node-42": "lost", "node-100": "joining" })[node] ?? (rank === 0 ? "primary" : "replica");
  const roles = (at) => [0, 1, 2].map((rank) => name(at * 37 + rank * (1 + (at % 31)))).map((node, rank) => [node, roleOn(node, rank)]);
  const totals = { seconds, buckets: [900 * seconds, 100 * seconds, 0], requests: 1000 * seconds, cpu_seconds: seconds / 10 };
  totals.bucket_sums_us = [900 * 500 * seconds, 100 * 1200 * seconds, 0];
  const load = { ...totals, boot: "1", errors: 0, fullness: 0.93, lag: 3, waiting: 0, resident_bytes: 9e7, violations: 0, receiving: [] };
  return {
    now: Date.now(),
    events: seconds === 0 ? [[Date.now(), { event: "node_down", node: "node-42", reason: "lost" }]] : [],
    source: { name: "node-1", bounds_us: [900, 1900], kinds: [] },
    cluster: { name: "large", mode: "sync", version: 7, term: 1, leader: "node-1", nodes },
    map: Array.from({ length: 512 }, (_, at) => [`partition-${at}`, 1, roles(at)]),
    health: { status: "degraded", reasons: [{ code: "node_lost", status: "degraded", message: "node-42 is lost" }], partitions: { critical: 0, total: 512 } },
    format: { format: 2, newest: 3, older_nodes: [], advice: "run `tumen cluster upgrade`" },
    invariants: { invariants: {}, seen: [] },
    loads: Object.fromEntries(nodes.filter(({ state }) => state === "up").map((node) => [node.name, load])),
  };
}

const TREE_ENTRY = { kind: "", actors: null, mailbox: null, handling: null, handling_ms: null, troubled: 0, restarts: 0, below: [], omitted: 0 };
const MADE_UP_TREE = {
  nodes: [{ node: "node-42", root: null, error: "it is unreachable" }],
  shards: { ...TREE_ENTRY, role: "runtime", name: "Shards", below: [{ ...TREE_ENTRY, role: "set", name: "orders", actors: 12, handling: "resizing" }] },
};

const TOP_ENTRY = { role: "worker", kind: "cache", node: "node-7", per_second: 1500, busy: 0.5, wait_ms: 2.5, refused_per_second: 40 };
const madeUpTop = (url) => ({
  nodes: [{ node: "node-42", error: "it is unreachable" }],
  actors: [{ ...TOP_ENTRY, name: url.endsWith("sort=wait") ? "partition-9" : "partition-3" }],
  keys: [{ ...TOP_ENTRY, name: "<b>tea</b>", actor: "partition-3", wait_ms: null }],
  methods: [{ ...TOP_ENTRY, name: "cache.get", busy: 12 }],
});

const MADE_UP_PROJECTION = { name: "cart.sales", lag_ms: 2500, waiting: 1200, failing: 3, started: 60, partitions: 64, reason: "it is starting over" };

/** Opens the page of a made-up node. `stream` answers each request for its frames, and `routes` those for their paths. */
async function openMadeUp(t, stream, routes = {}) {
  const [server, address] = await listen(({ url }, response) => {
    const route = routes[url.split("?")[0]];
    if (route) return route(response);
    if (url.startsWith("/config")) return response.end('{"values": []}');
    if (url.startsWith("/children")) return response.end('{"children": []}');
    if (url.startsWith("/cluster/tree")) return response.end(JSON.stringify(MADE_UP_TREE));
    if (url.startsWith("/cluster/jobs")) return response.end('{"jobs": []}');
    if (url.startsWith("/cluster/margin")) return response.end('{"message": "any one zone may stop"}');
    if (url.startsWith("/backup/last")) return response.end('{"age_ms": 7200000}');
    if (url.startsWith("/cluster/projections")) return response.end(JSON.stringify({ projections: [MADE_UP_PROJECTION] }));
    if (url.startsWith("/cluster/top")) return response.end(JSON.stringify(madeUpTop(url)));
    if (url !== "/console/stream") {
      const file = url === "/" ? "/console/index.html" : url;
      return response.setHeader("content-type", `text/${file.split(".")[1].replace("js", "javascript")}`).end(source(`src/http/health${file}`));
    }
    stream(response);
  });
  t.after(() => server.close().closeAllConnections());
  return open(t, `http://${address}/`);
}

const sendFrame = (response, frame) => response.write(`data: ${JSON.stringify(frame)}\n\n`);

/** Sends the frame that `frameAt` returns for each second. */
const eachSecond = (frameAt) => (response) => {
  let seconds = 0;
  const timer = setInterval(() => sendFrame(response, frameAt(seconds++)), 1000);
  response.on("close", () => clearInterval(timer));
};

test("the page reconnects after 410 and 503, and shows 100 nodes", async (t) => {
  const refusals = [410, 503];
  const page = await openMadeUp(t, (response) => {
    if (refusals.length > 0) return response.writeHead(refusals.shift()).end();
    eachSecond(frameOf100Nodes)(response);
  });
  await shows(page, "rate", /99,000 in all/);
  await shows(page, "rate-chart", /^100,000\s+50,000\s+0\s+\d+ s ago\s+\d+ s ago\s+now$/);
  await shows(page, "latency-chart", /^2 ms\s+1 ms\s+0\s/);
  // No call took longer than 1.2 ms, although its bucket ends at 1.9 ms.
  await shows(page, "latency", /0.5 ms p50\s+0.5 ms p90\s+1.2 ms p99/);
  await shows(page, "legend", /[1-9]\d* replica offline/);
  assert.match(await page.innerText("#nodes tbody tr"), /^node-42\s+lost/);
  await shows(page, "margin", /^Margin: any one zone may stop\.$/);
  await shows(page, "backup", /backup.* 2 h/);
  await shows(page, "projections-table", /cart.sales\s+2.5\s+1,200\s+3\s+60 of 64: it is starting over/);
  await shows(page, "reasons", /format is still 2.\s+run tumen cluster upgrade/);
  await shows(page, "tree", /node-42\s+no answer\s+it is unreachable/);
  await shows(page, "tree", /Shards\s+set orders × 12\s+resizing/);
  await checkViews(page, "100-nodes");
  await page.getByLabel("Filter nodes").fill("zone-0");
  assert.equal(await page.locator("#nodes tbody tr").count(), 34);
  assert.deepEqual(page.faults, []);
});

test("the page lists the busiest actors, keys and methods, and how full each node is", async (t) => {
  const page = await openMadeUp(t, (response) => sendFrame(response, frameOf100Nodes(1)));
  await shows(page, "nodes", /node-1\s[^\n]*\s93 %/);
  await shows(page, "top", /partition-3\s+worker cache\s+node-7\s+1,500\s+50 %\s+2.5\s+40/);
  await shows(page, "top-note", /Without 1 node \(node-42: it is unreachable\)/);

  await page.selectOption("#top-sort", "By wait");
  await shows(page, "top", /partition-9/);
  await page.selectOption("#top-list", "keys");
  await shows(page, "top", /<b>tea<\/b>\s+worker cache, partition-3.*50 %\s+–/s);
  await page.selectOption("#top-list", "methods");
  await shows(page, "top", /cache.get.*1,200 %/s);
  assert.deepEqual(page.faults, []);
});

test("a failover has its arrow although a frame has shown the primary as lost", async (t) => {
  const steps = [["node-1", "primary"], ["node-1", "lost"], ["node-2", "primary"]];
  const page = await openMadeUp(t, (response) => {
    // A steady flow of frames would keep a slow browser busy. The page reconnects after a silence, so the steps still repeat.
    for (const [seconds, step] of steps.entries()) {
      sendFrame(response, { ...frameOf100Nodes(seconds), map: [["partition-0", 1, [step]]] });
    }
  });
  await page.locator('#moves path[d^="M0.5 0.5V"]').first().waitFor({ state: "attached" });
  assert.deepEqual(page.faults, []);
});

function healthyFrame(seconds) {
  const frame = frameOf100Nodes(seconds);
  const nodes = frame.cluster.nodes.slice(0, 3);
  return { ...frame, cluster: { ...frame.cluster, nodes }, map: [], health: { ...frame.health, status: "healthy", reasons: [] } };
}

test("a panel says so if its response has a caveat, fails or is late", async (t) => {
  const name = `Иван "${"long-".repeat(20)}" 17`;
  const children = [{ name, kind: "cart", state: "running", node: "node-2", restarts: 0 }];
  const routes = {
    "/children": (response) => response.setHeader("x-tumen-caveat", "cut_off").end(JSON.stringify({ children })),
    "/cluster/jobs": (response) => response.writeHead(503).end('{"error": {"message": "no directory"}}'),
    "/cluster/tree": () => {},
  };
  const page = await openMadeUp(t, eachSecond(healthyFrame), routes);
  await shows(page, "search-panel", /Not up to date: this node cannot reach a majority.*Иван "long.*….*" 17\s+child cart\s+running/s);
  assert.equal(await page.getAttribute("#results [title]", "title"), name);
  await shows(page, "jobs", /Not up to date: no directory/);
  assert.ok(await page.isVisible("#jobs"));
  await shows(page, "observer", /Not up to date: the node is slow/);
  assert.deepEqual(page.faults, []);
});

test("a node without a report is not up, and the cluster is not healthy", async (t) => {
  let reporting = ["node-1"];
  const frameAt = (seconds) => {
    const frame = healthyFrame(seconds);
    return { ...frame, loads: Object.fromEntries(reporting.map((name) => [name, frame.loads[name]])) };
  };
  const page = await openMadeUp(t, eachSecond(frameAt));
  await shows(page, "health", /1\/3 nodes up.*no report from node-2 and 1 other node/s);
  await shows(page, "status", /unknown/);

  reporting = ["node-1", "node-2", "node-3"];
  await shows(page, "health", /3\/3 nodes up.*Everything is served/s);
  await shows(page, "status", /healthy/);
});

test("failing jobs come first, with their last run, and a phone shows their error", async (t) => {
  const job = { form: "scheduled", schedule: "every 1 h", shards: null, nodes: ["node-1"], last_success_ms: null, next_run_ms: null, now_ms: 9000 };
  const last_error = `shard 3: ${"the upstream has rejected the connection; ".repeat(3)}`;
  const jobs = [
    { ...job, name: "a-nightly-report-for-all-customers", state: "idle", last_error: null, history: [] },
    { ...job, name: "z", state: "failing", last_error, history: [{ end_ms: 2000, outcome: "node_lost" }] },
  ];
  const page = await openMadeUp(t, eachSecond(healthyFrame), { "/cluster/jobs": (response) => response.end(JSON.stringify({ jobs })) });
  await shows(page, "jobs-table", /z\s+failing\s+shard 3.*node lost 7 s ago.*a-nightly/s);

  await page.setViewportSize({ width: 375, height: 900 });
  const [{ x, width }, frame] = [await page.locator("#jobs-table td").first().boundingBox(), await page.locator("#jobs .scroll").boundingBox()];
  assert.ok(x + width <= frame.x + frame.width);
});

test("the login form returns after a token with the wrong role, and after a revoked one", async (t) => {
  let status = 403;
  let stream;
  const page = await openMadeUp(t, (response) => {
    if (status !== 200) return response.writeHead(status).end('{"error": {"message": "it lacks the role read"}}');
    eachSecond(healthyFrame)((stream = response));
  });
  await shows(page, "connection", /lacks the role read/);
  await page.reload();

  status = 200;
  await page.getByLabel("HTTP token").fill("a-token");
  await page.keyboard.press("Enter");
  await shows(page, "nodes", /node-1/);

  status = 401;
  stream.destroy();
  await page.locator("#login").waitFor();
  assert.ok(await page.isHidden("#panels"));
});

test("a restarted node lists no event from before its start", async (t) => {
  const cluster = await startCluster(t, "cart");
  assert.ok((await fetch(`${cluster.urls[0]}config/limit`, { method: "PUT", body: "7" })).ok);
  for (const at of [2, 1, 0]) await cluster.end(at, "SIGKILL");
  cluster.launch(0);
  await eventually(() => get(`${cluster.urls[0]}health`));

  const page = await open(t, cluster.urls[0]);
  await shows(page, "status", /critical/);
  await shows(page, "nodes-panel", /Not up to date/);
  assert.doesNotMatch(await page.innerText("#timeline"), /is up|changed/);
  for (const at of [1, 2]) cluster.launch(at);
  await shows(page, "timeline", /node-1 is up/);
  assert.doesNotMatch(await page.innerText("#timeline"), /Configuration/);
});

test("every health reason has advice", () => {
  const codes = source("core/cluster/health/reason/facts.rs").replaceAll(/\.with\("\w+"/g, "").match(/(?<=")\w+(?=")/g);
  assert.deepEqual(codes.filter((code) => !source("src/http/health/console/health.js").includes(` ${code}: "`)), []);
});

test("the table of jobs marks a failing job, and follows the commands", async (t) => {
  const [listenAt, http] = await freeAddresses(2);
  const folder = mkdtempSync(`${tmpdir()}/tumen-jobs-`);
  t.after(() => rmSync(folder, { recursive: true }));
  const variables = { FORM: "scheduled", EVENTS: `${folder}/events`, BEHAVIOUR: `${folder}/behaviour` };
  start(t, "examples/jobs_under_test", [], { ...variables, TUMEN_LISTEN: listenAt, TUMEN_HTTP_ADDR: http, TUMEN_BOOTSTRAP_EXPECT: "1" });
  const exitCode = async (...args) => (await once(start(t, "tumen", ["jobs", ...args, "--http", http]), "exit"))[0];
  await eventually(async () => assert.equal((await get(`http://${http}/cluster/jobs/job`)).state, "idle"));
  const page = await open(t, `http://${http}/`);
  await shows(page, "jobs-table", /job\s+idle.*every 1 h/s);

  writeFileSync(variables.BEHAVIOUR, "fail");
  assert.equal(await exitCode("run", "job", "--wait"), 1);
  await shows(page, "jobs-table", /failing.*db error: password authentication failed/s);
  assert.equal(await page.innerText("#jobs-table .critical"), "failing");
  await shows(page, "reasons", /password authentication failed/);
  await checkViews(page, "jobs");

  rmSync(variables.BEHAVIOUR);
  assert.equal(await exitCode("run", "job", "--wait"), 0);
  await shows(page, "jobs-table", /idle\s+succeeded \d+ s ago/s);
  assert.equal(await exitCode("pause", "job"), 0);
  await shows(page, "jobs-table", /paused/);
  assert.deepEqual(page.faults, []);
});
