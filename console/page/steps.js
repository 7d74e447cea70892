// The steps of a job, the form for a signal, and the list of suspended jobs.

import { ask } from "./ask.js";
import { chooser, noGroup } from "./choice.js";
import { showForm } from "./forms.js";
import { ago, button, bytes, el, messageLink, more, note, number, span, table, taskLink } from "./show.js";

// suspended lists the jobs of a group that wait for one of their steps.
export async function suspended(query) {
  const { group, choices, list, read, partial } = await ask("suspended", query);
  if (!group) return noGroup("Suspended");
  const columns = [
    { title: "message", cell: (j) => messageLink(j.id) },
    { title: "topic", field: "topic", cell: (j) => j.topic },
    { title: "task", field: "task", cell: (j) => taskLink(group, j.task) },
    { title: "waits for", field: "step", class: "text", cell: (j) => j.waits_for },
    { title: "since", field: "since", cell: (j) => ago(j.since) },
    { title: "time left", field: "left", class: "number", cell: (j) => length(j.left_s) },
  ];
  return {
    title: `Suspended jobs of ${group}${query.topic ? ` in ${query.topic}` : ""}`, filter: list, choice: chooser("group", choices, group),
    top: note("These jobs sleep, or wait for a signal or for their children. They need no worker meanwhile."),
    content: [table(columns, list.rows, query.q ? "no job matches" : "no job is suspended"), more(list),
      partial ? note(`Only the first ${number(read)} jobs were read. `, el("code", {}, `leasemq group suspended ${group}`), " can search all.") : ""],
  };
}

function length(seconds) {
  return seconds ? span(seconds) : el("span", { class: "dim" }, "-");
}

// signalButton sends a signal to the job of message m in the group g, if that has steps.
export function signalButton(m, g) {
  if (!g.steps) return "";
  return button("Send signal", () => showForm("Send signal", {
    path: "signal", submit: "Send", fixed: { id: m.id, group: g.group }, values: { name: g.steps.signal },
    fields: [
      { name: "name", label: "name", required: true, hint: "the name of the job's wait" },
      { name: "value", label: "value", lines: 5, default: "null", hint: "JSON; the first signal with a name wins, and cannot be changed" },
    ],
    done: ({ duplicate }, { name }) => (duplicate ? `The job already has the signal ${name}, and keeps its first value.` : `Stored the signal ${name}.`),
  }), g.steps.signal ? "main" : undefined);
}

// stepsOf shows the steps of the job of message m in the group g, and the children that they await.
export function stepsOf(m, g) {
  if (!g.steps) return "";
  const { error, waits_for: waitsFor, steps, children } = g.steps;
  if (error) return el("p", { class: "warn" }, `The steps cannot be read: ${error}`);
  const download = (s) => `api/step-value?${new URLSearchParams({ id: m.id, group: g.group, step: s.step, key: s.key, kind: s.kind })}`;
  const name = { title: "step", cell: (s) => s.step || el("i", {}, "unknown") };
  const state = { title: "state", cell: (s) => el("span", { class: s.failed ? "bad" : undefined }, s.state, s.left_s ? `, ${span(s.left_s)} left` : "") };
  const added = { title: "added", cell: (s) => ago(s.added) };
  const duration = { title: "duration", class: "number", cell: (s) => length(s.duration_s) };
  const value = (s) => [s.value, s.bytes ? [" … ", el("a", { href: download(s), download: true }, `download ${bytes(s.bytes)}`)] : ""];
  return [
    waitsFor ? el("p", {}, `The job waits for ${waitsFor}.`) : "",
    el("h3", {}, "Steps"),
    steps.found > steps.rows.length ? note(`${number(steps.found - steps.rows.length)} earlier steps: use the filter`) : "",
    table([name, { title: "kind", cell: (s) => s.kind }, state, added, duration,
      { title: "value", class: "text", cell: (s) => (s.id ? messageLink(s.id) : value(s)) }], steps.rows, "no step matches"),
    children.found ? [el("h3", {}, "Children"), table([
      name, { title: "key", cell: (s) => s.key }, { title: "message", cell: (s) => (s.id ? messageLink(s.id) : "") }, state, added, duration,
      { title: "result or error", class: "text", cell: value },
    ], children.rows), more(children)] : "",
  ];
}
