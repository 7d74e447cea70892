import { ask } from "./ask.js";
import { address } from "./place.js";
import { ago, el, messageLink, more, note, number, table } from "./show.js";

export async function topics(query) {
  if (query.topic) return stored(query);
  const { list } = await ask("topics", query);
  const columns = [
    { title: "topic", field: "topic", cell: (t) => el("a", { href: address("topics", { topic: t.topic }) }, t.topic) },
    { title: "queues", field: "queues", class: "number", cell: (t) => number(t.queues) },
    { title: "stored", field: "stored", class: "number", cell: (t) => number(t.stored) },
    { title: "ever sent", field: "sent", class: "number", cell: (t) => number(t.sent) },
  ];
  if (list.rows.some((t) => t.limits || t.dropped !== "0")) {
    columns.push({ title: "limits", field: "limits", cell: (t) => t.limits || "-" });
    columns.push({ title: "dropped by them", field: "dropped", class: "number", cell: (t) => number(t.dropped) });
  }
  return { title: "Topics", filter: list, content: [table(columns, list.rows, query.q ? "no topic fits" : "There is no topic yet."), more(list)] };
}

async function stored(query) {
  const { list, queues, looked } = await ask("stored", query);
  return {
    title: `Newest messages of ${query.topic}`,
    top: [el("p", {}, el("a", { href: address("topics") }, "← all topics")),
      note(`Up to 10 of each ${looked < queues ? `of the first ${looked} queues` : "queue"}, also those that are done. Looking takes none.`)],
    filter: list, content: [storedMessages(list.rows, query.q ? "no message fits" : "it has no messages"), more(list)],
  };
}

// storedMessages is a table of messages as they stand in their queues.
export function storedMessages(rows, empty) {
  return table([
    { title: "message", cell: (x) => messageLink(x.id) },
    { title: "sent", field: "sent", cell: (x) => ago(x.sent) },
    { title: "key", field: "key", cell: (x) => x.key }, { title: "tag", field: "tag", cell: (x) => x.tag },
    { title: "queue", field: "queue", class: "number", cell: (x) => number(x.queue) },
    { title: "offset", field: "offset", class: "number", cell: (x) => number(x.offset) },
  ], rows, empty);
}
