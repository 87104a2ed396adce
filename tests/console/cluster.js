// An example on three processes, and watchers of its events.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer, get } from "node:http";
import { tmpdir } from "node:os";
import { createInterface } from "node:readline";
import { after } from "node:test";

import { TOKEN, eventually, start } from "./support.js";

const data = mkdtempSync(`${tmpdir()}/tumen-cluster-`);
after(() => rmSync(data, { recursive: true }));

export async function freeAddresses(count) {
  const servers = Array.from({ length: count }, () => createServer().listen(0, "127.0.0.1"));
  await Promise.all(servers.map((server) => once(server, "listening")));
  const addresses = servers.map((server) => `127.0.0.1:${server.address().port}`);
  await Promise.all(servers.map((server) => once(server.close(), "close")));
  return addresses;
}

/** Starts three nodes with data directories. */
export async function startCluster(t, example, variables = {}) {
  const [addresses, dir] = [await freeAddresses(6), mkdtempSync(`${data}/cluster-`)];
  const [listen, http] = [addresses.slice(0, 3), addresses.slice(3)];
  const launch = (at) =>
    start(t, `examples/${example}`, [], {
      NODE_ID: `node-${at + 1}`,
      HTTP_ADDR: http[at],
      TUMEN_LISTEN: listen[at],
      TUMEN_JOIN: listen.filter((_, other) => other !== at).join(),
      TUMEN_BOOTSTRAP_EXPECT: "3",
      TUMEN_PARTITIONS: "6",
      TUMEN_DATA_DIR: `${dir}/${at}`,
      ...variables,
    });
  const [nodes, urls] = [[0, 1, 2].map(launch), http.map((address) => `http://${address}/`)];
  const ask = async (at, path, options) => {
    const response = await fetch(urls[at] + path, { ...options, signal: AbortSignal.timeout(3000) });
    assert.ok(response.ok, `${path}: ${response.status}`);
    return response.json();
  };
  const asOperator = { headers: { authorization: `Bearer ${TOKEN}` } };
  let turn = 0;
  const cluster = {
    urls,
    signal: (at, name) => nodes[at].kill(name),
    end: (at, signal) => nodes[at].kill(signal) && once(nodes[at], "exit"),
    launch: (at) => (nodes[at] = launch(at)),
    settle: () => eventually(() => Promise.all([0, 1, 2].map((at) => ask(at, "ready?replicas=all")))),
    primary: (key) => eventually(async () => (await ask(0, `partitions/key?key=${key}`, asOperator)).primary_node.slice(-1) - 1),
    /** Calls an entity once, at any node that answers. */
    call: (path, key, parameters) => {
      const options = { method: "POST", headers: { "idempotency-key": key }, body: JSON.stringify(parameters) };
      return eventually(() => ask(turn++ % 3, `entities/${path}`, options));
    },
  };
  await cluster.settle();
  return cluster;
}

/** Collects what `read` returns for an entity's events, and anything else that the stream reports. After an error it turns to the next node. */
export function watch(t, urls, at, entity, read) {
  const seen = [];
  let last = "0";
  let request;
  let isDone = false;
  t.after(() => {
    isDone = true;
    request.destroy();
  });
  const connect = () => {
    if (isDone) return;
    const options = { agent: false, headers: { "last-event-id": last } };
    request = get(`${urls[at++ % urls.length]}entities/${entity}/events`, options, (response) => {
      let fields = {};
      const lines = createInterface({ input: response }).on("error", () => {});
      lines.on("line", (line) => {
        const [, name, value] = line.match(/^(\w+): ?(.*)/) ?? [];
        if (line !== "") return (fields[name] = value);
        if (fields.id) seen.push(fields.event ?? read(JSON.parse(fields.data)));
        [last, fields] = [fields.id ?? last, {}];
      });
    });
    request.on("error", () => {}).on("close", () => setTimeout(connect, 500));
  };
  connect();
  return seen;
}
