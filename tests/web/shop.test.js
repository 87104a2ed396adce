// The example `web_shop` behind nginx. Run it with `.ci/web`, in whose network namespace all ports are free.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { test } from "node:test";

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
  await asOperator(`/entities/session/${session}/open`, { user });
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

test("generated TypeScript clients call, send and read a typed error", LIMIT, async (t) => {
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
});
