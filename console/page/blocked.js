import { ask } from "./ask.js";
import { chooser, noGroup } from "./choice.js";
import { address } from "./place.js";
import { count, more, note, number, table } from "./show.js";

// blocked lists the order keys for which jobs of a group wait.
export async function blocked(query) {
  const { group, choices, list } = await ask("blocked", query);
  if (!group) return noGroup("Blocked");
  const columns = [
    { title: "order key", field: "key", class: "text", cell: (k) => k.key },
    { title: "blocked", field: "blocked", class: "number", cell: (k) => number(k.blocked) },
    { title: "leased", field: "leased", class: "number", cell: (k) => count(k.leased, address("leases", { group })) },
  ];
  return {
    title: `Blocked jobs of ${group}`, filter: list, choice: chooser("group", choices, group),
    top: note("These are the keys with the most jobs that wait for an earlier job, or for the key's limit."),
    content: [table(columns, list.rows, query.q ? "no key matches" : "no job is blocked"), more(list)],
  };
}
