import { act, ask, confirmed, run, say } from "./ask.js";
import { chooser, noGroup } from "./choice.js";
import { address } from "./place.js";
import { ago, button, el, messageLink, messages, more, note, number, table } from "./show.js";

// failed is the dead letters of a group by error or, if the address asks for each or for those of one error, one by one.
export async function failed(query) {
  if (query.kind || query.each) return letters(query);
  const { group, choices, total, looked, whole, list } = await ask("failed", query);
  if (!group) return noGroup("Failed");
  const columns = [
    { title: "messages", field: "count", class: "number", cell: (k) => number(k.count) },
    { title: "error", field: "error", class: "text", cell: (k) => el("a", { href: address("failed", { group, kind: k.kind, q: query.q }) }, k.error) },
    { title: "newest", field: "newest", cell: (k) => ago(k.newest) },
    { title: "", class: "actions", cell: (k) => deadButtons(group, { kind: k.kind, q: query.q }) },
  ];
  return {
    title: `Failed: ${messages(total)} of ${group}`,
    top: note("Messages that the group has given up. Errors that differ only in numbers, ids and quoted parts are counted together.",
      whole ? "" : ` These are the first ${number(looked)}.`, " ", el("a", { href: address("failed", { group, each: 1, q: query.q }) }, "Show them one by one")),
    filter: list, choice: chooser("group", choices, group),
    buttons: query.q && list.rows.length ? deadButtons(group, { q: query.q }, "all") : [],
    content: [table(columns, list.rows, query.q ? "no message fits" : "nothing has failed for good"), more(list)],
  };
}

async function letters(query) {
  const { group, list, more: others } = await ask("letters", query);
  const columns = [
    { title: "message", cell: (x) => messageLink(x.id) },
    { title: "topic", field: "topic", cell: (x) => x.topic },
    { title: "key", field: "key", cell: (x) => x.key },
    { title: "error", field: "error", class: "text", cell: (x) => x.error || x.end },
    { title: "consumer", field: "consumer", cell: (x) => x.consumer },
    { title: "failed", field: "died", cell: (x) => ago(x.died) },
    { title: "", class: "actions", cell: (x) => deadButtons(group, { id: x.id }) },
  ];
  if (!group) return noGroup("Failed");
  return {
    title: query.each ? `Failed messages of ${group}` : list.rows.length ? list.rows[0].error || list.rows[0].end : "No message is left of this error",
    top: el("p", {}, el("a", { href: address("failed", { group, q: query.q }) }, `← all errors of ${group}`)),
    filter: list, buttons: list.rows.length ? deadButtons(group, { kind: query.kind, q: query.q, all: 1 }, "all") : [],
    content: [table(columns, list.rows, "nothing"), others ? note("There are more. Retry all and Drop all take them, too.") : ""],
  };
}

// deadButtons retry or drop all dead letters that match, however many there are.
export function deadButtons(group, which, all = "") {
  const given = Object.fromEntries(Object.entries({ group, ...which }).filter(([, value]) => value));
  const each = async (path, done) => {
    let sum = 0n;
    for (;;) { // the broker works on them for some seconds at a time
      const result = await act(path, given);
      sum += BigInt(result.done);
      if (result.done === "0" || BigInt(result.done) + BigInt(result.gone) >= BigInt(result.matched)) return `${done} ${messages(sum)} of ${group}`;
      say(`${done} ${number(sum)} so far ...`);
    }
  };
  const many = async () => {
    if (which.id) return "this message";
    const { matched, more: others } = await ask("matching", given);
    return (others ? "more than " : "") + messages(matched);
  };
  const question = async (verb, what, path, done, danger) => {
    try {
      if (await confirmed(`${verb} ${await many()}? ${what}`, verb, danger)) run(() => each(path, done));
    } catch (error) {
      say(error.message, true);
    }
  };
  return [
    button(`Retry ${all}`.trim(), () => (which.id ? run(() => each("retry", "retried")) : question("Retry", `${group} gets them again, and no other group does.`, "retry", "retried"))), " ",
    button(`Drop ${all}`.trim(), () => question("Drop", `${group} will never get ${which.id ? "it" : "them"}.`, "drop", "dropped", true), "danger"),
  ];
}
