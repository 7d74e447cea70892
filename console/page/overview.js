import { ask } from "./ask.js";
import { address } from "./place.js";
import { rates } from "./rates.js";
import { bytes, count, el, figure, more, number, span, table } from "./show.js";

// overview is what the broker and each group have to do.
export async function overview(query) {
  const { list, figures: f, oldest } = await ask("groups", query);
  const rate = rates("overview", {
    sent: f.messages_sent, done: f.messages_acked, ...Object.fromEntries(list.rows.map((g) => [`of ${g.group}`, g.done])),
  });
  const full = f.disk_reserve_short === "1";
  const figures = el("div", { class: "figures" },
    figure("ready", number(f.ready ?? 0), address("ready")),
    figure("held", number(f.leases), address("leases")),
    figure("failed", number(f.dead_letters), address("failed"), f.dead_letters === "0" ? undefined : "bad"),
    figure("delayed", number(f.delay_pending), address("delayed")),
    figure("oldest ready", oldest.group ? span(oldest.age_s) : "-", oldest.group && address("ready", { group: oldest.group, topic: oldest.topic })),
    figure("sent a second", rate("sent")), figure("done a second", rate("done")),
    full ? figure("disk left", "full", undefined, "bad") : figure("disk left", bytes(f.disk_left)));
  const columns = [
    { title: "group", field: "group", cell: (g) => [el("a", { href: address("group", { group: g.group }) }, g.group), g.paused ? el("span", { class: "warn" }, " paused") : "",
      g.assigned ? el("span", { class: "dim" }, " assigned") : "",
      el("div", { class: "dim" }, g.topic)] },
    { title: "ready", field: "ready", class: "number", cell: (g) => count(g.ready, address("ready", { group: g.group })) },
    { title: "oldest", field: "oldest", class: "number", cell: (g) => (g.oldest_s ? span(g.oldest_s) : "-") },
    { title: "done a second", class: "number", cell: (g) => rate(`of ${g.group}`) },
    { title: "held", field: "held", class: "number", cell: (g) => count(g.held, address("leases", { group: g.group })) },
    { title: "failed", field: "failed", class: "number", cell: (g) => count(g.failed, address("failed", { group: g.group }), "bad") },
    { title: "consumers", field: "consumers", class: "number", cell: (g) => [count(g.consumers, address("consumers", { group: g.group })),
      g.stalled ? el("div", { class: "warn" }, `${g.stalled} stalled`) : ""] },
  ];
  const said = [
    full && el("p", { class: "bad" }, "The disk is full: messages are refused until there is room."),
    +f.drain_left_ms > 0 && el("p", { class: "warn" }, `No messages are given out, so that the broker can be stopped. It gives them out again in ${span(f.drain_left_ms / 1000)}.`),
  ].filter(Boolean);
  return { title: "Overview", top: [figures, ...said], filter: list, content: [table(columns, list.rows, query.q ? "no group fits" : "There is no group yet."), more(list)], soon: rate.unknown };
}
