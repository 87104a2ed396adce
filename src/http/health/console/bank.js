// The bank of `tumen demo`: the result of its last audit. A node's own page has none.

import { json } from "./api.js";
import { byId, counted, element, figure, number, show } from "./dom.js";

const POLL_MS = 500;
/** Age from which an audit is shown as waiting. */
const LATE_MS = 2500;

let isOpen = false;

function showAudits({ opening_total, audits, wrong_audits, total, balances, under_way, age_ms }) {
  if (audits === 0) return;
  show(
    "bank-total",
    figure(number(total), "total", total === opening_total ? "healthy" : "critical"),
    figure(number(total - under_way), `in ${counted(balances.length, "account")}`),
    figure(number(under_way), "under way"),
  );
  const found = `${number(audits - wrong_audits)} of ${counted(audits, "audit")} found the opening total of ${number(opening_total)}.`;
  const late = ` The last one is ${number(age_ms / 1000)} s old: the next waits until every account is served.`;
  show("bank-audits", element("span", { class: wrong_audits > 0 ? "critical" : "muted" }, found), age_ms > LATE_MS ? late : "");
  const account = (balance, at) => element("li", {}, element("span", { class: "muted" }, `account-${at + 1}`), element("b", {}, number(balance)));
  show("bank-accounts", ...balances.map(account));
  byId("bank").hidden = false;
}

export async function openBank() {
  if (isOpen) return;
  for (isOpen = true; ; await new Promise((resume) => setTimeout(resume, POLL_MS))) {
    if (!document.hidden) await json("demo/bank").then(showAudits, (error) => show("bank-audits", `No audit: ${error.message}.`));
  }
}
