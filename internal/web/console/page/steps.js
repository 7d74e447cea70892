// The steps of a job, and the list of suspended jobs.

import { ask } from "./ask.js";
import { chooser, noGroup } from "./choice.js";
import { finding, findingList } from "./findings.js";
import { payloadColumn } from "./payload.js";
import { address } from "./place.js";
import { retryFromButton } from "./resume.js";
import { ago, bytes, el, messageLink, note, plural, span, table, taskLink } from "./show.js";
import { timeColumn } from "./timeaxis.js";

// suspended lists the jobs of a group that wait for one of their steps.
export async function suspended(query) {
  const { group, choices, list } = await ask("suspended", query);
  if (!group) return noGroup("Suspended");
  const columns = [
    { title: "message", cell: (j) => messageLink(j.id) },
    list.rows.some((j) => j.topic !== group) && { title: "topic", field: "topic", cell: (j) => j.topic },
    { title: "task", field: "task", cell: (j) => taskLink(group, j.task) },
    payloadColumn,
    { title: "waits for", field: "step", class: "text", cell: (j) => j.waits_for },
    { title: "since", field: "since", cell: (j) => ago(j.since) },
    { title: "time left", field: "left", class: "number", cell: (j) => length(j.left_s) },
  ].filter(Boolean);
  return {
    title: `Suspended jobs of ${group}${query.topic ? ` in ${query.topic}` : ""}`, filter: list, choice: chooser("group", choices, group), chosen: { group },
    top: note("These jobs sleep, or wait for a signal or for their children. They need no worker meanwhile."),
    content: table(columns, list, query.q ? "no job matches" : "no job is suspended", { keyOf: (j) => j.id }),
  };
}

function length(seconds) {
  return seconds ? span(seconds) : el("span", { class: "dim" }, "-");
}

// maxNested is how many children of one step stand below it. More have their own table, so that they hide no later step.
const maxNested = 12;

// stepsOf shows the steps of the job of message m in the group g, and the children that they await.
export function stepsOf(m, g) {
  if (!g.steps) return "";
  const { error, standing, failure, steps, children } = g.steps;
  if (error) return el("p", { class: "warn" }, `The steps cannot be read: ${error}`);
  const rows = steps.rows.flatMap((s) => {
    const own = s.kind === "gather" && children.found === children.rows.length ? children.rows.filter((c) => c.step === s.step) : [];
    if (own.length === 1 && !own[0].key) s.call = true; // the broker stores a call as a gather
    return own.length <= maxNested ? [s, ...own] : s;
  });
  const apart = children.rows.filter((c) => !rows.includes(c));
  const download = (s) => `api/step-value?${new URLSearchParams({ id: m.id, group: g.group, step: s.step, key: s.key, kind: s.kind })}`;
  const value = (s) => [s.kind === "run" && s.key && !s.value.startsWith(s.key) ? `${s.key}: ` : "", s.value,
    s.bytes ? [" … ", el("a", { href: download(s), download: true }, `download ${bytes(s.bytes)}`)] : ""];
  const columnsFor = (shown) => [
    { title: "step", class: "name", cell: (s) => nameOf(s, shown === rows) },
    { title: "state", cell: (s) => [el("span", { class: levelOf(s) }, s.state), ...detailsOf(s).map((text) => el("div", { class: "dim" }, text))] },
    timeColumn(shown, (s) => `${s.kind} ${levelOf(s) ?? ""} ${s.open ? "open" : ""}`),
    { title: "took", class: "number", cell: (s) => (s.took_s < 0 || isMoment(s) ? length(0) : span(s.took_s)) },
    { title: "began", cell: (s) => ago(s.began) },
    { title: "value or error", class: "text", cell: value },
    g.state === "dead" && shown === rows && { title: "", class: "actions", cell: (s) => retryFromButton(m, g, s) },
  ].filter(Boolean);
  const isMarked = (s) => s.step === failure?.step && s.failed;
  const tableOf = (shown, list, rest) => el("div", { class: "steps" },
    table(columnsFor(shown), { rows: shown, found: shown.length + list.found - list.rows.length }, "no step matches",
      { classOf: (s) => isMarked(s) && "failing", rest }));
  return [
    standing ? el("p", {}, standing) : "", findingList(failureOf(g), unreadOf(g)),
    el("h3", {}, "Steps"),
    tableOf(rows, steps, "Use the filter to find the earlier steps."),
    apart.length ? [el("h3", {}, "Children"), tableOf(apart, children)] : "",
  ];
}

const detailsOf = (s) => [s.tries, s.left_s && (s.kind === "run" ? `next in ${span(s.left_s)}` : `${span(s.left_s)} left`)].filter(Boolean);
const isMoment = (s) => ["signal", "send", "rewind"].includes(s.kind);
const levelOf = (s) => (s.unhandled ? "bad" : s.failed || s.unread ? "warn" : undefined);

function nameOf(s, nested) {
  const linked = (text) => (s.id ? el("a", { href: address("message", { id: s.id }), title: s.id }, text) : text);
  if (s.kind === "child") return nested ? el("span", { class: "nested" }, linked(s.key || "child")) : linked(s.key ? `${s.step}: ${s.key}` : s.step);
  const kind = s.call ? "call" : (s.key && { wait: `wait for ${s.key}`, signal: `signal, key ${s.key}` }[s.kind]) || s.kind;
  return [linked(s.step || el("i", {}, "unknown")), " ", el("small", { class: "dim" }, kind)];
}

// failureOf names the step that a dead job has failed in, and the remedy.
function failureOf({ steps }) {
  return steps.failure && finding("bad", "Failed step", el("span", {}, el("b", {}, steps.failure.step || "unknown"), `. ${remedyOf(steps)}`));
}

function remedyOf({ failure, signal, from_step: fromStep, child_first: childFirst }) {
  const rewind = 'Use "Retry from here" at the first step whose work the job has undone, or else at this one.';
  if (signal) return "The job could not read its signal. Send the right one, which replaces it, and then retry the job.";
  if (fromStep && failure.kind === "run" && failure.state === "failed") {
    return `A plain retry runs this step again and continues, although the steps after it may have undone earlier work. ${rewind}`;
  }
  if (fromStep) return `A plain retry does not repair this. ${rewind}`;
  if (childFirst) return 'Repair the dead child on its own page first, and then retry this job. "Retry from here" would repeat the whole child.';
  return failure.unhandled ? "Retry continues at this step, and keeps the saved ones." : "Retry keeps this outcome, and all other saved steps.";
}

function unreadOf({ ending, state, steps: { unread } }) {
  const finished = ending && state !== "dead";
  return unread > 0 && finding(finished ? "warn" : "dim", "Unread signals",
    finished ? `The job has finished without reading ${plural(unread, "signal")}.` : `The job has ${plural(unread, "signal")} that no wait has read yet.`);
}
