// The page of all tasks, and the page of one task.

import { ask } from "./ask.js";
import { attemptBars, attemptChart } from "./charts.js";
import { chooser, noGroup } from "./choice.js";
import { errorsOfTask } from "./failed.js";
import { finding, findingList, groupFindings } from "./findings.js";
import { leaseTable } from "./leases.js";
import { payloadColumn } from "./payload.js";
import { address, where } from "./place.js";
import { ago, clockTime, consumerName, count, el, figure, messageLink, note, number, plural, span, table, taskLink, taskName } from "./show.js";

// tasks lists the tasks of one group or of all. With query.task, it shows that task.
export async function tasks(query) {
  const answer = await ask("tasks", query);
  if (!answer.choices.found) return noGroup("Tasks");
  return (query.task ? oneTask : allTasks)(answer, query);
}

const filterOf = (x) => (x.tag ? where("task", x.tag) : "");
const timeOf = (seconds) => (seconds < 0 ? el("span", { class: "dim" }, "-") : seconds < 0.001 ? "< 1 ms" : span(seconds));

// pageOf is the page that lists a task's jobs in a state.
function pageOf(state, group, x) {
  const page = { ready: "ready", blocked: "blocked", leased: "leases", retrying: "retrying", suspended: "suspended", dead: "failed" }[state];
  return page && address(page, { group, each: state === "blocked" ? 1 : "", q: filterOf(x), by: "row" });
}

function allTasks({ group, choices, list, findings, uncounted, ...counting }, query) {
  const { rows } = list;
  const any = (field) => rows.some((x) => x[field] !== "0");
  const jobs = (state, kind) => ({
    title: state, field: state, class: "number",
    cell: (x) => [x.at_least[state] && x[state] !== "0" ? "≥\u00a0" : "", count(x[state], pageOf(state, x.group, x), kind)],
  });
  const attempts = (title, field, kind) => (
    { title, field, class: "number", cell: (x) => el("span", { class: x[field] === "0" ? "dim" : kind }, number(x[field])) });
  const time = (title, field) => ({ title, field, class: "number", cell: (x) => timeOf(x[`${field}_s`]) });
  const sourceOf = (x) => (group || x.group === x.topic ? x.topic : `${x.group}, topic ${x.topic}`);
  const several = rows.some((x) => sourceOf(x) !== sourceOf(rows[0]));
  const name = (x) => [x.tag ? taskLink(x.group, x.tag, several ? x.topic : "") : x.task, several ? el("div", { class: "dim" }, sourceOf(x)) : ""];
  const columns = [
    { title: "task", field: "task", class: "name", cell: name },
    jobs("ready"), any("blocked") && jobs("blocked"), jobs("leased"), jobs("retrying", "warn"),
    any("suspended") && jobs("suspended"), jobs("dead", "bad"),
    { ...attempts("done", "done"), class: "number apart" }, attempts("failed", "failures", "bad"),
    any("lost") && attempts("lost", "lost", "warn"), any("postponed") && attempts("postponed", "postponed", "warn"),
    { ...time("run p50", "typical"), class: "number apart" }, time("run p99", "slowest"), time("wait p50", "wait"),
    { title: "attempts", class: "trend", cell: (x) => attemptBars(x.done_by_minute, x.failed_by_minute, counting.counted_s) },
  ].filter(Boolean);
  const notesOf = (x) => x.notes.length > 0 && x.notes.map((n) => el("span", { class: n.level }, sentenceOf(n)));
  const empty = query.q ? "no task matches" : `${group ? `${group} has` : "There are"} no tasks. A task is the tag of a message.`;
  return {
    title: group ? `Tasks of the group ${group}` : "Tasks", top: findingList(groupFindings(findings, !group)),
    filter: list, choice: [chooser("group", { rows: [{ name: "" }, ...choices.rows], found: choices.found + 1 }, group), sinceOf(counting)],
    content: [
      uncounted ? el("p", { class: "warn" }, `There was no time to count the current jobs of ${plural(uncounted, "group")}. Choose a group to see them.`) : "",
      table(columns, list, empty, { classOf: (x) => x.notes[0]?.level === "bad" && "failing", notesOf }),
      rows.length ? note("The columns from ready to dead count current jobs. The next ones count attempts, and an attempt is lost if its worker dies. ",
        "Run times cover all attempts, also failed ones, and can include 80 ms of prefetching. Times cover the last 30 to 60 minutes.",
        rows.some((x) => Object.values(x.at_least).includes(true)) ? " The broker stops counting jobs at 100\u202f000, so numbers with ≥ may be higher." : "") : "",
    ],
  };
}

