// The example `assistant` with short answers. Run it with `.ci/console`.

import assert from "node:assert/strict";
import { test } from "node:test";

import { ask, checkDeploy, checkKill, showsAnswers, startAssistant } from "./assistant.js";
import { freeAddresses } from "./cluster.js";
import { checkViews, eventually, open, shows, start } from "./support.js";

test("a deploy repeats no request, and each answer outlives a kill", async (t) => {
  // An ordinary effect gets 5 s to stop.
  const assistant = await startAssistant(t, 8);
  await checkDeploy(t, assistant, 0);
  await checkKill(t, assistant);
});

test("the page shows the stand-in's answer as text, resumes it after a reload, and stops it", async (t) => {
  const [address] = await freeAddresses(1);
  start(t, "examples/assistant", [], { HTTP_ADDR: address, TUMEN_LISTEN: "127.0.0.1:0", TUMEN_PARTITIONS: "2" });
  await eventually(async () => assert.ok((await fetch(`http://${address}/ready`)).ok));
  const page = await open(t, `http://${address}/`);

  await ask(page, " ");
  await shows(page, "problem", /a question has 1 to 8000 bytes/);
  await ask(page, "<img src=x>");
  await shows(page, "turns", /I am a/);
  await page.reload();
  await shows(page, "turns", /^<img src=x>\s+I am a stand-in, not/);
  await page.click("#stop");
  const kept = await page.textContent('.answer[aria-busy="false"]');
  assert.doesNotMatch(kept, /begins again/);

  await page.reload();
  await showsAnswers(page, [kept]);
  await checkViews(page, "assistant");
  assert.deepEqual(page.faults, []);
});
