// The example `web_shop` behind nginx. Run it with `.ci/web`, in whose network namespace all ports are free.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createHash, randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer, request as httpRequest } from "node:http";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { setTimeout as sleep } from "node:timers/promises";

import { EventSource as NpmEventSource } from "eventsource";

import { eventually, open, shows, start } from "../console/support.js";
import { startNginx } from "./nginx.js";

const API = "http://localhost:8000";
const TOKEN = "a-token-for-the-login";
const LIMIT = { timeout: 240000 };

async function asOperator(path, body) {
  const response = await fetch(API + path, { method: body ? "POST" : "GET", body: JSON.stringify(body), headers: { authorization: `Bearer ${TOKEN}` } });
  assert.equal(response.status, 200, path);
  return response.json();
}

async function startProxy(t) {
  const stop = startNginx(t, readFileSync("nginx.conf"));
  await eventually(() => asOperator("/ready"));
  return stop;
}

function startShop(t) {
  start(t, "examples/web_shop", [], { HTTP_ADDR: "127.0.0.1:8101", TUMEN_LISTEN: "127.0.0.1:0", TUMEN_HTTP_TOKEN: TOKEN });
  return startProxy(t);
}

async function logIn(user) {
  const session = randomUUID();
  await asOperator(`/entities/session/${createHash("sha256").update(session).digest("hex")}/open`, { user });
  return `session=${session}`;
}

