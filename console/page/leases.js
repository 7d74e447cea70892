import { act, ask, confirmed, run } from "./ask.js";
import { chooser, noGroup } from "./choice.js";
import { button, el, messageLink, messages, note, number, span, table } from "./show.js";

// leases is who holds which message of a group.
export async function leases(query) {
  const { group, choices, total, whole, list } = await ask("leases", query);
  if (!group) return noGroup("Leases");
  const columns = [
    { title: "message", cell: (x) => messageLink(x.id) },
    { title: "key", field: "key", cell: (x) => x.key },
    { title: "consumer", field: "consumer", class: "client", cell: (x) => [x.consumer, el("div", { class: "dim" }, x.client)] },
    { title: "held for", field: "held", class: "number", cell: (x) => span(x.held_s) },
    { title: "ends in", field: "left", class: "number", cell: (x) => span(x.left_s) },
    { title: "attempt", field: "attempt", class: "number", cell: (x) => number(x.attempt) },
    { title: "progress", field: "progress", class: "text", cell: (x) => (x.progress ? [x.progress, el("div", { class: "dim" }, `${span(x.noted_s)} ago`)] : "") },
    { title: "last error", field: "error", class: "text", cell: (x) => x.error },
    { title: "", class: "actions", cell: (x) => [button("+ 10 min", () => run(() => extend(group, x))), " ", button("Release", () => release(group, x))] },
  ];
  return {
    title: `Leases: ${group} holds ${messages(total)}`, filter: list, choice: chooser("group", choices, group),
    content: [
      table(columns, list.rows, query.q ? "no lease fits" : "nobody holds a message"),
      list.found > list.rows.length ? note(`These are the ${number(list.rows.length)} of ${number(list.found)} that are held for longest.`) : "",
      whole ? "" : note("There are so many leases that not all were looked at."),
    ],
  };
}

async function extend(group, x) {
  const r = await act("extend", { group, id: x.id, token: x.token, seconds: 600 });
  return `${r.consumer} has ${span(r.left_s)} left`;
}

async function release(group, x) {
  const question = `Take the message from ${x.consumer}? Others get it at once, and what ${x.consumer} does with it does not count any more.`;
  if (!await confirmed(question, "Release", true)) return;
  run(async () => {
    await act("release", { group, id: x.id, token: x.token });
    return `${x.consumer} has lost the message, and others get it`;
  });
}
