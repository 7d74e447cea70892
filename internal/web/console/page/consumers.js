import { act, ask, confirmed, run } from "./ask.js";
import { chooser, noGroup } from "./choice.js";
import { address, where } from "./place.js";
import { may } from "./rights.js";
import { button, consumerName, count, el, messages, number, span, table } from "./show.js";

// consumers are those of a group that are connected.
export async function consumers(query) {
  const { group, choices, list } = await ask("sessions", query);
  if (!group) return noGroup("Consumers");
  return {
    title: `Consumers of ${group}`, filter: list, choice: chooser("group", choices, group), chosen: { group },
    content: members(group, list, query.q ? "no consumer matches" : "no consumer is connected"),
  };
}

function handOver(x) {
  if (!x.after_freeze_s) return "-";
  return [x.after_crash_s ? `${span(x.after_crash_s)} after a crash` : "at once after a crash",
    el("div", { class: "dim" }, `${span(x.after_freeze_s)} after a freeze`)];
}

// members is a table of consumers. One that is only a part of its page cannot be sorted, and has the link rest to all.
export function members(group, list, empty, rest) {
  const columns = [
    { title: "consumer", field: "consumer", class: "client", cell: (x) => [consumerName(x.consumer, x.client),
      x.stalled_s ? el("div", { class: "warn" }, `stalled for ${span(x.stalled_s)}`) : ""] },
    { title: "connected for", field: "age", class: "number", cell: (x) => (x.age_s ? span(x.age_s) : "-") },
    { title: "last heartbeat", field: "silent", class: "number", cell: (x) => `${span(x.silent_s)} ago` },
    { title: "leases", field: "holds", class: "number", cell: (x) => count(x.holds, address("leases", { group, q: where("consumer", x.consumer) })) },
    { title: "oldest lease", field: "oldest", class: "number", cell: (x) => (x.oldest_s ? span(x.oldest_s) : "-") },
    { title: "done", field: "done", class: "number", cell: (x) => number(x.done) },
    { title: "jobs move", cell: handOver },
    may("manage group", group) && { title: "", class: "actions", cell: (x) => button("Fence", () => fence(group, x), "danger") },
  ].filter(Boolean);
  return table(rest ? columns.map((c) => ({ ...c, field: undefined })) : columns, list, empty, { rest });
}

async function fence(group, x) {
  const question = `End the session of ${x.consumer}? It loses all its leases in ${group}, now ${number(x.holds)}, and those jobs are ready at once. ` +
    "The consumer stops for good: leasemq work exits, and a client library does not connect again until its process is restarted.";
  if (!await confirmed(question, "Fence", true)) return;
  run(async () => {
    const r = await act("fence", { group, session: x.session });
    return `${r.consumer} was fenced, and other consumers get its ${messages(r.leases)}`;
  }, `Fence of ${x.consumer}`);
}
