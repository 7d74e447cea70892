// What the pages are made of. Text of users goes through textContent only, so it stays text.

import { address, change, place } from "./place.js";

// el makes an element. Attributes that begin with "on" are handlers; children are nodes, texts and lists of them.
export function el(name, attributes = {}, ...children) {
  const node = document.createElement(name);
  for (const [key, value] of Object.entries(attributes)) {
    if (value === undefined || value === null || value === false) continue;
    if (key.startsWith("on")) node.addEventListener(key.slice(2), value);
    else node.setAttribute(key, value === true ? "" : value);
  }
  const shown = name === "pre" ? (child) => child : visible; // a body is copied from the page
  node.append(...children.flat(Infinity).filter((child) => child !== undefined && child !== null).map(shown));
  return node;
}

const lasting = new WeakMap(); // by their placeholders

// placeholderFor stands for a node that outlives a refresh. The node must stay where it is until the new page is shown.
export function placeholderFor(node) {
  const placeholder = el("template");
  lasting.set(placeholder, node);
  return placeholder;
}

// fillPlaceholders moves the nodes that outlive a refresh into the new page.
export function fillPlaceholders(page) {
  for (const placeholder of page.querySelectorAll("template")) placeholder.replaceWith(lasting.get(placeholder));
}

// invisible matches characters that cannot be seen, or that turn the direction of what follows.
export const invisible = /(?![\t\n\r])[\p{Cc}\u061c\u200e\u200f\u202a-\u202e\u2066-\u2069]/gu;

// escaped writes one such character as a terminal gets it.
export function escaped(c) {
  const code = c.charCodeAt(0).toString(16);
  return code.length > 2 ? `\\u${code.padStart(4, "0")}` : `\\x${code.padStart(2, "0")}`;
}

function visible(child) {
  return typeof child === "string" ? child.replace(invisible, escaped) : child;
}

// number is a count of any size, with spaces between thousands.
export function number(text) {
  return BigInt(text).toString().replace(/\B(?=(\d{3})+$)/g, "\u202f");
}

// messages is a number of them in words.
export function messages(text) {
  return plural(text, "message");
}

// plural is a count with a regular noun.
export function plural(n, noun) {
  return `${number(n)} ${noun}${BigInt(n) === 1n ? "" : "s"}`;
}

// perSecond is a rate, with a decimal if it is small.
export function perSecond(n) {
  if (n > 0 && n < 0.1) return "< 0.1";
  return n > 0 && n < 10 ? n.toFixed(1) : number(Math.round(n));
}

// span is a length of time in words.
export function span(seconds) {
  const s = Math.max(seconds, 0);
  if (s < 1) return `${Math.round(s * 1000)} ms`;
  if (s < 100) return `${s < 10 ? s.toFixed(1) : Math.round(s)} s`;
  if (s < 6000) return `${Math.round(s / 60)} min`;
  if (s < 172800) return `${(s / 3600).toFixed(1)} h`;
  return `${Math.round(s / 86400)} days`;
}

let ahead = 0; // of the clock of this machine, by how many milliseconds the broker's is

// setClock takes the time of an answer, which has whole seconds.
export function setClock(date) {
  const difference = Date.parse(date) - Date.now();
  if (!Number.isNaN(difference)) ahead = Math.abs(difference) > 2000 ? difference : 0;
}

const wordings = new WeakMap(); // for each time element, the function that returns its current text

function moment(time, words) {
  const at = new Date(time), wording = () => words((at - Date.now() - ahead) / 1000);
  if (!(at.getTime() > 0)) return el("span", { class: "dim" }, "-");
  const node = el("time", { datetime: time, title: at.toISOString().replace("T", " ").replace("Z", " UTC") }, wording());
  wordings.set(node, wording);
  return node;
}

// updateTimes brings texts such as "5 s ago" up to date, in a node that has outlived a refresh.
export function updateTimes(node) {
  for (const time of node.querySelectorAll("time")) time.textContent = wordings.get(time)();
}

// ago is a moment as people see it, with the time in UTC for who compares it with a log.
export function ago(time) {
  return moment(time, (s) => `${span(-s)} ago`);
}

// due is a moment to come.
export function due(time) {
  return moment(time, (s) => (s > 0 ? `in ${span(s)}` : "now"));
}

// clockTime is a moment by the local clock, with its date unless that is today.
export function clockTime(time) {
  const at = new Date(time), today = at.toDateString() === new Date().toDateString();
  return moment(time, () => (today ? "" : `${at.toLocaleDateString("en", { month: "short", day: "numeric" })}, `) + at.toTimeString().slice(0, 5));
}

export function bytes(text) {
  const units = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
  let n = Number(text), unit = 0;
  while (n >= 1024 && unit < units.length - 1) { n /= 1024; unit++; }
  return `${unit && n < 10 ? n.toFixed(1) : Math.round(n)} ${units[unit]}`;
}

// messageLink leads to what became of a message.
export function messageLink(id) {
  return el("a", { href: address("message", { id }) }, el("code", {}, id));
}

// jobName names a job in a question or a notice.
export function jobName({ id, tag, key }) {
  const details = [tag && `task ${tag}`, key && `key ${key}`].filter(Boolean).join(", ");
  return details ? `${id} (${details})` : id;
}

// taskName shows the name of a task. A line breaks after a dot, and elsewhere only in a part that does not fit a line.
export function taskName(name) {
  return name.split(/(?<=\.)/).map((part) => el("span", { class: "part" }, part));
}

