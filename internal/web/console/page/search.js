// The search field in the header, and the page of its results.

import { askInParts } from "./ask.js";
import { messageColumn, payloadColumn } from "./payload.js";
import { address, change, renew } from "./place.js";
import { ago, button, el, messages, note, number, table, taskColumn, toggle } from "./show.js";

const field = document.getElementById("search");

field.addEventListener("keydown", (event) => {
  if (event.key !== "Enter" || event.isComposing || !field.value.trim()) return;
  const next = address("search", { text: field.value });
  stop();
  if (location.hash === next) renew();
  else location.hash = next;
});

let current; // the newest search, which goes on while its page is shown

function stop() {
  current?.request.abort();
  current = undefined;
}

addEventListener("hashchange", () => { if (current?.at !== location.hash) stop(); });

// start begins a search. Its rows arrive in parts, and each part has the page shown again.
function start(query) {
  stop();
  const s = { at: location.hash, request: new AbortController(), rows: [], read: "0", stored: "0", running: true };
  current = s;
  const show = () => { if (s === current) { s.changed = true; renew(); } };
  askInParts("search", { ...query, live: 1 }, s.request.signal, (part) => {
    const found = part.rows.length > 0 || !s.topics;
    Object.assign(s, part, { rows: [...s.rows, ...part.rows] });
    if (found) show();
    else document.getElementById("progress")?.replaceChildren(progressOf(s)); // the button Stop stays under the mouse
  }).catch((error) => { if (!s.request.signal.aborted) s.error = error; }).finally(() => {
    s.running = false;
    show();
  });
}

const progressOf = (s) => `read ${number(s.read)} of ${messages(s.stored)}, the newest first`;

// search lists the messages that match a text. An ID leads straight to the page of its message.
export async function search(query) {
  if (document.activeElement !== field) field.value = query.text ?? "";
  const hasShownError = current?.error && !current.changed;
  if (current?.at !== location.hash || hasShownError) start(query);
  const found = current;
  found.changed = false;
  if (found.error) throw found.error;
  if (found.by_id) location.replace(address("message", { id: found.rows[0].name }));
  const isCopy = (x) => x.topic.startsWith("%DLQ%"); // of a dead letter, and so newer than the job
  const rows = found.rows.toSorted((a, b) => isCopy(a) - isCopy(b) || Date.parse(b.sent) - Date.parse(a.sent));
  const has = (name) => rows.some((x) => x[name]);
  const columns = [
    { ...messageColumn,
      cell: (x) => [el("a", { href: address("message", { id: x.name }) }, el("code", {}, x.id)), payloadColumn.cell(x)] },
    taskColumn(rows, "", false),
    { title: "topic", cell: (x) => x.topic },
    has("key") && { title: "key", cell: (x) => x.key },
    has("order_key") && { title: "order key", cell: (x) => x.order_key },
    has("unique_key") && { title: "unique key", cell: (x) => x.unique_key },
    { title: "sent", cell: (x) => ago(x.sent) },
    { title: "state", cell: stateOf },
  ].filter(Boolean);
  const gaps = found.done ? found.gaps : [`It was stopped, and ${progressOf(found)}.`];
  const none = found.running ? "No match so far." : gaps.length ? "No match among the messages that were searched."
    : `No stored message matches. The search read the ${messages(found.read)} that you may see.`;
  const top = found.running
    ? el("p", { class: "bar" }, button("Stop", () => found.request.abort()), el("span", {}, "Searching: ", el("span", { id: "progress" }, progressOf(found))))
    : gapsOf({ gaps, expired: found.expired }, { long: true });
  return {
    title: ["Search for ", el("code", {}, query.text)], top, choice: topicChooser(found, query), once: true,
    content: [table(columns, rows, none), found.running || rows.length ? "" : hintOnQuotes(query.text),
      note("A message must match all terms: ", el("code", {}, "task:charge"), ", an argument such as ",
      el("code", {}, "order_id:17"), ", a key, or a whole word of the payload.")],
  };
}

function hintOnQuotes(text) {
  if (!/["“]|^['‘]/.test(text)) return "";
  return note("A text in quotes must occur in the payload with the same spaces and as whole words, so try its words without the quotes. ",
    "Errors are not searched here: filter the group's retrying or dead jobs for those.");
}

function stateOf(x) {
  if (x.state !== "queued") return x.state === "delayed" ? "delayed" : "recalled, replaced or purged";
  if (!x.groups.length) return el("span", { class: "dim" }, "no group reads it");
  return x.groups.map((g) => el("div", {}, `${g.group}: ${g.state_name}`));
}

function topicChooser({ topics }, query) {
  if (!(topics?.length > 1)) return "";
  const option = (name, text) => el("option", { value: name, selected: name === (query.topic ?? "") }, text);
  return el("label", {}, "topic ", toggle("topic", el("select", { onchange: (event) => change({ topic: event.target.value }) },
    option("", "all topics"), topics.map((name) => option(name, name)))));
}

// gapsOf warns that a search was incomplete, and offers a longer one if that would help.
export function gapsOf({ gaps, expired }, query) {
  if (!gaps.length) return "";
  const further = query.long ? " leasemq message search has no time limit."
    : [" ", button("Search longer", () => change({ long: "1" }))];
  return el("p", { class: "warn" }, `The search is incomplete. ${gaps.join(" ")}`, expired ? further : "");
}
