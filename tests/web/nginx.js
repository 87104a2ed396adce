// nginx for the tests of `.ci/web`, in whose network namespace all ports are free.

import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { networkInterfaces, tmpdir } from "node:os";

assert.deepEqual(Object.keys(networkInterfaces()), ["lo"], "run this with .ci/web");

/** Returns a function that stops it before the test ends. */
export function startNginx(t, configuration) {
  const folder = mkdtempSync(`${tmpdir()}/tumen-nginx-`);
  writeFileSync(`${folder}/nginx.conf`, configuration);
  const nginx = spawn("nginx", ["-p", folder, "-e", "error.log", "-c", "nginx.conf"], { stdio: "ignore" });
  const ended = once(nginx, "exit").then(() => rmSync(folder, { recursive: true }));
  const stop = () => (nginx.kill(), ended);
  t.after(stop);
  return stop;
}
