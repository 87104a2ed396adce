// Processes and pages for the tests of the dashboard and the chat. Each ends with its test.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { setTimeout as sleep } from "node:timers/promises";

import axe from "axe-core";
import { chromium } from "playwright-core";

const { TARGET_DIR, CHROMIUM, PATH } = process.env;
const PATIENCE_MS = 60000;

/** Repeats a check until it doesn't throw. */
export async function eventually(check) {
  for (const end = Date.now() + PATIENCE_MS; ; await sleep(150)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > end) throw error;
    }
  }
}

/** The token that the nodes take for their generated one. */
export const TOKEN = "generated-token-of-all-nodes-of-the-tests";

/** Starts a program of the dev build. `child.output` collects its stdout. */
export function start(test, program, args, variables = {}) {
  const state = mkdtempSync(`${tmpdir()}/tumen-console-`);
  // Nodes of one user find the same cookie.
  mkdirSync(`${state}/tumen`);
  writeFileSync(`${state}/tumen/cookie`, "generated-for-all-nodes-of-the-tests");
  writeFileSync(`${state}/tumen/token`, TOKEN);
  const storage = variables.TUMEN_DATA_DIR ? {} : { TUMEN_MEMORY_ONLY: "true" };
  const env = { PATH, XDG_STATE_HOME: state, TUMEN_HTTP_OPEN: "true", ...storage, ...variables };
  const child = Object.assign(spawn(`${TARGET_DIR}/debug/${program}`, args, { env, stdio: ["ignore", "pipe", "ignore"] }), { output: "" });
  const ended = once(child, "exit");
  child.stdout.on("data", (text) => (child.output += text));
  test.after(async () => {
    for (const signal of ["SIGCONT", "SIGTERM"]) child.kill(signal);
    await ended;
    rmSync(state, { recursive: true });
  });
  return child;
}

/** Opens a page. `page.faults` collects errors of its scripts, and its requests to other hosts. */
export async function open(test, url) {
  const browser = await chromium.launch({ executablePath: CHROMIUM, args: ["--disable-gpu", "--disable-quic"] });
  test.after(() => browser.close());
  const page = Object.assign(await browser.newPage({ viewport: { width: 1280, height: 900 }, locale: "en-GB" }), { faults: [] });
  page.setDefaultTimeout(PATIENCE_MS);
  page.on("pageerror", (error) => page.faults.push(error.message));
  page.on("console", (message) => message.text().includes("Content Security Policy") && page.faults.push(message.text()));
  page.on("request", (request) => request.url().startsWith(url) || page.faults.push(request.url()));
  await page.goto(url);
  return page;
}

export const shows = (page, id, pattern) => eventually(async () => assert.match(await page.innerText(`#${id}`), pattern));

/** Takes the four screenshots. No view may scroll sideways or violate a rule of accessibility. */
export async function checkViews(page, name) {
  await page.evaluate(axe.source);
  for (const [device, width] of [["phone", 375], ["desktop", 1280]]) {
    for (const colorScheme of ["dark", "light"]) {
      await page.setViewportSize({ width, height: 900 });
      await page.emulateMedia({ colorScheme });
      await page.screenshot({ path: `${TARGET_DIR}/screenshots/${name}-${device}-${colorScheme}.png`, fullPage: true, caret: "initial" });
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), width);
      const { violations } = await page.evaluate(() => axe.run({ resultTypes: ["violations"] }));
      assert.deepEqual(violations.map(({ id, nodes }) => `${id}: ${nodes[0].html}`), []);
    }
  }
}
