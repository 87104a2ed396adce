// The example `assistant` on three processes, against a server of chat completions that counts its requests.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

import { startCluster, watch } from "./cluster.js";
import { eventually } from "./support.js";

const ANSWERS = 24;
const WORD_EVERY_MS = 500;

/** Each answer takes `seconds`. The question "cut" first gets a broken answer, and "refuse" gets none. */
export async function startAssistant(t, seconds) {
  const words = Array.from({ length: (seconds * 1000) / WORD_EVERY_MS }, (_, at) => `wörd${at} `);
  const requests = [];
  const server = createServer(async (request, response) => {
    const { messages } = await json(request);
    const question = messages.at(-1).content;
    const isCut = question === "cut" && !requests.some((it) => it.question === question);
    requests.push({ question, messages, response });
    if (question === "refuse") return response.writeHead(401).end();

    response.writeHead(200, { "content-type": "text/event-stream" }).write(": a comment\r\n\r\n");
    for (const content of words) {
      response.write(`data: ${JSON.stringify({ choices: [{ delta: { content } }] })}\n\n`);
      await sleep(WORD_EVERY_MS);
      if (isCut) return response.end();
      if (response.destroyed) return;
    }
    response.end('data: {"choices": []}\n\ndata: [DONE]\n\n');
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());

  // With this lease a busy machine causes no failover.
  const variables = { MODEL_URL: `http://127.0.0.1:${server.address().port}/`, TUMEN_LEASE: "5s" };
  return { cluster: await startCluster(t, "assistant", variables), requests, answer: words.join("") };
}

/** Runs `disturb` while 24 answers are under way, and checks what their watchers see. Returns the number of requests and attempts. */
async function answerDuring(t, { cluster, requests, answer }, name, disturb) {
  const keys = Array.from({ length: ANSWERS }, (_, at) => `${name}-${at}`);
  const watchers = keys.map((key, at) => watch(t, cluster.urls, at, `conversation/${key}`, (event) => event));
  await Promise.all(keys.map((key) => cluster.call(`conversation/${key}/ask`, key, { question: key })));
  await eventually(() => assert.ok(watchers.every((seen) => seen.some((event) => event.text))));
  await disturb();

  for (const seen of watchers) {
    await eventually(() => assert.ok(seen.at(-1).ended));
    const last = seen.slice(seen.findLastIndex((event) => event.begun) + 1, -1);
    assert.equal(last.map((event) => event.text ?? "unexpected").join(""), answer);
    assert.equal(seen.at(-1).ended.answer, answer);
  }
  const counts = { requests: requests.filter((it) => keys.includes(it.question)).length, attempts: watchers.flat().filter((event) => event.begun).length };
  t.diagnostic(`${name}: ${JSON.stringify(counts)}`);
  return counts;
}

/** The deploy begins with the node `first`. */
export async function checkDeploy(t, assistant, first) {
  const { cluster } = assistant;
  const counts = await answerDuring(t, assistant, "deploy", async () => {
    for (const at of [first, (first + 1) % 3, (first + 2) % 3]) {
      assert.deepEqual(await cluster.end(at, "SIGTERM"), [0, null]);
      cluster.launch(at);
      await cluster.settle();
    }
  });
  assert.deepEqual(counts, { requests: ANSWERS, attempts: ANSWERS });
}

export async function checkKill(t, assistant) {
  const { cluster } = assistant;
  const { requests } = await answerDuring(t, assistant, "kill", async () => cluster.end(await cluster.primary("kill-0"), "SIGKILL"));
  assert.ok(requests > ANSWERS, "the killed node ran no answer");
}

export async function ask(page, question) {
  await page.fill("#question", question);
  await page.click("#ask");
}

export const showsAnswers = (page, expected) =>
  eventually(async () => assert.deepEqual(await page.locator('.answer[aria-busy="false"]').allTextContents(), expected));
