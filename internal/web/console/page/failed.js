// The pages of dead letters and of retrying jobs, and the actions on many jobs at once.

import { act, ask, asked, confirmed, prepared, run } from "./ask.js";
import { applyFilter } from "./filter.js";
import { explainLogin } from "./login.js";
import { say } from "./notice.js";
import { chooser, noGroup } from "./choice.js";
import { messageColumn } from "./payload.js";
import { address, change, place } from "./place.js";
import { may } from "./rights.js";
import { ago, button, consumerName, count, due, el, jobName, messageLink, messages, note, number, table, taskColumn } from "./show.js";
import { noteEnded } from "./steady.js";

// An action has a button, a path, a word for the result, and a sentence that explains it before it is confirmed.
const deadLetters = {
  page: "failed", each: "letters", matching: "matching", title: "Dead letters", noun: "dead letters", ended: "died",
  about: "Messages that were rejected or have used up their attempts.",
  actions: [
    { verb: "Retry", path: "retry", done: "retried", effect: (group) => `${group} gets them again, and no other group does.` },
    { verb: "Drop", path: "drop", done: "dropped", danger: true, effect: (group, them) => `${group} will never get ${them}.` },
  ],
};

const retryingJobs = {
  page: "retrying", each: "retrying-jobs", matching: "retrying-matching", title: "Retrying jobs", noun: "retrying jobs",
  ended: "failed", waits: true, about: "Jobs that wait for their next attempt.",
  actions: [
    { verb: "Retry", when: " now", path: "retry-now", done: "retried",
      effect: () => "They become ready at once and keep their attempt counts." },
    { verb: "Cancel", path: "retry-cancel", done: "cancelled", danger: true,
      effect: (group, them) => `${group} will not run ${them} again.` },
  ],
};

const cancelOpen = {
  verb: "Cancel", path: "cancel-open", done: "cancelled", danger: true,
  effect: () => "Running handlers are stopped. Dead letters and delayed messages are not cancelled. " +
    "To recall the delayed ones for all groups, run leasemq delay recall with --tag or --order-key.",
};

// These pages list the jobs of a group by error or, if the address asks for each or for one error, one by one.
export const failed = (query) => (query.kind || query.each ? each : kinds)(deadLetters, query);
export const retrying = (query) => (query.kind || query.each ? each : kinds)(retryingJobs, query);

// errorsOfTask is the table of errors for the page of a task, or "" if there are none. answer is that for the page.
export function errorsOfTask(page, { group, list }, q) {
  const columns = kindColumns(page === "failed" ? deadLetters : retryingJobs, group, [], filterOf(list, q));
  const rest = el("a", { href: address(page, { group, q }) }, "Filter them");
  return list.rows.length ? table(columns.map((c) => ({ ...c, field: undefined })), list, "", { rest }) : "";
}

// filterOf fixes how the filter q is read, so that an action selects jobs as the list has done.
const filterOf = (list, q) => (q ? { q, by: list.by ?? "row" } : {});

function kindColumns(of, group, rows, filter) {
  const selection = (k) => ({ kind: k.kind, tag: k.tag, untagged: k.tag || k.any_tag ? "" : "1", ...filter });
  const jobsOf = (k) => address(of.page, { group, ...selection(k) });
  return [
    { title: "messages", field: "count", class: "number", cell: (k) => count(k.count, jobsOf(k)) },
    taskColumn(rows, group),
    { title: "error", field: "error", class: "text", cell: (k) => el("a", { href: jobsOf(k) }, k.error) },
    { title: "oldest", field: "oldest", cell: (k) => ago(k.oldest) },
    { title: "newest", field: "newest", cell: (k) => ago(k.newest) },
    of.waits && { title: "next attempt", field: "next", cell: (k) => between(due(k.next), due(k.last)) },
    { title: "", class: "actions", cell: (k) => buttons(of, group, selection(k), k) },
  ].filter(Boolean);
}

