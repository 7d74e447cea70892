// While the pointer or the keyboard's focus is on a table, it keeps its rows in place. A refresh then only updates the
// cells. A row that has gone stays, struck out, and new rows wait behind a button.

import { renew } from "./place.js";
import { button, number, updateTimes } from "./show.js";

const content = document.getElementById("content"), dialog = document.getElementById("dialog");

let pointer; // its last position in the window
let released; // the name of the table whose waiting rows the user has asked for
const ended = new Set(); // see noteEnded
const moved = new Map(); // see noteMoved

for (const type of ["pointermove", "pointerdown"]) {
  addEventListener(type, ({ clientX, clientY }) => { pointer = [clientX, clientY]; }, true);
}

// noteEnded says that an action has taken a job off its list. A job that is missing from a list that is cut may
// otherwise just lie beyond its end.
export function noteEnded(id) {
  ended.add(id);
}

// noteMoved says that an action has changed a job's place in its list. If the job is then missing from the page, its
// row is not struck out, and its cell in the column with the title gets what cell returns.
export function noteMoved(id, title, cell) {
  moved.set(id, { title, cell });
}

const pointedAt = (selector) => pointer && content.matches(":hover") && document.elementFromPoint(...pointer)?.closest(selector);

// listsInUse returns the tables with the pointer or the focus. A dialog has taken both from the table that it is about.
function listsInUse() {
  const pointed = pointedAt(".list");
  return [...content.querySelectorAll(".list:has(table)")]
    .filter((list) => dialog.open || list === pointed || list.matches(":focus-visible, :has(:focus-visible)"));
}

// replaceContent calls replace, which may change any part of the page. isRefresh says that the address is the same.
export function replaceContent(replace, isRefresh) {
  const inUse = isRefresh && released === undefined ? listsInUse() : [];
  const shown = new Set(rowsOf(nameLists().get(released)).map((row) => row.dataset.key));
  if (inUse.length) {
    keepInPlace(() => {
      const held = inUse.map((list) => ({ list, ...surroundingsOf(list) }));
      freeze(held.map(({ list }) => list));
      replace();
      const fresh = nameLists();
      for (const old of held) hold(old, fresh.get(old.list.dataset.name));
    });
  } else {
    ended.clear();
    moved.clear();
    content.style.paddingTop = document.body.style.minHeight = "";
    replace();
    nameLists();
  }
  fitTables();
  if (isRefresh) bringIntoView(rowsOf(nameLists().get(released)).filter((row) => !shown.has(row.dataset.key)));
  released = undefined;
}

// bringIntoView scrolls to the first of some rows, unless all of them are in the window.
function bringIntoView(rows) {
  const margin = (row) => Number.parseFloat(getComputedStyle(row).scrollMarginTop);
  const isInView = (row) => row.getBoundingClientRect().top >= margin(row) && row.getBoundingClientRect().bottom <= innerHeight;
  if (!rows.every(isInView)) rows[0].scrollIntoView();
}

// keepInPlace calls change, and then scrolls so that the row under the pointer, or else the one with the focus, is where
// it was.
export function keepInPlace(change) {
  const row = pointedAt("#content tr") || content.querySelector("tr:has(:focus-visible)"), top = row?.getBoundingClientRect().top;
  if (row) document.body.style.minHeight = `${scrollY + innerHeight}px`; // a shorter page would scroll by itself
  change();
  if (!row?.isConnected) return;
  const y = scrollY + row.getBoundingClientRect().top - top;
  if (Math.abs(y - scrollY) < 1) return;
  if (y < 0) content.style.paddingTop = `${Number.parseFloat(content.style.paddingTop || 0) - y}px`;
  else document.body.style.minHeight = `${y + innerHeight}px`;
  scrollTo(scrollX, Math.max(y, 0));
}

// nameLists names each table after its section and its heading, and returns the tables by name.
function nameLists() {
  const lists = new Map();
  let heading = "";
  for (const node of content.querySelectorAll("h2, h3, .list")) {
    if (node.matches(".list")) {
      node.dataset.name = `${node.closest("section")?.dataset.key ?? ""} ${heading}`;
      lists.set(node.dataset.name, node);
    } else {
      heading = node.textContent;
    }
  }
  return lists;
}

// surroundingsOf returns what is needed to put a table back if the page leaves it out: its heading, and the later ones.
function surroundingsOf(list) {
  const headings = [...content.querySelectorAll("h2, h3")];
  const later = headings.filter((h) => list.compareDocumentPosition(h) & Node.DOCUMENT_POSITION_FOLLOWING);
  return { heading: headings[headings.length - later.length - 1], laterTitles: later.map((h) => h.textContent) };
}

// freeze fixes the widths of the columns of tables, and keeps their rows from shrinking.
function freeze(lists) {
  const tables = lists.map((list) => list.querySelector("table")).filter((table) => !table.matches(".held"));
  const sizes = tables.flatMap((table) => [
    ...[...table.rows[0].cells].map((th) => [th, "--width", `${th.getBoundingClientRect().width * 100 / table.offsetWidth}%`]),
    ...[...table.rows].map((tr) => [tr, "--height", `${tr.getBoundingClientRect().height}px`]),
    [table, "--width", `${table.offsetWidth * 100 / table.parentElement.clientWidth}%`],
  ]);
  for (const [node, name, value] of sizes) node.style.setProperty(name, value);
  for (const table of tables) table.classList.add("held");
}

