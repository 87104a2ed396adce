// Uses the clients of two generators. The compiler checks the types, and the test checks the results.

import createClient from "openapi-fetch";

import { cartAdd, type CartAddResponses, cartItems, cartOrder } from "./generated/hey/index.js";
import type { paths } from "./generated/paths.js";

export async function withOpenapiFetch(baseUrl: string, headers: Record<string, string>, key: string) {
  const client = createClient<paths>({ baseUrl, headers });
  const add = (item: string, query = {}) => client.POST("/entities/cart/{key}/add", { params: { path: { key }, query }, body: { item } });
  const items = async (): Promise<string[]> => (await client.POST("/entities/cart/{key}/items", { params: { path: { key } } })).data!;
  const count: number | undefined = (await add("tea")).data;
  const sent = await add("milk", { send: true, delay_ms: 100 });
  while (!(await items()).includes("milk"));
  // @ts-expect-error: the item is required.
  const incomplete = await client.POST("/entities/cart/{key}/add", { params: { path: { key } }, body: {} });
  for (;;) {
    const error = (await add("jam")).error?.error;
    if (!error) continue;
    const limit: number = "type" in error ? error.value.Full.limit : 0;
    return { count, sent: sent.response.status, incomplete: incomplete.error?.error.code, limit };
  }
}

export async function withHeyApi(baseUrl: string, headers: Record<string, string>, key: string) {
  const options = { baseUrl, headers, path: { key } };
  const items = async (): Promise<string[]> => (await cartItems(options)).data!;
  // This generator gives the empty body of a 202 the type `unknown`, which absorbs that of the reply.
  const count: number = (await cartAdd({ ...options, body: { item: "tea" } })).data as CartAddResponses[200];
  const sent = await cartAdd({ ...options, query: { send: true, delay_ms: 100 }, body: { item: "milk" } });
  while (!(await items()).includes("milk"));
  // @ts-expect-error: the item is required.
  const incomplete = await cartAdd({ ...options, body: {} });
  for (;;) {
    const error = (await cartAdd({ ...options, body: { item: "jam" } })).error?.error;
    if (!error) continue;
    const limit: number = "type" in error ? error.value.Full.limit : 0;
    return { count, sent: sent.response?.status, incomplete: incomplete.error?.error.code, limit };
  }
}

/** Yields the items of a stream, and throws unless it is complete. */
export async function* orderWithHeyApi(baseUrl: string, headers: Record<string, string>, key: string, onSseEvent: () => void) {
  const { stream } = await cartOrder({ baseUrl, headers, path: { key }, onSseEvent, sseDefaultRetryDelay: 100 });
  for await (const data of stream) {
    // @ts-expect-error: the data may be an ending.
    void data.item;
    if ("error" in data) throw new Error(data.error.message);
    if (!("item" in data)) return;
    yield data;
  }
  throw new Error("the stream has no ending");
}
