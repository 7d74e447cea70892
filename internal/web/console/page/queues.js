import { address } from "./place.js";
import { consumerName, count, el, note, number, span, table } from "./show.js";

// queues shows who has which queue of an assigned group, and how far it is with each.
export function queues(group, q) {
  if (!q) return [];
  const columns = [
    { title: "topic", cell: (x) => x.topic },
    { title: "queue", class: "number", cell: (x) => number(x.queue) },
    { title: "owner", class: "client", cell: (x) => [x.session === "0" ? el("span", { class: "warn" }, "none") :
      consumerName(x.consumer || `session ${x.session}`),
      x.move_s ? el("div", { class: "warn" }, `moves to another consumer within ${span(x.move_s)}`) : ""] },
    { title: "committed", class: "number", cell: (x) => number(x.committed) },
    { title: "end", class: "number", cell: (x) => number(x.end) },
    { title: "lag", class: "number", cell: (x) => count(x.lag, address("ready", { group, topic: x.topic })) },
  ];
  const idle = [
    { title: "consumer", class: "client", cell: (x) => consumerName(x.consumer, x.client) },
    { title: "topic", cell: (x) => x.topic },
  ];
  return [
    el("h2", {}, "Queues"), note("Each queue belongs to one consumer, which commits its offset."),
    table(columns, q, "The group has not read any topic yet.", { keyOf: (x) => `${x.topic} ${x.queue}`, rest: "These are furthest behind." }),
    q.waits ? [el("h2", {}, "Consumers that wait for a queue"), table(idle, { rows: q.idle, found: q.waits }, "", { rest: "" })] : "",
  ];
}
