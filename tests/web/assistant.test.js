// The example `assistant` with answers of 40 s, and its page behind nginx. Run it with `.ci/web`.

import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "node:test";

import { ask, checkDeploy, checkKill, showsAnswers, startAssistant } from "../console/assistant.js";
import { eventually, open, shows } from "../console/support.js";
import { startNginx } from "./nginx.js";

const PROXY = "http://127.0.0.1:8000/";

/** Lets the page record each text that its first answer has. */
function recordTexts() {
  window.texts = [];
  const record = () => window.texts.push(document.querySelector(".answer").textContent);
  new MutationObserver(record).observe(document.getElementById("turns"), { childList: true, subtree: true });
}

test("24 long answers and a page behind nginx outlive a deploy and a kill", { timeout: 400000 }, async (t) => {
  const assistant = await startAssistant(t, 40);
  const { cluster, requests, answer } = assistant;
  const servers = cluster.urls.map((url) => `server ${new URL(url).host} fail_timeout=1s;`).join(" ");
  const balancing = `upstream nodes { ${servers} } server { proxy_set_header Host $http_host;`;
  startNginx(t, readFileSync("nginx.conf", "utf8").replace("127.0.0.1:8101", "nodes").replace("server {", balancing));
  await eventually(() => fetch(PROXY));

  const page = await open(t, PROXY);
  await shows(page, "status", /^connected$/);
  await page.evaluate(recordTexts);
  await ask(page, "Does this answer outlive a deploy?");
  await shows(page, "turns", /wörd0/);
  await checkDeploy(t, assistant, await cluster.primary("first"));
  await showsAnswers(page, [answer]);
  assert.equal(requests.filter((it) => it.question.startsWith("Does")).length, 1);
  const shown = await page.evaluate(() => window.texts);
  const texts = shown.slice(shown.findIndex((text) => text.startsWith("wörd0")));
  assert.deepEqual(texts.filter((text, at) => !text.startsWith(texts[at - 1] ?? "")), []);
  assert.ok(texts.length > 40, `the answer came in ${texts.length} steps`);

  await ask(page, "refuse");
  await shows(page, "turns", /No answer: .*returned 401/);
  await ask(page, "cut");
  await shows(page, "turns", /cut\s+wörd0 wörd1 /);
  await page.screenshot({ path: `${process.env.TARGET_DIR}/screenshots/assistant-nginx.png` });
  await page.click("#stop");
  const { messages, response } = requests.at(-1);
  await eventually(() => assert.ok(response.destroyed));
  assert.equal(response.writableEnded, false);
  assert.deepEqual(messages.map((it) => it.role), ["user", "assistant", "user"]);

  await checkKill(t, assistant);
  assert.deepEqual(page.faults, []);
});