// taskLink leads to the page of a task in a group.
export function taskLink(group, task, topic) {
  return task ? el("a", { href: address("tasks", { group, task, topic }), class: "task" }, taskName(task)) : "";
}

// taskColumn names the task of each row, and is false if no row has one. With a group, the names are links.
export function taskColumn(rows, group, sortable = true) {
  const cell = (x) => (group ? taskLink(group, x.tag) : x.tag ? el("span", { class: "task" }, taskName(x.tag)) : "") || (x.task ?? "");
  return rows.some((x) => x.tag || x.task) && { title: "task", field: sortable && "tag", cell };
}

// consumerName names a consumer by its host and process, which the project's clients put into their description and into
// the ids that they generate. An id that the user has chosen is shown, too.
export function consumerName(id, info = "") {
  const generated = /^(.+):(\d+):([A-Z2-7]{4})[A-Z2-7]{8}$/.exec(id);
  const described = /^(.+) at (\S+), process (\d+)/.exec(info);
  const [host, process] = described?.slice(2) ?? generated?.slice(1) ?? [];
  const details = described ? `${described[1]}, ${generated ? `#${generated[3]}` : id}` : info;
  return [el("span", { title: `${id}\n${info}`.trim() }, host ? `${host}, process\u00a0${process}` : id),
    details ? el("div", { class: "dim" }, details) : ""];
}

// figure is a number with its name, and leads to what it counts.
export function figure(what, value, href, kind) {
  return el(href ? "a" : "div", { class: "figure", href }, el("b", { class: kind }, value), el("span", {}, what));
}

// button does something when it is pressed.
export function button(text, onclick, kind) {
  return el("button", { type: "button", class: kind, onclick }, text);
}

// toggle names a control whose text changes, as from Pause to Resume, so that its successor takes over the focus.
export function toggle(name, node) {
  node.dataset.toggle = name;
  return node;
}

// count is a number in a table that leads to what it counts.
export function count(n, href, kind) {
  return BigInt(n) === 0n ? el("span", { class: "dim" }, "0") : el("a", { href, class: kind }, number(n));
}

// note is a remark in small letters.
export function note(...text) {
  return el("p", { class: "dim" }, text);
}

// identity lists the fields that tell a row from the others of its table, and that a refresh does not change.
const identity = [
  "id", "token", "session", "name", "group", "topic", "queue", "kind", "tag", "any_tag", "step", "key", "number", "time", "consumer",
];

// table shows a list as the API sends it, or an array of rows. If the list is incomplete, it says so.
// A column has a title, a cell (row to node or text), and may have a class, a head to show instead of the title, and the
// field by which the broker sorts. The options are:
//   classOf  gives the class of a row
//   notesOf  gives what to show below a row
//   keyOf    tells a row from the others, where the fields of identity can change
//   rest     says how to see the rows that are left out
// steady.js keeps the rows in their places while they are in use.
export function table(columns, list, empty = "nothing", { rest = "Use the filter to find the others.", ...options } = {}) {
  const { rows, found = rows.length, more, partial } = Array.isArray(list) ? { rows: list } : list;
  const cut = more || found > rows.length;
  const remarks = [
    partial && el("p", { class: "warn" }, "The list is too long to read it all, so the filter and the order cover only a part of it. ",
      "The commands of leasemq have no such limit."),
    cut && note(`The list shows ${number(rows.length)} of ${more ? "more than " : ""}${number(found)}. `, rest),
  ];
  return el("div", { class: "list", "data-cut": !!(cut || partial) },
    rows.length ? gridOf(columns, rows, options) : cut || partial ? "" : note(empty),
    el("div", { class: "remarks" }, remarks.filter(Boolean)));
}

function gridOf(columns, rows, { classOf, notesOf, keyOf = (row) => JSON.stringify(row, identity) }) {
  const [, { sort, down }] = place();
  const head = columns.map((c) => {
    const sorted = c.field && c.field === sort, order = down ? "descending" : "ascending";
    return el("th", { scope: "col", role: "columnheader", class: c.class, "data-title": c.title, "aria-sort": sorted ? order : undefined },
      c.field ? button(c.title, () => change({ sort: c.field, down: (sorted ? !down : c.class === "number") ? "1" : "" })) : c.head || c.title || el("span", { class: "unseen" }, "actions"));
  });
  const numSeen = new Map(); // rows that look alike are told apart by their order
  // Small screens show a row as a card, where each cell has its title. The roles say that it is still a table.
  const body = rows.map((row) => {
    const kind = classOf?.(row), notes = notesOf?.(row), key = keyOf(row);
    numSeen.set(key, (numSeen.get(key) ?? 0) + 1);
    return [
      el("tr", { role: "row", class: kind, "data-key": `${numSeen.get(key)} ${key}`, "data-id": row.id },
        columns.map((c) => el("td", { role: "cell", class: c.class, "data-title": c.title }, c.cell(row)))),
      notes ? el("tr", { role: "row", class: `notes ${kind || ""}` }, el("td", { role: "cell", colspan: columns.length }, el("div", {}, notes))) : null,
    ];
  });
  return el("div", { class: "scroll" },
    el("table", { role: "table" }, el("thead", { role: "rowgroup" }, el("tr", { role: "row" }, head)), el("tbody", { role: "rowgroup" }, body)));
}
