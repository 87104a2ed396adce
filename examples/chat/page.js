// Each new socket continues after the last line that the page has, and repeats the lines that have no answer yet.

const RECONNECT_MS = 500;

const byId = (id) => document.getElementById(id);
const room = new URLSearchParams(location.search).get("room") || "lobby";
/** Frames by their idempotency keys, the oldest first. */
const unanswered = new Map();
let after = "0";
let socket;

function connect() {
  const url = new URL(`rooms/${encodeURIComponent(room)}?after=${after}`, location.href);
  socket = new WebSocket(url.href.replace(/^http/, "ws"));
  socket.onopen = () => {
    unanswered.forEach((frame) => socket.send(frame));
    showStatus();
  };
  socket.onmessage = ({ data }) => receive(JSON.parse(data));
  socket.onclose = () => {
    showStatus();
    setTimeout(connect, RECONNECT_MS);
  };
}

function receive({ id, line, missed, answered, refusal }) {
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
  showStatus();
});
byId("room").textContent = document.title = room;
connect();
