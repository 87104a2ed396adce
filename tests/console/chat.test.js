// The example `chat` on three processes, with browsers and with many watchers. Run it with `.ci/console`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer, get } from "node:http";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";
import { after, test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { checkViews, eventually, open, shows, start } from "./support.js";

const WATCHERS = 1000;

const data = mkdtempSync(`${tmpdir()}/tumen-chat-`);
after(() => rmSync(data, { recursive: true }));

async function freeAddresses(count) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const addresses = servers.map((server) => `127.0.0.1:${server.address().port}`);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return addresses;
}

/** Starts three nodes with data directories. */
async function startCluster(t) {
  const [addresses, dir] = [await freeAddresses(6), mkdtempSync(`${data}/cluster-`)];
  const [listen, http] = [addresses.slice(0, 3), addresses.slice(3)];
  const launch = (at) =>
    start(t, "examples/chat", [], {
      NODE_ID: `node-${at + 1}`,
      HTTP_ADDR: http[at],
      TUMEN_LISTEN: listen[at],
      TUMEN_JOIN: listen.filter((_, other) => other !== at).join(),
      TUMEN_BOOTSTRAP_EXPECT: "3",
      TUMEN_PARTITIONS: "6",
      TUMEN_DATA_DIR: `${dir}/${at}`,
    });
  const [nodes, urls] = [[0, 1, 2].map(launch), http.map((address) => `http://${address}/`)];
  const ask = async (at, path, options) => {
    const response = await fetch(urls[at] + path, { ...options, signal: AbortSignal.timeout(3000) });
    assert.ok(response.ok, `${path}: ${response.status}`);
    return response.json();
  };
  let turn = 0;
  const cluster = {
    urls,
    signal: (at, name) => nodes[at].kill(name),
    end: (at, signal) => nodes[at].kill(signal) && once(nodes[at], "exit"),
    launch: (at) => (nodes[at] = launch(at)),
    settle: () => eventually(() => Promise.all([0, 1, 2].map((at) => ask(at, "ready?replicas=all")))),
    primary: () => eventually(async () => (await ask(0, "partitions/key?key=lobby")).primary_node.slice(-1) - 1),
    /** Says a line once, at any node that answers. */
    say: (text) => {
      const options = { method: "POST", headers: { "idempotency-key": text }, body: JSON.stringify({ name: "bot", text }) };
      return eventually(() => ask(turn++ % 3, "entities/room/lobby/say", options));
    },
  };
  await cluster.settle();
  return cluster;
}

test("the page talks over its WebSocket, shows text as text, and loses no line when its node is killed", async (t) => {
  const cluster = await startCluster(t);
  const own = await cluster.primary();
  const [ann, ben] = [await open(t, cluster.urls[own]), await open(t, cluster.urls[(own + 1) % 3])];
  const expected = [];
  const type = async (page, name, text) => {
    await page.fill("#name", name);
    await page.fill("#text", text);
    await page.press("#text", "Enter");
    expected.push(`${name}: ${text}`);
  };
  const showsAll = (page) => eventually(async () => assert.deepEqual(await page.locator("#lines p").allTextContents(), expected));
  await type(ann, "<b>ann</b>", "<img src=x onerror=alert(1)> & чай");
  await showsAll(ben);
  await type(ben, "ben", "hello");
  await showsAll(ann);
  assert.equal(await ann.locator("#lines img, #lines b b").count(), 0);
  await checkViews(ann, "chat");

  // The frozen node has this line in its socket, and never answers.
  cluster.signal(own, "SIGSTOP");
  await type(ann, "ann", "sent to a frozen node");
  await cluster.end(own, "SIGKILL");
  await type(ann, "ann", "typed without a node");
  await shows(ann, "status", /^connecting, 2 to send$/);
  const waiting = expected.splice(-2);
  await type(ben, "ben", "said meanwhile");
  await showsAll(ben);
  cluster.launch(own);
  expected.push(...waiting);
  await Promise.all([showsAll(ann), showsAll(ben)]);
  await shows(ann, "status", /^connected$/);

  await ann.evaluate(() => document.getElementById("text").removeAttribute("maxlength"));
  await type(ann, "ann", "x".repeat(1001));
  await shows(ann, "lines", /Not sent: a name may have 40 characters, and a line 1000$/);
  expected.pop();
  await ann.reload();
  await showsAll(ann);
  assert.deepEqual([...ann.faults, ...ben.faults], []);
});

/** Collects the texts of a room's events, and anything else that the stream reports. After an error it turns to the next node. */
function watch(urls, at, streams) {
  const seen = [];
  let last = "0";
  const connect = () => {
    if (streams.isDone) return;
    const options = { agent: false, headers: { "last-event-id": last } };
    const request = get(`${urls[at++ % urls.length]}entities/room/lobby/events`, options, (response) => {
      let fields = {};
      const lines = createInterface({ input: response }).on("error", () => {});
      lines.on("line", (line) => {
        const [, name, value] = line.match(/^(\w+): ?(.*)/) ?? [];
        if (line !== "") return (fields[name] = value);
        if (fields.id) seen.push(fields.event ?? JSON.parse(fields.data).text);
        [last, fields] = [fields.id ?? last, {}];
      });
    });
    const stop = () => request.destroy();
    streams.open.add(stop);
    request.on("error", () => {}).on("close", () => streams.open.delete(stop) && setTimeout(connect, 500));
  };
  connect();
  return seen;
}

test("each of 1,000 watchers sees every event once and in order through faults, and one is a browser's EventSource", async (t) => {
  const streams = { open: new Set(), isDone: false };
  t.after(() => {
    streams.isDone = true;
    streams.open.forEach((stop) => stop());
  });
  const cluster = await startCluster(t);
  const page = await open(t, cluster.urls[await cluster.primary()]);
  await page.evaluate(() => {
    const [source, seen] = [new EventSource("entities/room/lobby/events?after=0"), (window.seen = [])];
    source.onmessage = ({ data }) => seen.push(JSON.parse(data).text);
    source.addEventListener("missed", () => seen.push("missed"));
  });
  const watchers = Array.from({ length: WATCHERS - 1 }, (_, at) => watch(cluster.urls, at, streams));
  const said = [];
  const say = () => cluster.say(`line ${said.length}`).then(() => said.push(`line ${said.length}`));
  const allHaveAll = async () => {
    await eventually(() => assert.equal(watchers.filter((seen) => seen.length < said.length).length, 0));
    for (const seen of watchers) assert.deepEqual(seen, said);
    await eventually(async () => assert.deepEqual(await page.evaluate(() => window.seen), said));
  };
  await say();
  await allHaveAll();

  const restart = async (at, signal) => {
    await cluster.end(at, signal);
    await sleep(2000);
    cluster.launch(at);
  };
  const freeze = async (at) => {
    cluster.signal(at, "SIGSTOP");
    await sleep(4000);
    cluster.signal(at, "SIGCONT");
  };
  for (const fault of [(at) => restart(at, "SIGKILL"), freeze, (at) => restart(at, "SIGTERM"), (at) => restart((at + 1) % 3, "SIGKILL")]) {
    let isOver = false;
    const saying = async () => {
      for (; !isOver; await sleep(200)) await say();
    };
    const primary = await cluster.primary();
    const striking = sleep(500).then(() => fault(primary)).then(cluster.settle);
    await Promise.all([saying(), striking.finally(() => (isOver = true))]);
    await say();
    await allHaveAll();
  }
  t.diagnostic(`${said.length} events`);
  assert.deepEqual(page.faults, []);
});
