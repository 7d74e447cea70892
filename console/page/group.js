import { done } from "./actions.js";
import { measured } from "./advice.js";
import { act, ask, run } from "./ask.js";
import { members } from "./consumers.js";
import { address } from "./place.js";
import { queues } from "./queues.js";
import { rates } from "./rates.js";
import { resetButton } from "./reset.js";
import { count, el, note, number, span, table } from "./show.js";

// group is all of one group: what it has to do, who works for it, and its settings.
export async function group(query) {
  const { group: name } = query;
  const g = await ask("group", query);
  const rate = rates(`group ${name}`, Object.fromEntries(g.list.rows.flatMap((t) => [[`in ${t.topic}`, t.sent], [`out ${t.topic}`, t.done]])));
  const columns = [
    { title: "topic", field: "topic", cell: (t) => el("a", { href: address("topics", { topic: t.topic }) }, t.topic) },
    { title: "ready", field: "ready", class: "number", cell: (t) => count(t.ready, address("ready", { group: name, topic: t.topic })) },
    { title: "oldest", field: "oldest", class: "number", cell: (t) => (t.oldest_s ? span(t.oldest_s) : "-") },
    { title: "sent a second", class: "number", cell: (t) => rate(`in ${t.topic}`) },
    { title: "done a second", class: "number", cell: (t) => rate(`out ${t.topic}`) },
    { title: "held", field: "held", class: "number", cell: (t) => count(t.held, address("leases", { group: name, q: `topic:${t.topic}` })) },
    { title: "back later", field: "later", class: "number", cell: (t) => number(t.later) },
    { title: "for their key", field: "for_keys", class: "number", cell: (t) => number(t.for_keys) },
    { title: "delayed", field: "delayed", class: "number", cell: (t) => count(t.delayed, address("delayed", { topic: t.topic })) },
    { title: "failed", field: "failed", class: "number", cell: (t) => count(t.failed, address("failed", { group: name, q: `topic:${t.topic}` }), "bad") },
  ];
  const settings = [
    { title: "setting", cell: (s) => s.name },
    { title: "value", cell: (s) => (s.default ? s.value : el("b", {}, s.value)) },
    { title: "meaning", class: "text", cell: (s) => s.meaning },
  ];
  return {
    title: `Group ${name}`, buttons: [...pauseSwitch(name, g), resetButton(name)], filter: g.list,
    content: [
      table(columns, g.list.rows, query.q ? "no topic fits" : "It has read no topic yet."),
      queues(g.queues), el("h2", {}, "Consumers"), members(name, g.members, "no consumer is connected", false),
      g.members_found > g.members.length ? el("p", {}, el("a", { href: address("consumers", { group: name }) }, `all ${number(g.members_found)}`)) : "",
      measured(g), done(g.actions), el("h2", {}, "Settings"), table(settings, g.settings), note("Bold: not the default. ", el("code", {}, `leasemq group update ${name} --help`), " tells how to change them."),
    ],
    soon: rate.unknown,
  };
}

function pauseSwitch(group, { paused, pause_left_s: left }) {
  return [
    el("button", { type: "button", role: "switch", "aria-checked": String(!paused), class: "switch", onclick: () => run(async () => {
      await act(paused ? "resume" : "pause", { group });
      return paused ? `${group} goes on` : `${group} is paused: its consumers finish what they hold and get nothing new`;
    }) }, "gets messages"),
    paused ? el("span", { class: "warn" }, left ? `paused for ${span(left)} more` : "paused") : "",
  ];
}