async function servePage(t, port, headers) {
  const server = createServer((_, response) => response.writeHead(200, { "content-type": "text/html", ...headers }).end("<!doctype html><p id=ann></p><p id=bob></p>"));
  await once(server.listen(port, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return `http://localhost:${port}/`;
}

/** Lets the page write the events of a cart into the paragraph of its user. */
function watch(page, user, query = "") {
  const inPage = ({ url, user }) => {
    const write = (text) => document.getElementById(user).append(`${text} `);
    const events = new EventSource(url, { withCredentials: true });
    events.addEventListener("start", () => write("start"));
    events.onmessage = ({ data }) => write(JSON.parse(data));
    events.onerror = () => events.readyState === EventSource.CLOSED && write("refused");
  };
  return page.evaluate(inPage, { url: `${API}/entities/cart/${user}/events${query}`, user });
}

/** Sends a request from the page. Its status is "blocked" if the browser withholds the response. */
function fromPage(page, path, options = {}) {
  const inPage = ({ url, options }) =>
    fetch(url, { credentials: "include", ...options }).then(({ status, headers }) => ({ status, eventId: headers.get("tumen-event-id") }), () => ({ status: "blocked" }));
  return page.evaluate(inPage, { url: API + path, options });
}

test("a page of another origin watches its user's cart, and is refused everything else", LIMIT, async (t) => {
  const stopProxy = await startShop(t);
  const page = await open(t, await servePage(t, 5173, { "set-cookie": `${await logIn("ann")}; HttpOnly; SameSite=Lax` }));
  const add = async (user, item, options) => {
    const headers = { "content-type": "application/json", "idempotency-key": item };
    return (await fromPage(page, `/entities/cart/${user}/add`, { method: "POST", headers, body: JSON.stringify({ item }), ...options })).status;
  };
  await watch(page, "ann");
  await watch(page, "bob");
  await shows(page, "ann", /^start$/);
  await shows(page, "bob", /^refused$/);
  assert.equal(await add("ann", "tea"), 200);
  await shows(page, "ann", /^start tea$/);
  assert.equal(await add("bob", "tea"), 403);
  assert.equal(await add("ann", "salt", { credentials: "omit" }), 403);
  for (const path of ["/entities/cart/ann", "/entities/session", "/cluster", "/kv/a"]) assert.equal((await fromPage(page, path)).status, "blocked");

  const { eventId } = await fromPage(page, "/entities/cart/ann/items", { method: "POST" });
  await stopProxy();
  await startProxy(t);
  await asOperator("/entities/cart/ann/add", { item: "milk" });
  await shows(page, "ann", /^start tea milk$/);
  await page.reload();
  await watch(page, "ann", `?lastEventId=${eventId}`);
  await shows(page, "ann", /^milk$/);

  // Cookies ignore ports, so the browser sends Ann's with the requests of this page too.
  await page.goto(await servePage(t, 5174));
  assert.equal(await add("ann", "preflighted"), "blocked");
  await page.evaluate((api) => {
    document.body.insertAdjacentHTML("beforeend", `<form method=post enctype=text/plain action=${api}/entities/cart/ann/add><button name='{"item":"' value='"}'>Add</button></form>`);
  }, API);
  await watch(page, "ann");
  await shows(page, "ann", /^refused$/);
  const [response] = await Promise.all([page.waitForResponse(/add$/), page.click("button")]);
  assert.match(await response.request().headerValue("cookie"), /^session=/);
  assert.equal(response.status(), 403);
  assert.deepEqual(await asOperator("/entities/cart/ann/items", {}), ["tea", "milk"]);
});

/** A proxy that passes only `proxy.blocks` blocks of the next response, if that is set, and then waits for `proxy.cut()`. */
async function startCuttingProxy(t) {
  const proxy = { url: "http://localhost:8001", statuses: [] };
  const server = createServer(async (request, response) => {
    const [answer] = await once(request.pipe(httpRequest(API + request.url, { method: "POST", headers: request.headers })), "response");
    proxy.statuses.push(answer.statusCode);
    response.writeHead(answer.statusCode, answer.headers);
    if (!proxy.blocks) return answer.pipe(response);

    response.write((await text(answer)).split(/(?<=\n\n)/).slice(0, proxy.blocks).join(""));
    proxy.blocks = undefined;
    proxy.cut = (how) => response[how]();
  });
  await once(server.listen(8001, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());
  return proxy;
}

/** Never closes its source, so it ends only once the node has stopped the reconnects. */
async function* orderWithEventSource(url, headers, key, onOpen) {
  const post = (input, init) => fetch(input, { ...init, method: "POST", headers: { ...init.headers, ...headers } });
  const source = new NpmEventSource(`${url}/entities/cart/${key}/order`, { fetch: post });
  const events = [];
  source.addEventListener("start", onOpen);
  for (const name of ["message", "end", "failed"]) source.addEventListener(name, (event) => events.push(event));
  await eventually(() => assert.equal(source.readyState, source.CLOSED));

  const last = events.pop();
  yield* events.map(({ data }) => JSON.parse(data));
  if (last.type !== "end") throw new Error(JSON.parse(last.data).error.message);
}

async function* orderWithGuide(url, headers, key, onOpen) {
  const [source] = readFileSync("../../docs/guide/web.md", "utf8").match(/^export async function\* readStream.*?^}/ms);
  const { readStream } = await import(`data:text/javascript,${encodeURIComponent(source)}`);
  const response = await fetch(`${url}/entities/cart/${key}/order`, { method: "POST", headers });
  onOpen();
  yield* readStream(response);
}

/** Reads a whole stream, and streams whose connections end in several ways. The number of an order counts the handler's runs. */
async function checkReader(t, proxy, read) {
  const headers = { cookie: await logIn(read.name) };
  const cuts = [[], [1, "destroy"], [2, "destroy"], [2, "end"], []];
  for (const [at, [blocks, how]] of cuts.entries()) {
    const lines = ["tea", "crème\n\nbrûlée"].map((item) => ({ order: at + 1, item }));
    for (const { item } of lines) await asOperator(`/entities/cart/${read.name}/add`, { item });
    Object.assign(proxy, { blocks, statuses: [] });

    const seen = [];
    const opened = new EventTarget();
    if (blocks) once(opened, "open").then(() => sleep(200)).then(() => proxy.cut(how));
    const collect = async () => {
      for await (const line of read(proxy.url, headers, read.name, () => opened.dispatchEvent(new Event("open")))) seen.push(line);
    };
    await (blocks ? assert.rejects(collect, /incomplete|no ending|terminated/) : collect());
    assert.deepEqual(seen, blocks ? lines.slice(0, blocks - 1) : lines);
    t.diagnostic(`${read.name}, ${how ?? "whole"}, ${seen.length} items: ${proxy.statuses}`);
  }
}

test("eventsource and the guide's reader notice each cut, and repeat no handler", LIMIT, async (t) => {
  await startShop(t);
  const proxy = await startCuttingProxy(t);
  await checkReader(t, proxy, orderWithEventSource);
  await checkReader(t, proxy, orderWithGuide);

  const first = (headers) => orderWithGuide(API, headers, "ann", () => {}).next();
  await assert.rejects(first({}), /403.*does not allow/);
  // Only a client with a token may read why a stream has failed.
  const keyed = { authorization: `Bearer ${TOKEN}`, "idempotency-key": "first" };
  assert.equal((await first(keyed)).done, true);
  await assert.rejects(first(keyed), /had a reader already/);
});

test("generated TypeScript clients call, send, and read a typed error and a stream", LIMIT, async (t) => {
  await startShop(t);
  rmSync("generated", { recursive: true, force: true });
  mkdirSync("generated");
  writeFileSync("generated/openapi.json", JSON.stringify(await asOperator("/openapi.json")));
  const run = (program, words) => execFileSync(`node_modules/.bin/${program}`, words.split(" "), { stdio: ["ignore", 2, 2] });
  run("openapi-typescript", "generated/openapi.json -o generated/paths.ts");
  run("openapi-ts", "-i ./generated/openapi.json -o generated/hey");
  run("tsc", "-p .");
  const clients = await import("./generated/out/client.js");
  for (const name of ["withOpenapiFetch", "withHeyApi"]) {
    const results = await clients[name](API, { cookie: await logIn(name) }, name);
    assert.deepEqual(results, { count: 1, sent: 202, incomplete: "bad_request", limit: 5 }, name);
  }
  await checkReader(t, await startCuttingProxy(t), clients.orderWithHeyApi);
});
