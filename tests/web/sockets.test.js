// The example `chat` behind the guide's lines for nginx. Run it with `.ci/web`.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { get } from "node:http";
import { test } from "node:test";

import { startCluster } from "../console/cluster.js";
import { eventually, open, shows } from "../console/support.js";
import { startNginx } from "./nginx.js";

const PROXY = "http://127.0.0.1:8000/";
const GUIDE = readFileSync("../../docs/guide/web.md", "utf8").match(/```nginx\n([^`]+)```/)[1];
const PAGES = 60;

/** Starts nginx with this location for sockets. Pages go to the same nodes. */
async function startProxy(t, cluster, location) {
  const servers = cluster.urls.map((url) => `server ${new URL(url).host};`).join(" ");
  const plain = readFileSync("nginx.conf", "utf8").replace("127.0.0.1:8101", "nodes");
  const stop = startNginx(t, plain.replace("server {", () => `upstream nodes { ${servers} } server { ${location}`));
  await eventually(() => fetch(PROXY));
  return stop;
}

/** Asks for a socket, and returns the status of the response. An open socket joins `sockets`. */
function enter(sockets) {
  const headers = { connection: "upgrade", upgrade: "websocket", "sec-websocket-version": 13, "sec-websocket-key": btoa("sixteen bytes ok") };
  return new Promise((resolve, reject) => {
    get(`${PROXY}rooms/lobby?after=0`, { agent: false, headers }, (response) => resolve(response.resume().statusCode))
      .on("error", reject)
      .on("upgrade", (response, socket) => {
        sockets.push(socket.on("error", () => {}));
        resolve(response.statusCode);
      });
  });
}

/** One user opens sockets until three are refused. Returns how many pages of the others then fail. */
async function countFailedPages(t, cluster, location) {
  const stop = await startProxy(t, cluster, location);
  const sockets = [];
  for (let refused = 0; refused < 3; ) {
    if ((await enter(sockets)) !== 101) refused++;
  }
  assert.ok(sockets.length > 0);

  let failed = 0;
  for (let page = 0; page < PAGES; page++) {
    const response = await fetch(PROXY);
    await response.text();
    if (!response.ok) failed++;
  }
  for (const socket of sockets) socket.destroy();
  await stop();
  t.diagnostic(`${failed} of ${PAGES} pages have failed beside ${sockets.length} sockets`);
  return failed;
}

test("one user's refused sockets fail no page of the others", { timeout: 120000 }, async (t) => {
  const cluster = await startCluster(t, "chat", { TUMEN_HTTP_CONNECTIONS: "64" });
  assert.equal(await countFailedPages(t, cluster, GUIDE), 0);

  const warnedOf = GUIDE.replace("{", "{ proxy_next_upstream error timeout http_503;");
  assert.ok((await countFailedPages(t, cluster, warnedOf)) > 0, "the guide warns of this line");
});

test("a page's socket gets a room's events through the stop of each node", { timeout: 180000 }, async (t) => {
  const cluster = await startCluster(t, "chat");
  await startProxy(t, cluster, GUIDE);
  const page = await open(t, PROXY);
  await shows(page, "status", /^connected$/);

  for (const at of [0, 1, 2]) {
    await cluster.end(at, "SIGTERM");
    await cluster.call("room/lobby/say", `line-${at}`, { name: "ann", text: `without node ${at}` });
    await shows(page, "lines", new RegExp(`without node ${at}$`));
    cluster.launch(at);
    await cluster.settle();
  }
  assert.deepEqual(page.faults, []);
});
