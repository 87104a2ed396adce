// Requests to the node. The stream uses fetch: an EventSource sends no token, and gives up after any status but 200.

/** The node sends a frame each second. A frozen one keeps its connection open. */
const SILENCE_MS = 5000;
const RETRY_MS = { first: 250, most: 4000 };

let following = new AbortController();

function request(path, options) {
  const token = sessionStorage.getItem("token");
  // A header takes bytes, and a token may have any characters.
  const bytes = token && String.fromCharCode(...new TextEncoder().encode(token));
  return fetch(path, { ...options, cache: "no-store", headers: token ? { authorization: `Bearer ${bytes}` } : {} });
}

async function checked(response) {
  if (response.ok) return response;
  const body = await response.json().catch(() => null);
  throw Object.assign(new Error(body?.error?.message ?? `status ${response.status}`), { status: response.status });
}

/** Returns a successful response. Throws the node's error otherwise. */
export const get = async (path, method = "GET") => checked(await request(path, { method, signal: AbortSignal.timeout(20000) }));

export const json = async (path, method) => (await get(path, method)).json();

/** Returns whether the node has rejected the token, or its role. */
export const needsLogin = ({ status }) => status === 401 || status === 403;

/** A reviver for `JSON.parse`. JavaScript would round whole numbers above 2^53. */
export const exactly = (_, value, context) => (typeof value === "number" && JSON.rawJSON ? JSON.rawJSON(context.source) : value);

export const stopFollowing = () => following.abort();

/** Follows the stream in place of any earlier one, and reconnects after every failure except a wrong token. */
export async function follow({ onResponse, onFrame, onError }) {
  stopFollowing();
  const { signal } = (following = new AbortController());
  for (let delay = RETRY_MS.first; !signal.aborted; delay = Math.min(2 * delay, RETRY_MS.most)) {
    const attempt = new AbortController();
    const watch = () => setTimeout(() => attempt.abort(new Error("the node is silent")), SILENCE_MS);
    let watchdog = watch();
    try {
      const response = await request("console/stream", { signal: AbortSignal.any([signal, attempt.signal]) });
      onResponse(response);
      const reader = (await checked(response)).body.pipeThrough(new TextDecoderStream()).getReader();
      for (let rest = "", count = 0; ; ) {
        const { done, value } = await reader.read();
        if (done) throw new Error("the node closed the connection");
        clearTimeout(watchdog);
        [watchdog, delay] = [watch(), RETRY_MS.first];
        const lines = value.split("\n");
        lines[0] = rest + lines[0];
        rest = lines.pop();
        for (const line of lines) if (line.startsWith("data:")) onFrame(JSON.parse(line.slice(5)), count++ === 0);
      }
    } catch (error) {
      if (signal.aborted) return;
      onError(attempt.signal.reason ?? error);
      if (needsLogin(error)) return;
    } finally {
      clearTimeout(watchdog);
      attempt.abort();
    }
    await new Promise((resume) => setTimeout(resume, delay));
  }
}