// sinceOf says which period the counts of attempts cover.
function sinceOf({ began, counted_s: counted }) {
  return el("span", { class: "dim" }, counted >= 3600 ? "Attempts of the last hour"
    : ["Attempts since ", clockTime(began), ", when this broker started or became the leader"]);
}

const sentenceOf = ({ label, at, text }) => [label, at ? [" ", clockTime(at)] : "", text ? `: ${text}` : "."];

async function oneTask({ group, list, findings, done, workers, at_least: atLeast, ...counting }, query) {
  const x = list.rows[0] ?? { tag: query.task };
  const q = [filterOf(x), query.topic && where("topic", query.topic)].filter(Boolean).join(" ");
  const [retrying, dead, leased] = await Promise.all(["retrying", "failed", "leases"].map((path) => ask(path, { group, q, by: "row" })));
  const back = el("p", {}, el("a", { href: address("tasks") }, "← all tasks"), el("span", { class: "dim" }, ` · This task runs in the group ${group}.`));
  const jobs = (state, kind) => figure(state, `${atLeast[state] ? "≥ " : ""}${number(x[state])}`, pageOf(state, group, x), x[state] !== "0" && kind);
  const labels = { failing: "Errors", unknown: "Unknown task", postponed: "Not started" };
  const section = (title, content) => (content ? [el("h2", {}, title), content] : "");
  const top = !list.rows.length ? note("The broker has counted no job of this task in the last hour.") : [
    findingList(x.notes.map((n) => finding(n.level, labels[n.kind] ?? "Schedule", el("span", {}, sentenceOf(n)))), groupFindings(findings, false)),
    el("div", { class: "figures" },
      jobs("ready"), x.blocked !== "0" ? jobs("blocked") : "", jobs("leased"), jobs("retrying", "warn"),
      x.suspended !== "0" ? jobs("suspended") : "", jobs("dead", "bad"),
      figure("run p50", timeOf(x.typical_s)), figure("run p99", timeOf(x.slowest_s)),
      figure("wait p50", timeOf(x.wait_s)), figure("wait p99", timeOf(x.slow_wait_s))),
    attemptChart(x.done_by_minute, x.failed_by_minute, counting.counted_s),
    el("p", {}, sinceOf(counting), `: ${number(x.done)} done, ${number(x.failures)} failed, ${number(x.lost)} lost, ${number(x.postponed)} postponed`),
  ];
  return {
    title: ["Task ", ...taskName(query.task)], top: [back, top],
    actions: el("a", { href: address("search", { text: filterOf(x) }) }, "Find its jobs"),
    content: [
      section("Retrying jobs", errorsOfTask("retrying", retrying, q)), section("Dead letters", errorsOfTask("failed", dead, q)),
      section("Leased jobs", leased.list.rows.length && leaseTable(group, { ...leased.list, rows: leased.list.rows.slice(0, 20) }, "",
        el("a", { href: pageOf("leased", group, x) }, "All leases"))),
      section("Newest done jobs", done.length && table([
        { title: "message", cell: (job) => messageLink(job.id) }, payloadColumn,
        { title: "done", cell: (job) => ago(job.done) }, { title: "ran", class: "number", cell: (job) => timeOf(job.ran_s) },
      ], done)),
      section("Workers", table([{ title: "consumer", cell: (id) => consumerName(id) }], workers, "No running worker has declared this task.", { rest: "" })),
    ],
  };
}
