import { done } from "./actions.js";
import { measured } from "./advice.js";
import { act, ask, run } from "./ask.js";
import { largestBacklogs } from "./blocked.js";
import { charts } from "./charts.js";
import { members } from "./consumers.js";
import { cancelManyButton } from "./failed.js";
import { finding, findingList, groupFindings, taskFindings } from "./findings.js";
import { sendButton } from "./forms.js";
import { stateFigures } from "./overview.js";
import { address } from "./place.js";
import { queues } from "./queues.js";
import { rates } from "./rates.js";
import { resetButton } from "./reset.js";
import { may } from "./rights.js";
import { ownKeys, settingsOf } from "./rules.js";
import { button, count, el, figure, number, span, table, toggle } from "./show.js";

const fewTopics = 10; // a list of this length needs no filter

// group is all of one group: what it has to do, who works for it, and its settings.
export async function group(query) {
  const { group: name } = query;
  const g = await ask("group", query);
  const rate = rates(`group ${name}`, Object.fromEntries(g.list.rows.flatMap((t) => [[`in ${t.topic}`, t.sent], [`out ${t.topic}`, t.done]])));
  const columns = [
    { title: "topic", field: "topic", cell: (t) => el("a", { href: address("topics", { topic: t.topic }) }, t.topic) },
    { title: "ready", field: "ready", class: "number", cell: (t) => count(t.ready, address("ready", { group: name, topic: t.topic })) },
    { title: "wait", field: "oldest", class: "number", cell: (t) => (t.oldest_s ? span(t.oldest_s) : "-") },
    { title: "sent/s", class: "number", cell: (t) => rate(`in ${t.topic}`) },
    { title: "done/s", class: "number", cell: (t) => rate(`out ${t.topic}`) },
    { title: "leased", field: "held", class: "number", cell: (t) => count(t.held, address("leases", { group: name, q: `topic:${t.topic}` })) },
    { title: "retrying", field: "later", class: "number", cell: (t) => count(t.later, address("retrying", { group: name, q: `topic:${t.topic}` }), "warn") },
    { title: "blocked", field: "for_keys", class: "number", cell: (t) => count(t.for_keys, address("blocked", { group: name })) },
    g.summary.suspended !== "0" && { title: "suspended", field: "suspended", class: "number",
      cell: (t) => count(t.suspended, address("suspended", { group: name, topic: t.topic })) },
    { title: "delayed", field: "delayed", class: "number", cell: (t) => count(t.delayed, address("delayed", { topic: t.topic })) },
    { title: "dead", field: "failed", class: "number", cell: (t) => count(t.failed, address("failed", { group: name, q: `topic:${t.topic}` }), "bad") },
  ].filter(Boolean);
  return {
    title: `Group ${name}`, top: topOf(g, query), filter: (query.q || g.list.found > fewTopics) && g.list,
    actions: [el("a", { href: address("tasks", { group: name }) }, "Tasks"), sendButton(g.list.rows[0]?.topic),
      may("manage group", name) ? [pauseButton(name, g.paused), resetButton(name), cancelManyButton(name)] : ""],
    content: [
      table(columns, g.list, query.q ? "no topic matches" : "The group has not read any topic yet."),
      largestBacklogs(name, g.keys), ownKeys(name, g.own_keys),
      queues(name, g.queues), el("h2", {}, "Consumers"),
      members(name, g.members, "no consumer is connected", el("a", { href: address("consumers", { group: name }) }, "All consumers")),
      measured(g), done(g.actions), settingsOf(name, g.settings),
    ],
    soon: rate.unknown,
  };
}

function pauseButton(group, paused) {
  return toggle("pause", button(paused ? "Resume" : "Pause", () => run(async () => {
    await act(paused ? "resume" : "pause", { group });
    return paused ? `${group} is resumed` : `${group} is paused: its consumers finish their leased jobs and get no new ones`;
  }), paused ? "main" : undefined));
}

function topOf(g, query) {
  const s = g.summary;
  const resumes = g.pause_left_s ? `for ${span(g.pause_left_s)} more` : "until it is resumed";
  return [
    findingList(taskFindings(g.task_findings), groupFindings(g.findings.filter((x) => x.kind !== "paused"), false),
      g.paused && finding("warn", "Paused", `The group gets no jobs ${resumes}.`)),
    el("div", { class: "figures" },
      stateFigures({ ready: s.ready, leases: s.held, retrying: s.retrying, blocked: s.blocked, suspended: s.suspended, dead_letters: s.failed }, s.group),
      figure("consumers", number(s.consumers), address("consumers", { group: s.group }))),
    charts(g.charts, query), el("h2", {}, "Topics"),
  ];
}
