// The example `chat` on three processes, with browsers and with many watchers. Run it with `.ci/console`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { get } from "node:http";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { startCluster, watch } from "./cluster.js";
import { checkViews, eventually, open, shows } from "./support.js";

const WATCHERS = 1000;

test("the page talks over its WebSocket, shows text as text, and loses no line when its node is killed", async (t) => {
  const cluster = await startCluster(t, "chat");
  const own = await cluster.primary("lobby");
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
  await shows(ben, "online", /^Online: <b>ann<\/b>, ben$/);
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

/** Enters the lobby with a socket that reads everything, but answers no ping. */
async function enterMute(t, url, name) {
  const headers = { connection: "upgrade", upgrade: "websocket", "sec-websocket-version": 13, "sec-websocket-key": btoa("sixteen bytes ok") };
  const [, socket] = await once(get(`${url}rooms/lobby?after=0`, { headers }), "upgrade");
  t.after(() => socket.destroy());

  // One short text frame, with a mask of zeros.
  const json = Buffer.from(JSON.stringify({ name, status: "Online" }));
  socket.write(Buffer.from([0x81, 0x80 + json.length, 0, 0, 0, 0, ...json]));
  return socket.resume();
}

test("the page shows who is online and who types through a deploy, a crash and a frozen node", async (t) => {
  const cluster = await startCluster(t, "chat");
  const names = ["ann", "ben", "eve"];
  const pages = await Promise.all(cluster.urls.map((url) => open(t, url)));
  const [ann, ben, eve] = pages;
  for (const [at, page] of pages.entries()) {
    await page.fill("#name", names[at]);
    await page.press("#name", "Tab");
  }
  const showOnline = (some, online) => Promise.all(some.map((page) => shows(page, "online", new RegExp(`^Online: ${online.join(", ")}$`))));
  const othersMiss = async (at, fault) => {
    const begun = Date.now();
    await showOnline(pages.toSpliced(at, 1), names.toSpliced(at, 1));
    t.diagnostic(`right lists ${Date.now() - begun} ms after ${fault}`);
  };
  await showOnline(pages, names);

  let reconnects = 0;
  ann.on("websocket", () => reconnects++);
  const mute = await enterMute(t, cluster.urls[0], "mute");
  await showOnline(pages, [...names, "mute"]);
  await ann.fill("#text", "hel");
  await shows(ben, "typing", /^Typing: ann$/);
  await shows(ben, "typing", /^$/);
  await showOnline(pages, names);
  await eventually(() => assert.ok(mute.destroyed));
  assert.equal(reconnects, 0, "a page that answers pings keeps its socket");

  for (const [at, signal] of [[0, "SIGTERM"], [1, "SIGTERM"], [2, "SIGTERM"], [0, "SIGKILL"]]) {
    await Promise.all([cluster.end(at, signal), othersMiss(at, signal)]);
    cluster.launch(at);
    await cluster.settle();
    await showOnline(pages, names);
  }

  // After a short freeze the entry returns with its node. During a long one the page gives up its socket.
  for (const isLong of [false, true]) {
    cluster.signal(2, "SIGSTOP");
    await othersMiss(2, "SIGSTOP");
    if (isLong) await shows(eve, "online", /^$/);
    cluster.signal(2, "SIGCONT");
    await showOnline(pages, names);
  }

  // No entry of an earlier socket is left.
  await eve.close();
  await othersMiss(2, "a closed page");
  assert.deepEqual(pages.flatMap((page) => page.faults), []);
});

test("in a deploy each page is told with 1012, leaves once, and loses no line", async (t) => {
  const cluster = await startCluster(t, "chat");
  const names = ["ann", "ben", "eve"];
  const pages = await Promise.all(cluster.urls.map((url) => open(t, url)));
  for (const [at, page] of pages.entries()) {
    await page.addInitScript(() => {
      window.closes = [];
      window.WebSocket = class extends WebSocket {
        constructor(url) {
          super(url);
          this.addEventListener("open", () => this.addEventListener("close", ({ code }) => window.closes.push(code)));
        }
      };
    });
    await page.reload();
    await page.fill("#name", names[at]);
    await shows(page, "status", /^connected$/);
  }

  const said = [];
  for (const [at, page] of pages.entries()) {
    const ended = cluster.end(at, "SIGTERM");
    for (const text of ["during the stop", "without a node"]) {
      await page.fill("#text", text);
      await page.press("#text", "Enter");
      said.push(`${names[at]}: ${text}`);
      await ended;
    }
    cluster.launch(at);
    await cluster.settle();
    for (const reader of pages) await eventually(async () => assert.deepEqual(await reader.locator("#lines p").allTextContents(), said));
  }

  for (const page of pages) {
    await shows(page, "online", /^Online: ann, ben, eve$/);
    assert.deepEqual(await page.evaluate(() => window.closes), [1012]);
    assert.deepEqual(page.faults, []);
  }
});

test("each of 1,000 watchers sees every event once and in order through faults, and one is a browser's EventSource", async (t) => {
  const cluster = await startCluster(t, "chat");
  const page = await open(t, cluster.urls[await cluster.primary("lobby")]);
  await page.evaluate(() => {
    const [source, seen] = [new EventSource("entities/room/lobby/events?after=0"), (window.seen = [])];
    source.onmessage = ({ data }) => seen.push(JSON.parse(data).text);
    source.addEventListener("missed", () => seen.push("missed"));
  });
  const watchers = Array.from({ length: WATCHERS - 1 }, (_, at) => watch(t, cluster.urls, at, "room/lobby", (line) => line.text));
  const said = [];
  const say = async () => {
    const text = `line ${said.length}`;
    await cluster.call("room/lobby/say", text, { name: "bot", text });
    said.push(text);
  };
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
    const primary = await cluster.primary("lobby");
    const striking = sleep(500).then(() => fault(primary)).then(cluster.settle);
    await Promise.all([saying(), striking.finally(() => (isOver = true))]);
    await say();
    await allHaveAll();
  }
  t.diagnostic(`${said.length} events`);
  assert.deepEqual(page.faults, []);
});
