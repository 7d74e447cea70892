import { ask } from "./ask.js";
import { chooser, noGroup } from "./choice.js";
import { address } from "./place.js";
import { count, el, more, note, number, table } from "./show.js";

// blocked lists the order keys for which jobs of a group wait.
export async function blocked(query) {
  const { group, choices, list } = await ask("blocked", query);
  if (!group) return noGroup("Blocked");
  const columns = [
    { title: "order key", field: "key", class: "text", cell: (k) => k.key },
    { title: "backlog", field: "blocked", class: "number", cell: (k) => number(k.blocked) },
    { title: "leased", field: "leased", class: "number", cell: (k) => count(k.leased, address("leases", { group })) },
  ];
  return {
    title: `Blocked jobs of ${group}`, filter: list, choice: chooser("group", choices, group), chosen: { group },
    top: note("These are the keys with the most jobs that wait for an earlier job, or for the key's limit. A backlog includes the key's next jobs, which are ready if the key has room."),
    content: [table(columns, list.rows, query.q ? "no key matches" : "no job is blocked"), more(list)],
  };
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
    note("The key with the fewest leased jobs is next. A job counts here once a consumer has asked for work after it was sent."));
}
