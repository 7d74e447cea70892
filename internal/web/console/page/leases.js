import { act, ask, confirmed, run } from "./ask.js";
import { chooser, noGroup } from "./choice.js";
import { messageColumn } from "./payload.js";
import { may } from "./rights.js";
import { button, consumerName, el, jobName, messages, number, span, table, taskColumn } from "./show.js";
import { noteEnded } from "./steady.js";

// leases is who holds which message of a group.
export async function leases(query) {
  const { group, choices, total, list } = await ask("leases", query);
  if (!group) return noGroup("Leases");
  return {
    title: `Leases: ${group} holds ${messages(total)}`, filter: list, choice: chooser("group", choices, group), chosen: { group },
    content: leaseTable(group, list, query.q ? "no lease matches" : "no message is leased"),
  };
}

// leaseTable shows leases. A table that is only a part of its page has no task column, and cannot be sorted. Its link rest
// leads to the whole list.
export function leaseTable(group, list, empty, rest) {
  const { rows } = list, isWholePage = !rest;
  const columns = [
    messageColumn,
    isWholePage && taskColumn(rows, group),
    { title: "key", field: "key", cell: (x) => x.key },
    { title: "consumer", field: "consumer", class: "client", cell: (x) => consumerName(x.consumer, x.client) },
    { title: "leased for", field: "held", class: "number", cell: (x) => span(x.held_s) },
    { title: "ends in", field: "left", class: "number", cell: (x) => span(x.left_s) },
    { title: "attempt", field: "attempt", class: "number", cell: (x) => number(x.attempt) },
    { title: "progress", field: "progress", class: "text", cell: (x) => (x.progress ? [x.progress, el("div", { class: "dim" }, `${span(x.noted_s)} ago`)] : "") },
    { title: "last error", field: "error", class: "text", cell: (x) => x.error },
    may("manage group", group) && { title: "", class: "actions", cell: (x) => [button("+ 10 min", () => extend(group, x)), " ", button("Release", () => release(group, x))] },
  ].filter(Boolean);
  return table(withoutEmpty(columns, rows).map((c) => (isWholePage ? c : { ...c, field: undefined })), list, empty, { rest });
}

// withoutEmpty leaves out the text columns that no row has a value for, which makes room for the payload.
function withoutEmpty(columns, rows) {
  return columns.filter((c) => !["key", "progress", "error"].includes(c.field) || rows.some((row) => row[c.field]));
}

function extend(group, x) {
  run(async () => {
    const r = await act("extend", { group, id: x.id, token: x.token, seconds: 600 });
    return `${r.consumer} has ${span(r.left_s)} left for message ${jobName(x)}`;
  }, `Extension of ${jobName(x)}`);
}

async function release(group, x) {
  const question = `Release the lease of ${x.consumer} on message ${jobName(x)}? The message is ready at once, and a late ack is refused. ` +
    "The same consumer may get it again, so fence that consumer if it is stuck.";
  if (!await confirmed(question, "Release", true)) return;
  run(async () => {
    await act("release", { group, id: x.id, token: x.token });
    noteEnded(x.id);
    return `${x.consumer} has lost the lease, and message ${jobName(x)} is ready again`;
  }, `Release of ${jobName(x)}`);
}
