// The search field in the header, and the page of its results.

import { ask, say } from "./ask.js";
import { messageColumn, payloadColumn } from "./payload.js";
import { address, change, renew } from "./place.js";
import { ago, button, el, messages, table } from "./show.js";

const field = document.getElementById("search");

field.addEventListener("keydown", (event) => {
  if (event.key !== "Enter" || event.isComposing || !field.value.trim()) return;
  const next = address("search", { text: field.value });
  if (location.hash === next) renew();
  else location.hash = next;
});

// search lists the messages that have an ID or a key. An ID leads straight to the page of its message.
export async function search(query) {
  if (document.activeElement !== field) field.value = query.text ?? "";
  const at = location.hash;
  say("Searching ...");
  const found = await ask("search", query);
  if (location.hash === at) say("");
  if (found.by_id && location.hash === at) location.replace(address("message", { id: found.rows[0].name }));
  const has = (name) => found.rows.some((x) => x[name]);
  const columns = [
    { ...messageColumn,
      cell: (x) => [el("a", { href: address("message", { id: x.name }) }, el("code", {}, x.id)), payloadColumn.cell(x)] },
    { title: "topic", cell: (x) => x.topic },
    has("key") && { title: "key", cell: (x) => x.key },
    has("order_key") && { title: "order key", cell: (x) => x.order_key },
    has("unique_key") && { title: "unique key", cell: (x) => x.unique_key },
    { title: "sent", cell: (x) => ago(x.sent) },
    { title: "state", cell: stateOf },
  ].filter(Boolean);
  const none = found.gaps.length ? "No match among the messages that were searched."
    : `No stored message has this ID, key or unique key. The search read the ${messages(found.read)} that you may see.`;
  return {
    title: ["Search for ", el("code", {}, query.text)], top: gapsOf(found, query), choice: topicChooser(found, query),
    content: table(columns, found.rows, none), once: true,
  };
}

function stateOf(x) {
  if (x.state !== "queued") return x.state === "delayed" ? "delayed" : "recalled or purged";
  if (!x.groups.length) return el("span", { class: "dim" }, "no group reads it");
  return x.groups.map((g) => el("div", {}, `${g.group}: ${g.state_name}`));
}

function topicChooser({ topics }, query) {
  if (!(topics?.length > 1)) return "";
  const option = (name, text) => el("option", { value: name, selected: name === (query.topic ?? "") }, text);
  return el("label", {}, "topic ", el("select", { onchange: (event) => change({ topic: event.target.value, long: "" }) },
    option("", "all topics"), topics.map((name) => option(name, name))));
}

// gapsOf warns that a search was incomplete, and offers a longer one if that would help.
export function gapsOf({ gaps, expired }, query) {
  if (!gaps.length) return "";
  const further = query.long ? " leasemq peek --topic T --key K has no time limit."
    : [" ", button("Search longer", () => change({ long: "1" }))];
  return el("p", { class: "warn" }, `The search is incomplete. ${gaps.join(" ")}`, expired ? further : "");
}
