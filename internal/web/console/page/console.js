// Shows the page that the address names, and keeps it fresh.

import { actions } from "./actions.js";
import { blocked } from "./blocked.js";
import { cluster } from "./cluster.js";
import { consumers } from "./consumers.js";
import { delayed } from "./delayed.js";
import { failed, retrying } from "./failed.js";
import { searchNote, suggest } from "./filter.js";
import { group } from "./group.js";
import { leases } from "./leases.js";
import { message } from "./message.js";
import { overview } from "./overview.js";
import { ready } from "./ready.js";
import { schedules } from "./schedules.js";
import { search } from "./search.js";
import { suspended } from "./steps.js";
import { tasks } from "./tasks.js";
import { topics } from "./topics.js";
import { say } from "./ask.js";
import { address, place, renew } from "./place.js";
import { el } from "./show.js";
import "./settings.js";

// A page gets its query and returns what it shows:
//   title    node or text
//   actions  buttons beside the title
//   top      above the filter
//   filter   { fields, rows } to choose by; without it the page has no filter
//   choice   fields beside the filter
//   buttons  that act on all that is shown
//   content
//   soon     the page knows more in a moment
//   once     the page costs too much to refresh by itself
const pages = {
  "": { name: "Overview", make: overview },
  tasks: { name: "Tasks", make: tasks },
  retrying: { name: "Retrying", make: retrying },
  failed: { name: "Dead letters", make: failed },
  leases: { name: "Leases", make: leases },
  consumers: { name: "Consumers", make: consumers },
  delayed: { name: "Delayed", make: delayed },
  schedules: { name: "Schedules", make: schedules },
  topics: { name: "Topics", make: topics },
  actions: { name: "Actions", make: actions },
  cluster: { make: cluster },
  ready: { make: ready },
  blocked: { make: blocked },
  suspended: { make: suspended },
  group: { make: group },
  message: { make: message },
  search: { make: search },
};

const part = (id) => document.getElementById(id);
const main = part("main"), notice = part("notice"), dialog = part("dialog"), filter = part("filter");

let showing = 0, timer;
let once = false; // the page that is shown does not refresh by itself
let shownAt; // when the page last got its data; undefined if it shows none

// warn says why the page has no current data, and marks what it still shows.
function warn(reason) {
  const text = shownAt ? `${reason}; what you see may be old (as of ${shownAt.toLocaleTimeString()})` : reason;
  if (notice.textContent !== text) say(text, true); // a screen reader announces every change
  notice.dataset.lost = "1";
  main.classList.toggle("old", !!shownAt);
}

async function show(fresh) {
  const number = ++showing, began = performance.now();
  clearTimeout(timer);
  const [name, query] = place();
  const page = pages[name] ?? pages[""];
  if (fresh) navigate(page, query);
  let soon = false, took = 0;
  once = false;
  try {
    const made = await page.make(query);
    if (number !== showing) return; // another one was asked for meanwhile
    if (notice.dataset.lost) { say(""); delete notice.dataset.lost; }
    put(made);
    main.classList.remove("old");
    shownAt = new Date();
    soon = made.soon;
    once = !!made.once;
    took = performance.now() - began;
  } catch (error) {
    if (number !== showing) return;
    if (fresh) {
      put({ title: page.name ?? "Not found" });
      shownAt = undefined;
    }
    warn(error instanceof TypeError ? "the broker does not answer" : error.message);
  }
  const seconds = Number(part("refresh").value);
  if (!seconds || document.hidden) return;
  // What takes the broker long is not asked for all the time.
  timer = setTimeout(refresh, Math.max(soon ? 1000 : seconds * 1000, 5 * took));
}

// navigate begins a page.
function navigate(page, query) {
  part("nav").replaceChildren(...Object.entries(pages).filter(([, p]) => p.name)
    .map(([path, p]) => el("a", { href: address(path), "aria-current": p === page ? "page" : undefined }, p.name)));
  filter.value = query.q ?? "";
}

// put shows what a page has made. What has the focus keeps it, also when its row has moved.
function put({ title, actions: beside = [], top = [], filter: by, choice = [], buttons = [], content = [] }) {
  const focused = document.activeElement, key = main.contains(focused) && keyOf(focused);
  const left = main.querySelector(".scroll")?.scrollLeft;
  const tops = [...main.querySelectorAll("pre[data-name]")].map((pre) => [pre.dataset.name, pre.scrollTop]);
  const nodes = (some) => [some].flat(Infinity).filter((node) => node !== undefined && node !== "");
  part("title").replaceChildren(...nodes(title));
  part("actions").replaceChildren(...nodes(beside));
  part("top").replaceChildren(...nodes(top));
  filter.hidden = !by;
  if (by) suggest(by);
  if (!part("choice").contains(focused)) part("choice").replaceChildren(...nodes(choice)); // somebody has it open
  part("buttons").replaceChildren(...nodes(buttons));
  part("content").replaceChildren(...nodes([searchNote(by), content]));
  document.title = `${part("title").textContent} - leasemq`;
  if (left) main.querySelector(".scroll")?.scrollTo(left, 0);
  for (const [name, y] of tops) if (y) main.querySelector(`pre[data-name="${CSS.escape(name)}"]`)?.scrollTo(0, y);
  if (key && !focused.isConnected) {
    const same = [...main.querySelectorAll("a, button, input, select, summary, [tabindex]")].find((node) => keyOf(node) === key);
    (same ?? main).focus({ preventScroll: true });
  }
}

// keyOf tells a node from the others of the page: by the first cell of its row, and by its text.
function keyOf(node) {
  return [node.closest("tr")?.cells[0].textContent, node.tagName, node.id, node.textContent].join("\n");
}

// refresh leaves the page alone while somebody marks text or answers a question. A hidden one asks for nothing.
function refresh() {
  if (document.hidden || once) return;
  if (dialog.open || !getSelection().isCollapsed) timer = setTimeout(refresh, 1000);
  else show(false);
}

addEventListener("renew", () => show(false));
addEventListener("noleader", (event) => warn(event.detail));
addEventListener("hashchange", () => { say(""); show(true).then(() => main.focus({ preventScroll: true })); });
document.addEventListener("visibilitychange", () => { clearTimeout(timer); refresh(); });
show(true);