const rowsOf = (list) => [...list?.querySelectorAll("tr[data-key]") ?? []];

// hold puts a table back in the place of its successor, fresh, and updates it from that.
function hold({ list, heading, laterTitles }, fresh) {
  const rows = rowsOf(list), successors = new Map(rowsOf(fresh).map((row) => [row.dataset.key, row]));
  const isCut = !!fresh?.hasAttribute("data-cut");
  const kept = rows.filter((row) => successors.has(row.dataset.key)).map((row) => row.dataset.key);
  const hasMoved = kept.length < rows.length || [...successors.keys()].some((key, i) => key !== kept[i]);
  for (const row of rows) {
    const successor = successors.get(row.dataset.key);
    const { id } = row.dataset;
    if (successor) {
      updateRow(row, successor);
      moved.delete(id);
    } else if (moved.has(id) && !ended.has(id)) {
      markMoved(row, moved.get(id));
    } else if (!isCut || ended.has(id)) {
      strikeOut(row);
    }
    updateTimes(row);
  }
  const head = fresh?.querySelector("thead tr");
  const hasNewColumns = [...head?.cells ?? []].some((th) => !cellLike(th, list.querySelector("thead tr")));
  for (const th of list.querySelectorAll("th")) th.replaceChildren(...(cellLike(th, head) ?? th).childNodes);

  const numNew = successors.size - kept.length, numGone = list.querySelectorAll("tr.gone[data-key]").length;
  const numMoved = list.querySelectorAll("tr.moved").length;
  const changes = [
    numNew && `${number(numNew)}${isCut && !kept.length ? "+" : ""} new`, numGone && `${number(numGone)} gone`,
    numMoved && `${number(numMoved)} moved`,
  ].filter(Boolean);
  offerRelease(list, changes.join(", ") || (hasNewColumns ? "new columns" : hasMoved ? "new order" : ""));
  list.querySelector(".remarks").replaceChildren(...fresh?.querySelector(".remarks").children ?? []);
  const next = [...content.querySelectorAll("h2, h3")].find((h) => laterTitles.includes(h.textContent));
  if (fresh) fresh.replaceWith(list);
  else if (next) next.before(heading ?? "", list);
  else content.append(heading ?? "", list);
}

const cellLike = (cell, row) => [...row?.cells ?? []].find((other) => other.dataset.title === cell.dataset.title);
const notesOf = (row) => (row.nextElementSibling?.matches(".notes") ? row.nextElementSibling : undefined);

function updateRow(row, successor) {
  row.className = successor.className;
  for (const cell of row.cells) cell.replaceChildren(...cellLike(cell, successor)?.childNodes ?? []);
  const notes = notesOf(row), newNotes = notesOf(successor);
  if (notes) {
    notes.className = newNotes?.className ?? "notes";
    notes.cells[0].replaceChildren(...newNotes?.cells[0].childNodes ?? []);
  } else if (newNotes) {
    newNotes.cells[0].colSpan = row.cells.length;
    row.after(newNotes);
  }
}

// strikeOut marks a row that has gone. Its buttons are not disabled, because one of them may have the focus.
function strikeOut(row) {
  for (const part of [row, notesOf(row)]) part?.classList.add("gone");
  for (const node of row.querySelectorAll("button")) node.ariaDisabled = "true";
}

function markMoved(row, { title, cell }) {
  row.classList.add("moved");
  cellLike({ dataset: { title } }, row).replaceChildren(cell());
  for (const node of row.querySelectorAll("button")) node.ariaDisabled = "true";
}

content.addEventListener("click", (event) => {
  if (event.target.closest("button[aria-disabled]")) event.stopPropagation();
}, true);

// offerRelease shows the button that brings the tables up to date, or removes it if text is empty.
function offerRelease(list, text) {
  list.querySelector(".release")?.remove();
  if (!text) return;
  const control = button(text, () => { released = list.dataset.name; renew(); }, "main");
  control.title = "Update the list. Its rows stay in place while the pointer or the focus is on them.";
  control.dataset.toggle = "release";
  const holder = Object.assign(document.createElement("div"), { className: "release" });
  holder.append(control);
  list.prepend(holder);
}

// fitTables gives the tables that are wider than the page a denser layout, and a tight one if that is not enough.
function fitTables() {
  const frames = [...content.querySelectorAll(".scroll:not(:has(.held))")];
  for (const frame of frames) frame.classList.remove("dense", "tight");
  for (const layout of ["dense", "tight"]) {
    for (const frame of frames.filter((x) => x.scrollWidth > x.clientWidth)) frame.classList.add(layout);
  }
}

addEventListener("resize", () => {
  for (const table of content.querySelectorAll(".held")) table.classList.remove("held");
  fitTables();
});
