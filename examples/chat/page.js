// Each new socket continues after the last line that the page has, and repeats the lines that have no answer yet.

const RECONNECT_MS = 500;
/** The node sends a frame at least every 5 s. */
const SILENCE_MS = 12000;
const TYPING_MS = 3000;
const NAMES_SHOWN = 20;

const byId = (id) => document.getElementById(id);
const room = new URLSearchParams(location.search).get("room") || "lobby";
/** Frames by their idempotency keys, the oldest first. */
const unanswered = new Map();
/** The entries of presence by their ids. Each open page has one. */
const entries = new Map();
let after = "0";
let socket;
let silenceTimer;
let typingTimer;

function connect() {
  const url = new URL(`rooms/${encodeURIComponent(room)}?after=${after}`, location.href);
  socket = new WebSocket(url.href.replace(/^http/, "ws"));
  socket.onopen = () => {
    appear("Online");
    unanswered.forEach((frame) => socket.send(frame));
    showStatus();
  };
  socket.onmessage = ({ data }) => receive(JSON.parse(data));
  socket.onclose = reconnect;
  expectFrame();
}

function expectFrame() {
  clearTimeout(silenceTimer);
  silenceTimer = setTimeout(reconnect, SILENCE_MS);
}

function reconnect() {
  clearTimeout(silenceTimer);
  // A frozen node doesn't confirm the close, so the page doesn't wait for that.
  socket.onclose = null;
  socket.close();
  showPresence({ present: [] });
  showStatus();
  setTimeout(connect, RECONNECT_MS);
}

function appear(status) {
  clearTimeout(typingTimer);
  if (status === "Typing") typingTimer = setTimeout(appear, TYPING_MS, "Online");

  const name = byId("name").value.toWellFormed() || "guest";
  if (socket.readyState === WebSocket.OPEN) socket.send(JSON.stringify({ name, status }));
}

function receive({ id, line, missed, answered, refusal, ...change }) {
  expectFrame();
  if (Object.keys(change).length > 0) showPresence(change);

  after = id ?? after;
  if (line) showLine(`${line.name}:`, line.text);
  if (missed) showLine("…", "the room no longer has some lines");
  if (refusal) showLine("Not sent:", refusal);
  unanswered.delete(answered);
  showStatus();
}

/** Users' text only ever becomes text, never markup. */
function showLine(label, text) {
  const [line, bold] = [document.createElement("p"), document.createElement("b")];
  bold.append(label);
  line.append(bold, " ", text);
  byId("lines").append(line);
  line.scrollIntoView({ block: "nearest" });
}

function showPresence({ present, joined, updated, left }) {
  if (present) entries.clear();
  if (left) entries.delete(left.id);
  else for (const entry of present ?? [joined ?? updated]) entries.set(entry.id, entry);

  const all = [...entries.values()];
  showNames("online", "Online", all);
  showNames("typing", "Typing", all.filter((entry) => entry.value === "Typing"));
}

/** A user with several pages appears once. */
function showNames(id, label, shown) {
  const names = [...new Set(shown.map((entry) => entry.key))].sort();
  const rest = names.length > NAMES_SHOWN ? ` and ${names.length - NAMES_SHOWN} more` : "";
  byId(id).textContent = names.length > 0 ? `${label}: ${names.slice(0, NAMES_SHOWN).join(", ")}${rest}` : "";
}

function showStatus() {
  const state = socket.readyState === WebSocket.OPEN ? "connected" : "connecting";
  const status = unanswered.size > 0 ? `${state}, ${unanswered.size} to send` : state;
  if (byId("status").textContent !== status) byId("status").textContent = status;
}

byId("say").addEventListener("submit", (event) => {
  event.preventDefault();
  const key = crypto.getRandomValues(new Uint32Array(4)).join("-");
  // The node can't read half of a surrogate pair, and the page would repeat that line forever.
  const [name, text] = ["name", "text"].map((id) => byId(id).value.toWellFormed());
  unanswered.set(key, JSON.stringify({ key, name, text }));
  if (socket.readyState === WebSocket.OPEN) socket.send(unanswered.get(key));
  byId("text").value = "";
  appear("Online");
  showStatus();
});
byId("name").addEventListener("change", () => appear("Online"));
byId("text").addEventListener("input", () => appear("Typing"));
byId("room").textContent = document.title = room;
connect();