async function kinds(of, query) {
  const { group, choices, total, paused, list } = await ask(of.page, query);
  if (!group) return noGroup(of.title);
  const columns = kindColumns(of, group, list.rows, filterOf(list, query.q));
  return {
    title: `${of.title}: ${messages(total)} of ${group}`,
    top: [
      note(`${of.about} Errors that differ only in numbers, IDs and quoted text share a row, unless they come from different tasks or lines.`,
        " ", el("a", { href: address(of.page, { group, each: 1, q: query.q, by: query.by }) }, "Show them one by one")),
      paused ? el("p", { class: "warn" }, `${group} is paused. Retried jobs start when it is resumed.`) : "",
    ],
    filter: list, choice: chooser("group", choices, group), chosen: { group },
    buttons: query.q && list.rows.length ? buttons(of, group, filterOf(list, query.q), {}, " all") : [],
    content: [table(columns, list, query.q ? "no message matches" : `there are no ${of.noun}`), searchLink(of, list, query)],
  };
}

function searchLink(of, list, query) {
  const offered = query.q && !list.by && query.by !== "search";
  return offered ? note(el("a", { href: address(of.page, { ...query, by: "search" }) }, "Search the payloads too")) : "";
}

// between shows two moments as a range, or as one if they read the same.
function between(first, last) {
  return first.textContent === last.textContent ? first : [first, " to ", last.textContent.replace("in ", "")];
}

async function each(of, query) {
  const { group, list } = await ask(of.each, query);
  if (!group) return noGroup(of.title);
  const columns = [
    messageColumn,
    list.rows.some((x) => x.topic !== list.rows[0].topic) && { title: "topic", field: "topic", cell: (x) => x.topic },
    taskColumn(list.rows, group),
    list.rows.some((x) => x.key) && { title: "key", field: "key", cell: (x) => x.key },
    { title: "error", field: "error", class: "text",
      cell: (x) => [x.error || x.end, el("div", { class: "dim" }, consumerName(x.consumer))] },
    of.waits && { title: "attempts", field: "attempts", class: "number", cell: (x) => number(x.attempts) },
    { title: of.ended, field: "died", cell: (x) => ago(x.died) },
    of.waits && { title: "next attempt", field: "next", cell: (x) => due(x.next) },
    { title: "", class: "actions", cell: (x) => buttons(of, group, { id: x.id, by: filterOf(list, query.q).by }, x) },
  ].filter(Boolean);
  const [first] = list.rows;
  const all = of.actions.map((action) => label(action, " all")).join(" and ");
  const rest = `Use the filter to find the others. ${all} include them.`;
  return {
    title: query.each ? `${of.title} of ${group}` : first ? first.error || first.end : `No ${of.noun} with this error are left`,
    top: el("p", {}, el("a", { href: address(of.page, { group, q: query.q, by: query.by }) }, `← all errors of ${group}`)),
    filter: list, chosen: { group },
    buttons: first ? buttons(of, group, { kind: query.kind, tag: query.tag, untagged: query.untagged, ...filterOf(list, query.q), all: 1 }, query.kind ? first : {}, " all") : [],
    content: [table(columns, list, "nothing", { keyOf: (x) => x.id, rest }), searchLink(of, list, query)],
  };
}

const label = (action, all = "") => action.verb + all + (action.when ?? "");

// buttons act on all jobs that match, however many there are. The question and the notice name row.
function buttons(of, group, which, row = {}, all = "") {
  if (!may("manage group", group)) return [];
  const given = Object.fromEntries(Object.entries({ group, ...which }).filter(([, value]) => value));
  return of.actions.flatMap((action) => [
    button(label(action, all), () => confirm(action, of, given, row), action.danger && "danger"), " ",
  ]);
}

// deadButtons retry or drop one dead letter.
export const deadButtons = (group, job) => buttons(deadLetters, group, { id: job.id }, job);

// retryNowButton ends the wait of one retrying job.
export const retryNowButton = (group, job) => buttons(retryingJobs, group, { id: job.id }, job)[0];

// cancelManyButton asks for a tag or an order key, and cancels the open jobs of a group that have it.
export function cancelManyButton(group) {
  const by = (field, name) => button(`Cancel by ${field}`, async () => {
    const value = await asked(`Cancel all open jobs of ${group} that have this ${field}.`, "Count them", { field });
    if (value) confirm(cancelOpen, { matching: "open-matching" }, { group, [name]: value });
  }, "danger");
  return el("span", {}, by("tag", "tag"), " ", by("order key", "order_key"));
}

