import { act, ask, asked, confirmed, run } from "./ask.js";
import { chooser } from "./choice.js";
import { say } from "./notice.js";
import { payloadColumn } from "./payload.js";
import { address, renew } from "./place.js";
import { may } from "./rights.js";
import { ago, bytes, button, due, el, jobName, messageLink, messages, note, number, table, taskColumn } from "./show.js";
import { noteEnded, noteMoved } from "./steady.js";

// delayed is the messages of a topic that become visible later.
export async function delayed(query) {
  const { topic, choices, pending, next, state, id, list } = await ask("delayed", query);
  if (!topic) return { title: "Delayed", content: note("nothing is delayed") };
  const columns = [
    { title: "message", cell: (x) => messageLink(x.id) },
    taskColumn(list.rows, "", false),
    payloadColumn,
    { title: "due", cell: (x) => due(x.due) },
    { title: "key", cell: (x) => x.key },
    list.rows.some((x) => x.unique_key) && { title: "unique key", cell: (x) => x.unique_key },
    { title: "sent", cell: (x) => ago(x.sent) },
    { title: "queue", class: "number", cell: (x) => number(x.queue) },
    { title: "size", class: "number", cell: (x) => (x.bytes ? bytes(x.bytes) : "-") },
    { title: "", class: "actions", cell: (x) => delayedButtons(topic, x) },
  ].filter(Boolean);
  const elsewhere = state && state !== "delayed" ? el("p", {}, messageLink(id), ` is not delayed: it ${state === "queued" ? "is in its queue" : "was recalled, replaced or purged"}.`) : "";
  return {
    title: `Delayed: ${messages(pending)} of ${topic}`, filter: list, choice: chooser("topic", choices, topic), chosen: { topic },
    content: [
      elsewhere || table(columns, list, query.q ? "no message matches" : "nothing is delayed",
        { keyOf: (x) => x.id, rest: "It continues on the next page." }),
      el("p", { class: "bar" },
        query.behind ? el("a", { href: address("delayed", { topic, q: query.q }) }, "← first page") : "",
        next ? el("a", { href: address("delayed", { topic, q: query.q, behind: next, by: list.by }) }, "next page →") : ""),
    ],
  };
}

// delayedButtons take a message back, or have it become visible at another time.
export function delayedButtons(topic, job) {
  return [
    may("send topic", topic) ? button("Reschedule", () => reschedule(topic, job)) : "", " ",
    may("send topic", topic) || may("cancel topic", topic) ? button("Recall", () => recall(topic, job), "danger") : "",
  ];
}

function reschedule(topic, job) {
  const tomorrow = new Date(Date.now() + 86_400_000).toISOString().slice(0, 10);
  const send = async (when) => {
    const moved = await act("reschedule", { topic, name: job.name, when });
    say(el("span", {}, `message ${jobName(job)} is due `, due(moved.due)));
    noteMoved(job.id, "due", () => due(moved.due));
    renew();
  };
  asked(`When should message ${jobName(job)} be delivered?`, "Reschedule", {
    field: `now, in 2h, or at ${tomorrow} 15:00 (UTC):`, subject: `Reschedule of ${jobName(job)}`, send,
  });
}

async function recall(topic, job) {
  if (!await confirmed(`Recall message ${jobName(job)} of ${topic}? No group will ever get it.`, "Recall", true)) return;
  run(async () => {
    await act("recall", { topic, name: job.name });
    noteEnded(job.id);
    return `message ${jobName(job)} was recalled`;
  }, `Recall of ${jobName(job)}`);
}
