// The start of each message's body in a list. Bodies can be large, so they are read only for rows that come into view.

import { ask } from "./ask.js";
import { bytes, el, messageLink } from "./show.js";

const batch = 25, maxKnown = 2000;
const known = new Map(); // previews by message id; a body never changes
const wanted = new Set(); // cells in view that wait for their preview
let loading = false;

const observer = new IntersectionObserver((entries) => {
  for (const { target, isIntersecting } of entries) {
    if (isIntersecting) wanted.add(target);
    else wanted.delete(target);
  }
  load();
}, { rootMargin: "400px" });

// Cells of earlier refreshes must not stay observed.
const observed = new Set();
new MutationObserver(() => {
  for (const cell of observed) if (!cell.isConnected) forget(cell);
}).observe(document.getElementById("content"), { childList: true });

function forget(cell) {
  observer.unobserve(cell);
  observed.delete(cell);
  wanted.delete(cell);
}

// These columns need rows with an id. A topic, queue and offset in the row save the broker a search.
export const payloadColumn = { title: "payload", class: "payload", cell: previewOf };

// messageColumn puts the payload below the id, for tables that have no room for two columns.
export const messageColumn = { title: "message", class: "payload stacked", cell: (row) => [messageLink(row.id), previewOf(row)] };

function previewOf(row) {
  const place = row.topic ? ` ${row.topic} ${row.queue ?? ""} ${row.offset ?? ""}` : "";
  const cell = el("div", { "data-id": row.id, "data-place": place });
  if (known.has(row.id)) {
    fill(cell, known.get(row.id));
  } else {
    observed.add(cell);
    observer.observe(cell);
  }
  return cell;
}

function fill(cell, { kind, text, bytes: size }) {
  const remark = (words) => el("span", { class: "dim" }, words);
  if (kind === "hidden") cell.replaceChildren(remark("hidden: you may not read this topic"));
  else if (kind === "gone") cell.replaceChildren(remark("not available"));
  else if (size === 0) cell.replaceChildren(remark("empty"));
  else cell.replaceChildren(kind === "binary" ? remark(`binary, ${bytes(size)} `) : "", el("code", {}, text));
  if (size) cell.title = `${cell.textContent}\n${bytes(size)}`;
}

async function load() {
  if (loading) return;
  loading = true;
  try {
    while (wanted.size) {
      const cells = [...wanted].slice(0, batch);
      const previews = await ask("previews", cells.map(({ dataset }) => ["m", dataset.id + dataset.place]));
      previews.forEach((preview, i) => {
        if (preview.kind === "text" || preview.kind === "binary") known.set(cells[i].dataset.id, preview);
        if (known.size > maxKnown) known.delete(known.keys().next().value);
        fill(cells[i], preview);
        forget(cells[i]);
      });
    }
  } catch {
    wanted.clear(); // the next refresh asks again, and reports the error if it lasts
  }
  loading = false;
}