// countMatches counts the jobs that a button of a page stands for, and returns the query that selects them too. The page
// may be older than the text in its filter's field, which then takes the place of the page's filter.
async function countMatches({ page, matching }, shown, signal) {
  const q = page && applyFilter();
  let given = shown;
  if (q !== undefined && q !== (shown.q ?? "")) {
    const { list } = await ask(page, { group: shown.group, q }, signal);
    given = { ...shown, all: 1, q: "", by: "", ...filterOf(list, q) };
  }
  return { given, ...await ask(matching, given, signal) };
}

// confirm counts the jobs, asks, and applies an action. A harmless action on one job needs no question.
async function confirm(action, of, shown, row = {}) {
  const error = row.error || row.end, job = shown.id && jobName(row);
  try {
    const counted = shown.id ? { given: shown, matched: "1" }
      : await prepared("Counting the jobs ...", (signal) => countMatches(of, shown, signal));
    if (!counted) return;
    const { given, matched, more: others, ticket } = counted;
    let query = given;
    if (!given.id || action.danger) {
      if (matched === "0") return say(others ? "No match was found in time: narrow the filter." : `no message of ${given.group} matches`);
      if (ticket) query = { ...given, ticket }; // limits the action to the jobs that were counted
      const many = given.id ? "this message" : messages(matched), them = matched === "1" ? "it" : "them";
      const question = [`${action.verb} ${many}${action.when ?? ""}? ${action.effect(given.group, them)}`,
        others ? " There was no time to count all matches, so repeat this for the rest." : "", selectionOf({ ...given, id: job }, error)];
      const answer = label(action, action.verb === "Cancel" ? ` ${them}` : ""); // a bare Cancel would read as Back
      if (!(await confirmed(question, answer, action.danger))) return;
    }
    if (place()[1].q && given.by) change({ by: given.by }); // the emptied list must not fill with other jobs
    const which = job || selectionOf({ ...given, group: "" }, error).map((line) => line.textContent).join(", ");
    run(() => apply(action, query, which), [label(action), which].filter(Boolean).join(" of "));
  } catch (failure) {
    say(failure.message, true);
  }
}

// selectionOf names the jobs of a question.
function selectionOf({ group, id, tag, order_key: orderKey, q }, error) {
  return Object.entries({ group, message: id, "task or tag": tag, "order key": orderKey, error, filter: q })
    .filter(([, value]) => value).map(([name, value]) => el("span", { class: "line" }, `${name}: `, el("b", {}, value)));
}

// apply repeats the request of an action until all jobs are done, because the broker works for some seconds at a time.
// which names the jobs.
async function apply({ path, done, danger }, given, which) {
  const parents = new Map(); // the groups of dead parents, by their ids
  for (let sum = 0n, query = given; ;) {
    const result = await act(path, query, sum ? `${done} ${number(sum)} so far ...` : undefined).catch((error) => {
      if (!sum) throw error;
      if (error.status === 401) explainLogin("Your login ended during the action, so only a part of it was carried out.");
      throw new Error(`${done} ${messages(sum)}. For the rest: ${error.message}`);
    });
    sum += BigInt(result.done);
    for (const { id, group } of result.dead_parents ?? []) parents.set(id, group);
    if (result.done === "0" || BigInt(result.done) + BigInt(result.gone) >= BigInt(result.matched)) {
      if (given.id) noteEnded(given.id);
      return [el("span", {}, `${done} ${messages(sum)} of ${given.group}`, which && `: ${which}`), ...pointTo(parents)];
    }
    if (!danger) query = { began: result.began, ...query }; // a job that fails again has had its retry
  }
}

// pointTo names the dead parents of retried jobs.
function pointTo(parents) {
  if (!parents.size) return [];
  const named = [...parents.keys()].slice(0, 3);
  const lists = [...new Set(parents.values())].map((group) => [" ", el("a", { href: address("failed", { group }) }, group)]);
  return [". ", el("span", { class: "warn" }, parents.size > 1 ? "Their parents are still dead, so retry them too:" : "The parent is still dead, so retry it too:",
    named.map((id) => [" ", messageLink(id)]), parents.size > named.length ? [" and more among the dead letters of", lists] : "")];
}
