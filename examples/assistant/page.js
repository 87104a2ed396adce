// The history has the finished answers, and the events have the running one. Any node continues after the page's last event.

const RETRY_MS = 500;

const byId = (id) => document.getElementById(id);
const key = new URLSearchParams(location.search).get("conversation") || "first";
const url = `entities/conversation/${encodeURIComponent(key)}`;
/** The paragraph of each turn's answer, by the turn's number. */
const answers = [];
/** The paragraph to which the next text belongs. */
let running;
let after = "0";

/** Repeats a call until a node answers it. With its key it counts once. */
async function call(method, parameters = {}) {
  const headers = { "content-type": "application/json", "idempotency-key": crypto.getRandomValues(new Uint32Array(4)).join("-") };
  for (;;) {
    const response = await fetch(`${url}/${method}`, { method: "POST", headers, body: JSON.stringify(parameters) }).catch(() => undefined);
    if (response?.ok) return response.json();
    if (response?.status < 500 && response.status !== 429) throw new Error((await response.json()).error.message);
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}

function connect() {
  const events = new EventSource(`${url}/events?after=${after}`);
  events.onopen = () => (byId("status").textContent = "connected");
  events.onmessage = ({ data, lastEventId }) => {
    after = lastEventId;
    receive(JSON.parse(data));
  };
  events.addEventListener("missed", ({ lastEventId }) => {
    after = lastEventId;
    // This answer has a gap, so it continues at its next recap.
    running = undefined;
    showHistory();
  });
  // A browser would give up after an error of a proxy.
  events.onerror = () => {
    events.close();
    byId("status").textContent = "connecting";
    setTimeout(connect, RETRY_MS);
  };
}

function receive({ waiting, begun, recap, text, ended }) {
  const turns = byId("turns");
  const isAtEnd = turns.scrollHeight - turns.scrollTop - turns.clientHeight < 40;

  if (waiting) showRunning(waiting, "Waiting for the model");
  if (begun) showRunning(begun, "");
  if (recap) showRunning(recap.turn, recap.text);
  if (text && running?.ariaBusy === "true") running.append(text);
  if (ended) showTurn(ended);

  if (isAtEnd) turns.scrollTop = turns.scrollHeight;
}

/** Replaces the text of an answer, unless the history has its end already. */
function showRunning(turn, text) {
  running = showTurn(turn);
  if (running.ariaBusy === "true") running.textContent = text;
}

/** Returns the paragraph of the answer. Questions and answers only ever become text, never markup. */
function showTurn({ number, question, answer, error }) {
  if (!answers[number]) {
    const paragraph = (properties) => Object.assign(document.createElement("p"), properties);
    const turn = document.createElement("div");
    answers[number] = paragraph({ className: "answer", ariaBusy: "true" });
    turn.append(paragraph({ className: "question", textContent: question }), answers[number]);
    byId("turns").insertBefore(turn, answers.slice(number + 1).find(Boolean)?.parentNode ?? null);
  }
  if (answer !== null || error !== null) {
    const note = error === null ? "" : `\n\nThis answer is incomplete: ${error}`;
    Object.assign(answers[number], { textContent: answer ? answer + note : `No answer: ${error}`, ariaBusy: "false" });
  }

  const isBusy = answers.at(-1).ariaBusy === "true";
  byId("ask").disabled = isBusy;
  byId("stop").disabled = !isBusy;
  return answers[number];
}

const showProblem = (error) => (byId("problem").textContent = error.message);
const showHistory = () => call("history").then((turns) => turns.forEach(showTurn), showProblem);

byId("form").addEventListener("submit", (event) => {
  event.preventDefault();
  const question = byId("question").value.toWellFormed();
  byId("question").value = byId("problem").textContent = "";
  call("ask", { question }).then(showHistory, (error) => {
    byId("question").value ||= question;
    showProblem(error);
  });
});
byId("stop").addEventListener("click", () => call("stop").catch(showProblem));

await showHistory();
byId("turns").scrollTop = byId("turns").scrollHeight;
connect();
