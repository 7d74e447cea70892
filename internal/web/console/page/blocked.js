import { ask } from "./ask.js";
import { chooser, noGroup } from "./choice.js";
import { address, where } from "./place.js";
import { count, due, el, messageLink, note, number, plural, table, taskLink } from "./show.js";
import { hiddenFrom, leftOut, storedMessages } from "./topics.js";

// causes explains the states of a key that no job blocks. The other states are those of the blocking job.
const causes = {
  paused: "The key is paused.",
  rate: "The key has reached its rate limit.",
  budget: "The rest of the key's budget does not cover another job.",
  revoked: "A lease of the key was revoked, and its handler may still be running.",
};

// stateOf describes the job that blocks a key.
function stateOf(k) {
  const details = {
    retrying: k.next && [plural(k.attempts, "attempt"), ", the next ", due(k.next)],
    dead: "retry or drop it", ready: "waits for a consumer",
  }[k.state];
  return [el("span", { class: { retrying: "warn", dead: "bad" }[k.state] }, k.state), details ? el("div", { class: "dim" }, details) : ""];
}

function jobOf(group, k) {
  return causes[k.state] ?? [k.id ? messageLink(k.id) : "a job that cannot be read", el("div", {}, taskLink(group, k.tag))];
}

// The broker sends the same text for all keys that the user may not see, so their blocking jobs tell those rows apart.
const isHidden = (k) => k.key === "(hidden)";
const keyOf = (k) => (isHidden(k) ? k.id : k.key);

// blocked lists the order keys for which jobs of a group wait, and the job that blocks each. If the address
// asks for each or for one key, it lists the jobs that wait.
export async function blocked(query) {
  if (query.each || query.key) return blockedJobs(query);
  const { group, choices, list } = await ask("blocked", query);
  if (!group) return noGroup("Blocked");
  const columns = [
    { title: "order key", field: "key", class: "text", cell: (k) => k.key },
    { title: "blocked", field: "blocked", class: "number",
      cell: (k) => (isHidden(k) ? number(k.blocked) : count(k.blocked, address("blocked", { group, key: k.key }))) },
    { title: "leased", field: "leased", class: "number", cell: (k) => count(k.leased, address("leases", { group })) },
    { title: "blocked by", cell: (k) => jobOf(group, k) },
    { title: "state", field: "state", cell: stateOf },
    { title: "last error", field: "error", class: "text", cell: (k) => k.error },
  ];
  return {
    title: `Blocked jobs of ${group}`, filter: list, choice: chooser("group", choices, group), chosen: { group },
    top: note("Jobs that wait for an earlier job of their order key, or for the key's limit. ",
      el("a", { href: address("blocked", { group, each: 1 }) }, "Show them one by one")),
    content: table(columns, list, query.q ? "no key matches" : "no job is blocked", { keyOf }),
  };
}

async function blockedJobs(query) {
  const { group, list, hidden, unreadable, leader_is_old: leaderIsOld } = await ask("blocked-jobs", query);
  if (!group) return noGroup("Blocked");
  const empty = leaderIsOld ? "Blocked jobs can be listed once the cluster's leader is upgraded."
    : query.q ? "no job matches" : hidden?.length ? "no job can be listed" : "no job is blocked";
  return {
    title: `Blocked jobs of ${group}${query.key ? ` with the order key ${query.key}` : ""}`, filter: list, chosen: { group },
    top: el("p", {}, el("a", { href: address("blocked", { group }) }, `← all blocked keys of ${group}`),
      hiddenFrom(hidden), leftOut(unreadable)),
    content: storedMessages(list, empty),
  };
}

// blockedBy says on the page of a job what blocks its order key. k is a row of the list above.
export function blockedBy(group, k) {
  if (!k) return "";
  const job = k.id ? ["the job ", messageLink(k.id), k.tag ? [" of the task ", taskLink(group, k.tag)] : ""] : "a job that cannot be read";
  const next = k.next ? [" Its next attempt is due ", due(k.next), "."] : "";
  return el("p", {}, "The order key ", el("a", { href: address("blocked", { group, q: where("key", k.key) }) }, k.key),
    causes[k.state] ? [" is blocked. ", causes[k.state]] : [" is blocked by ", job, `, which is ${k.state}.`, next],
    k.error ? [" Its last error: ", el("span", { class: "bad" }, k.error)] : "");
}

// largestBacklogs lists the order keys of a fair group that have the most jobs to start. keys is null for other groups.
export function largestBacklogs(group, keys) {
  if (!keys) return "";
  const columns = [
    { title: "order key", class: "text", cell: (k) => k.key || el("i", {}, "no key") },
    { title: "backlog", class: "number", cell: (k) => number(k.backlog) },
    { title: "leased", class: "number", cell: (k) => count(k.leased, address("leases", { group })) },
  ];
  return el("div", {}, el("h2", {}, "Keys with the largest backlogs"), table(columns, keys, "no key has a backlog"),
    note("The table has at most 10 keys. The key with the fewest leased jobs is next. A job counts here once a consumer has asked for work after it was sent."));
}
