import { el, note, number, span, table } from "./show.js";

// queues shows who has which queue of an assigned group, and how far it is with each.
export function queues(q) {
  if (!q) return [];
  const columns = [
    { title: "topic", cell: (x) => x.topic },
    { title: "queue", class: "number", cell: (x) => number(x.queue) },
    { title: "owner", class: "client", cell: (x) => [x.session === "0" ? el("span", { class: "warn" }, "nobody") : x.consumer || `session ${x.session}`,
      x.move_s ? el("div", { class: "warn" }, `goes to another consumer within ${span(x.move_s)}`) : ""] },
    { title: "committed", class: "number", cell: (x) => number(x.committed) },
    { title: "end", class: "number", cell: (x) => number(x.end) },
    { title: "lag", class: "number", cell: (x) => number(x.lag) },
  ];
  const idle = [
    { title: "consumer", class: "client", cell: (x) => [x.consumer, el("div", { class: "dim" }, x.client)] },
    { title: "topic", cell: (x) => x.topic },
  ];
  return [
    el("h2", {}, "Queues"), note("Each belongs to one consumer, which commits how far it is."), table(columns, q.rows, "It has read no topic yet."),
    q.found > q.rows.length ? note(`These are the ${number(q.rows.length)} of ${number(q.found)} that are furthest behind.`) : "",
    q.waits ? [el("h2", {}, "Consumers that wait for a queue"), table(idle, q.idle)] : "",
    q.waits > q.idle.length ? note(`${number(q.waits - q.idle.length)} more`) : "",
  ];
}
