// The counter of counter.rs as a virtual object of Restate. The argument is its port.

import http2 from "node:http2";
import process from "node:process";
import * as restate from "@restatedev/restate-sdk";

async function add(context, amount) {
  const total = ((await context.get("n")) ?? 0) + amount;
  context.set("n", total);
  return total;
}

const counter = restate.object({ name: "counter", handlers: { add } });
const handler = restate.createEndpointHandler({ services: [counter] });
http2.createServer(handler).listen(Number(process.argv[2]), "127.0.0.1");
