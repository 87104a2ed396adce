// The example `assistant` against the ways in which servers of chat completions answer. Run it with `.ci/console`.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { test } from "node:test";

import { freeAddresses, watch } from "./cluster.js";
import { eventually, open, shows, start } from "./support.js";

const KEY = "the-key-of-this-test";
const ANSWERS_MAX = 256;

const chunk = (content, reason) => `data: ${JSON.stringify({ choices: [{ delta: { content }, finish_reason: reason }] })}\n\n`;
const DONE = "data: [DONE]\n\n";
const WHOLE = chunk("whole") + DONE;
const refusal = (status, message, headers) => (response) => response.writeHead(status, headers).end(JSON.stringify({ error: { message } }));
const busyUntilDate = (response) => refusal(503, "busy", { "retry-after": new Date(Date.now() + 4000).toUTCString() })(response);

/** The response to each request, and the turn that must result. */
const CASES = {
  "stop without DONE": { responses: [chunk("who") + chunk("le", "stop")], answer: "whole" },
  "no last empty line": { responses: [WHOLE.trim()], answer: "whole" },
  "a BOM": { responses: [`\uFEFF${WHOLE}`], answer: "whole" },
  "data of several lines": { responses: [WHOLE.replace("[{", "\ndata: [{").replaceAll("\n", "\r")], answer: "whole" },
  length: { responses: [chunk("half", "length") + DONE], answer: "half", error: /limit of tokens/ },
  "a filter": { responses: [chunk("half") + chunk(null, "content_filter") + DONE], answer: "half", error: /content_filter/ },
  "too much text": { responses: [chunk("half") + chunk("x".repeat(32000)) + DONE], answer: "half", error: /32000 bytes/ },
  "the reason error": { responses: [chunk("half", "error") + DONE, WHOLE], answer: "whole" },
  "the event error": { responses: [`${chunk("half")}event: error\ndata: {}\n\n${DONE}`, WHOLE], answer: "whole" },
  "no text": { responses: [chunk(" ", "stop")], error: /wrote nothing/ },
  "a 400": { responses: [refusal(400, `too long for ${KEY}`)], error: /400: too long for MODEL_KEY/ },
  "a 400 after a failure": { responses: [chunk("half"), refusal(400, "too long")], error: /400: too long/ },
  "Retry-After in seconds": { responses: [refusal(429, "busy", { "retry-after": "3" }), WHOLE], answer: "whole", pause: 2900 },
  "Retry-After as a date": { responses: [busyUntilDate, WHOLE], answer: "whole", pause: 2900 },
  "Retry-After of a day": { responses: [refusal(429, "no credit", { "retry-after": "86400" })], error: /429: no credit/ },
};

/** Starts one node. The server leaves the response to a question open, unless that names a case. */
async function startAssistant(t) {
  const requests = {};
  const server = createServer(async (request, response) => {
    const { messages } = await json(request);
    const question = messages.at(-1).content;
    const count = (requests[question] ??= []).push({ messages, response, at: Date.now() });
    const planned = CASES[question]?.responses[count - 1];
    if (typeof planned === "string") response.end(planned);
    else planned?.(response);
  });
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => server.close().closeAllConnections());

  const [address] = await freeAddresses(1);
  const url = `http://${address}/`;
  const model = { MODEL_URL: `http://127.0.0.1:${server.address().port}/`, MODEL_KEY: KEY };
  start(t, "examples/assistant", [], { ...model, HTTP_ADDR: address, TUMEN_LISTEN: "127.0.0.1:0", TUMEN_PARTITIONS: "2", TUMEN_LEASE: "5s" });
  await eventually(async () => assert.ok((await fetch(`${url}ready`)).ok));

  const call = async (key, method, parameters = {}) => {
    const response = await fetch(`${url}entities/conversation/${key}/${method}`, { method: "POST", body: JSON.stringify(parameters) });
    assert.equal(response.status, 200);
    return response.json();
  };
  const ended = (key) =>
    eventually(async () => {
      const turn = (await call(key, "history")).at(-1);
      assert.notEqual(turn.answer ?? turn.error, null);
      return turn;
    });
  return { url, requests, call, ended, requested: (question) => eventually(() => requests[question][0]) };
}

test("the assistant and a model's server", async (t) => {
  const { url, requests, call, ended, requested } = await startAssistant(t);
  for (const question of Object.keys(CASES)) await call(question, "ask", { question });
  const page = await open(t, url);

  for (const [name, { responses, answer = null, error = /^$/, pause = 0 }] of Object.entries(CASES)) {
    await t.test(name, async () => {
      const turn = await ended(name);
      assert.equal(turn.answer, answer);
      assert.match(turn.error ?? "", error);
      assert.equal(requests[name].length, responses.length);
      assert.ok(requests[name].at(-1).at - requests[name][0].at >= pause);
    });
  }

  await t.test("a stop before the first word leaves no empty message", async () => {
    await call("early", "ask", { question: "stopped" });
    await requested("stopped");
    await call("early", "stop");
    assert.equal((await ended("early")).answer, null);

    await call("early", "ask", { question: "next" });
    const { messages, response } = await requested("next");
    response.end(WHOLE);
    assert.deepEqual(messages, [{ role: "user", content: "next" }]);
  });

  await t.test("a reload shows an answer with more events than its entity keeps", async (t) => {
    await call("long", "ask", { question: "long" });
    const { response } = await requested("long");
    // Each piece waits for the event of the one before, so that none are joined.
    let sent = 0;
    const seen = watch(t, [url], 0, "conversation/long", ({ begun, text }) => {
      if ((begun || text) && sent++ < 1100) response.write(chunk("x"));
      return text ?? "";
    });
    await eventually(() => assert.equal(seen.join("").length, 1100));

    await page.goto(`${url}?conversation=long`);
    await shows(page, "turns", /^long\s+x{1100}$/);
    response.end(chunk("y", "length"));
    await shows(page, "turns", /^long\s+x{1100}y\s+This answer is incomplete/);
  });

  await t.test("the page shows that an answer waits for a place", async () => {
    for (let at = 0; at < ANSWERS_MAX; at++) await call(`busy-${at}`, "ask", { question: "busy" });
    await eventually(() => assert.equal(requests.busy.length, ANSWERS_MAX));
    await call("last", "ask", { question: "last" });
    await page.goto(`${url}?conversation=last`);
    await shows(page, "turns", /Waiting for the model/);
    assert.equal(requests.last, undefined);

    for (const { response } of requests.busy) response.end(WHOLE);
    (await requested("last")).response.end(WHOLE);
    await shows(page, "turns", /^last\s+whole$/);
  });
  assert.deepEqual(page.faults, []);
});
