import { ask } from "./ask.js";
import { createGroupButton, createTopicButton, sendButton } from "./forms.js";
import { payloadColumn } from "./payload.js";
import { address } from "./place.js";
import { gapsOf } from "./search.js";
import { ago, count, el, messageLink, messages, note, number, plural, table, taskColumn } from "./show.js";

export async function topics(query) {
  if (query.topic) return stored(query);
  const { list } = await ask("topics", query);
  const columns = [
    { title: "topic", field: "topic", cell: (t) => [el("a", { href: address("topics", { topic: t.topic }) }, t.topic),
      t.unread ? [" ", el("span", { class: "badge warn" }, "unread")] : ""] },
    { title: "queues", field: "queues", class: "number", cell: (t) => number(t.queues) },
    { title: "stored", field: "stored", class: "number", cell: (t) => count(t.stored, address("topics", { topic: t.topic })) },
    { title: "ever sent", field: "sent", class: "number", cell: (t) => number(t.sent) },
  ];
  if (list.rows.some((t) => t.unique)) {
    columns.push({ title: "unique until", field: "unique", cell: (t) => t.unique || "-" });
  }
  if (list.rows.some((t) => t.priorities)) {
    columns.push({ title: "priorities", field: "priorities", cell: (t) => (t.priorities ? "yes" : "-") });
  }
  if (list.rows.some((t) => t.limits || t.dropped !== "0")) {
    columns.push({ title: "limits", field: "limits", cell: (t) => t.limits || "-" });
    columns.push({ title: "dropped by limits", field: "dropped", class: "number", cell: (t) => number(t.dropped) });
  }
  return {
    title: "Topics", actions: [sendButton(), createTopicButton()], filter: list,
    content: table(columns, list, query.q ? "no topic matches" : "There is no topic yet."),
  };
}

async function stored(query) {
  const { list, searched, unreadable, delayed, unique } = await ask("stored", query);
  const readsAll = !!(query.q || query.sort);
  const noMatch = searched?.gaps.length ? "no match among the messages that were searched" : "no message matches";
  return {
    once: readsAll, title: `${readsAll ? "Messages" : "Newest messages"} of ${query.topic}`,
    actions: query.topic.startsWith("%") ? [] : [sendButton(query.topic), createGroupButton(query.topic)],
    top: [el("p", {}, el("a", { href: address("topics") }, "← all topics")),
      note("The list includes done messages. Viewing does not consume them.", leftOut(unreadable)),
      +delayed > 0 ? el("p", {}, el("a", { href: address("delayed", { topic: query.topic }) }, plural(delayed, "delayed message")), " will be listed here when due.") : "",
      searched ? gapsOf(searched, query) : ""],
    filter: list, content: [storedMessages(list, query.q ? noMatch : +delayed > 0 ? "no message is due yet" : "the topic has no messages"),
      ...uniqueRules(unique)],
  };
}

// uniqueRules shows the tags that have their own rule for unique keys.
function uniqueRules(rows) {
  const columns = ["tag", "rule", "source"].map((title) => ({ title, cell: (x) => x[title] }));
  return rows.length === 0 ? [] : [el("h2", {}, "Unique keys"), table(columns, rows)];
}

// leftOut is the sentence about the damaged messages that a list lacks.
export const leftOut = (n) => (n === "0" ? "" : ` The list leaves out ${messages(n)} that could not be read.`);

// hiddenFrom is the sentence about the topics that a list lacks because of the user's rights.
export const hiddenFrom = (topics) => (topics?.length ? ` You may not read the messages of ${topics.join(", ")}.` : "");

// storedMessages is a table of messages as they stand in their queues.
export function storedMessages(list, empty) {
  const { rows } = list;
  return table([
    { title: "message", cell: (x) => messageLink(x.id) },
    payloadColumn,
    rows.some((x) => x.topic !== rows[0].topic) && { title: "topic", cell: (x) => x.topic },
    { title: "sent", field: "sent", cell: (x) => ago(x.sent) },
    { title: "key", field: "key", cell: (x) => x.key },
    rows.some((x) => x.order_key) && { title: "order key", cell: (x) => x.order_key },
    taskColumn(rows),
    rows.some((x) => x.priority !== "normal") && { title: "priority", field: "priority", cell: (x) => x.priority },
    { title: "queue", field: "queue", class: "number", cell: (x) => number(x.queue) },
    { title: "offset", field: "offset", class: "number", cell: (x) => number(x.offset) },
  ].filter(Boolean), list, empty, { keyOf: (x) => x.id });
}
