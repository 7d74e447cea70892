import { ask } from "./ask.js";
import { address } from "./place.js";
import { ago, el, note, number, table } from "./show.js";

// actions is who did what to topics, groups, sessions and messages of others.
export async function actions(query) {
  const { list } = await ask("actions", query);
  return {
    title: "Actions", filter: list,
    top: note("Administrative actions, newest first. Only user names are authenticated; clients describe themselves."),
    content: actionTable(list, query.q ? "no action matches" : "there are no actions yet"),
  };
}

// done is what was done to the group or message of the page.
export function done(list) {
  const rest = el("a", { href: address("actions") }, "All actions");
  return list.rows.length || list.partial ? [el("h2", {}, "Actions"), actionTable(list, "", rest)] : "";
}

function actionTable(list, empty, rest) {
  return table([
    { title: "when", cell: (x) => ago(x.time) },
    { title: "action", cell: (x) => [x.action, x.requests > 1 ? ` (${number(x.requests)} requests)` : "", x.details ? el("div", { class: "dim" }, x.details) : ""] },
    { title: "group", cell: (x) => (x.group ? el("a", { href: address("group", { group: x.group }) }, x.group) : "") },
    { title: "about", class: "text", cell: (x) => [x.topic, x.consumer, x.names.split(" ").slice(0, 3).join(" ")].filter(Boolean).join(", ") },
    { title: "messages", class: "number", cell: (x) => (x.messages === "0" ? "" : number(x.messages)) },
    { title: "result", class: "text", cell: (x) => (x.result === "done" ? "done" : el("span", { class: "bad" }, x.error || x.result)) },
    { title: "who", cell: (x) => [x.user || x.who || "-", el("div", { class: "dim" }, [x.user && x.who, x.address].filter(Boolean).join(", "))] },
  ], list, empty, { rest });
}
