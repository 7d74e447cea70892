import { done } from "./actions.js";
import { act, ask, confirmed, run } from "./ask.js";
import { copied } from "./copy.js";
import { delayedButtons } from "./delayed.js";
import { deadButtons } from "./failed.js";
import { address } from "./place.js";
import { ago, button, bytes, due, el, note, number, span, table } from "./show.js";

// message is the story of one message.
export async function message(query) {
  const m = await ask("message", query);
  const facts = [
    ["topic", [el("a", { href: address("topics", { topic: m.topic }) }, m.topic), `, queue ${m.queue}, offset ${m.offset}`]],
    ["sent", ago(m.sent)], ["state", m.state], ["due", m.name && due(m.due)], ["key", m.key], ...Object.entries(m.properties),
  ].filter(([, value]) => value);
  return {
    title: ["Message ", el("code", {}, m.id)], buttons: m.name ? delayedButtons(m.topic, m) : [],
    content: [el("dl", {}, facts.map(([name, value]) => [el("dt", {}, name), el("dd", {}, value)])),
      m.groups.map((g) => ofGroup(m, g)), done(m.actions), el("h2", {}, "Body"), bodyOf(m)],
  };
}

function ofGroup(m, g) {
  const cancel = async () => {
    if (!await confirmed(`Cancel the message for ${g.group}? Nobody there will get it any more.`, "Cancel it", true)) return;
    run(async () => ((await act("cancel", { id: m.id, group: g.group })).cancelled ? "cancelled" : "it was over before"));
  };
  const buttons = g.state === "dead" ? deadButtons(g.group, { id: m.id }) : ["waiting", "running"].includes(g.state) ? button("Cancel", cancel, "danger") : [];
  return [
    el("h2", {}, el("a", { href: address("group", { group: g.group }) }, g.group), `: ${g.state}`, g.consumer ? ` at ${g.consumer} for ${span(g.since_s)}` : ""),
    el("div", { class: "bar" }, buttons),
    g.progress ? el("p", {}, g.progress, el("span", { class: "dim" }, ` ${span(g.noted_s)} ago`)) : "",
    g.attempts.length ? table([
      { title: "attempt", class: "number", cell: (a) => number(a.number) }, { title: "ended", cell: (a) => ago(a.ended) },
      { title: "how", cell: (a) => a.end }, { title: "error", class: "text", cell: (a) => a.error },
      { title: "consumer", cell: (a) => a.consumer }, { title: "ran", class: "number", cell: (a) => span(a.ran_s) },
    ], g.attempts) : "",
  ];
}

function bodyOf(m) {
  if (m.state === "delayed") return note("It can be read when the message is visible.");
  const file = el("a", { href: `api/body?id=${m.id}`, download: m.id }, `download ${bytes(m.bytes)}`);
  if (m.body === null) return m.bytes ? el("p", {}, "It is no text. ", file) : note("It is not there any more.");
  const body = el("pre", { tabindex: "0" }, m.body);
  return [body, el("p", { class: "bar" }, button("Copy", () => copied(body)), file, m.cut ? el("span", { class: "warn" }, "This is the beginning.") : "")];
}
