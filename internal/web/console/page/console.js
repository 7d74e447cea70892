// Shows the page that the address names, and keeps it fresh.

import { actions } from "./actions.js";
import { blocked } from "./blocked.js";
import { cluster } from "./cluster.js";
import { consumers } from "./consumers.js";
import { delayed } from "./delayed.js";
import { failed, retrying } from "./failed.js";
import { searchNote, suggest } from "./filter.js";
import { clickEnded, keepAim } from "./focus.js";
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
import { say } from "./notice.js";
import { address, pin, place } from "./place.js";
import { loadRights } from "./rights.js";
import { el, fillPlaceholders, span } from "./show.js";
import { replaceContent } from "./steady.js";
import "./settings.js";

// A page gets its query and returns what it shows:
//   title    node or text
//   actions  buttons beside the title
//   top      above the filter
//   filter   { fields, rows } to choose by; without it the page has no filter
//   choice   fields beside the filter
//   chosen   the group or topic that it shows, which goes into the address, so that a refresh does not choose another
//   buttons  that act on all that is shown
//   content
//   soon     the page knows more in a moment
//   once     the page costs too much to refresh by itself
const pages = {
  "": { name: "Overview", make: overview },
  tasks: { name: "Tasks", make: tasks },
  retrying: { name: "Retrying", make: retrying },
  failed: { name: "Dead letters", make: failed },
  blocked: { name: "Blocked", make: blocked },
  leases: { name: "Leases", make: leases },
  consumers: { name: "Consumers", make: consumers },
  delayed: { name: "Delayed", make: delayed },
  schedules: { name: "Schedules", make: schedules },
  topics: { name: "Topics", make: topics },
  actions: { name: "Actions", make: actions },
  cluster: { make: cluster },
  ready: { make: ready },
  suspended: { make: suspended },
  group: { make: group },
  message: { make: message },
  search: { make: search },
};

const part = (id) => document.getElementById(id);
const main = part("main"), stale = part("stale"), dialog = part("dialog"), filter = part("filter");

let showing = 0, timer;
let once = false; // the page that is shown does not refresh by itself
let shownAt; // when the page last got its data; undefined if it shows none
let shownAddress;

// addressOfRows is the address without the parameter "by". An action adds that to the address of the rows that are shown.
function addressOfRows() {
  const [name, query] = place();
  return address(name, { ...query, by: "" });
}

const slowMs = 3000; // after this time without an answer, the page is marked as old

// warn says why the page has no current data, and marks what it still shows.
function warn(reason) {
  const text = shownAt ? `${reason}; what you see may be old (as of ${shownAt.toLocaleTimeString()})` : reason;
  if (stale.textContent !== text) stale.textContent = text; // a screen reader announces every change
  main.classList.toggle("old", !!shownAt);
}

// showAge says how old the data of a page is that does not refresh by itself.
function showAge() {
  const isStill = shownAt && (once || part("refresh").value === "0");
  const age = () => `${span(Math.max(Math.round((Date.now() - shownAt) / 1000), 1)).replace(".0", "")} ago`;
  const text = isStill ? `not refreshed since ${shownAt.toLocaleTimeString()}, ${age()}` : "";
  if (part("age").textContent !== text) part("age").textContent = text;
}

async function show(fresh) {
  const number = ++showing, began = performance.now();
  clearTimeout(timer);
  const [name, query] = place(), { hash } = location;
  const page = pages[name] ?? pages[""];
  if (fresh) navigate(page, query);
  let soon = false, took = 0;
  once = false;
  const slow = setTimeout(() => { if (number === showing) warn("the broker has not answered yet"); }, slowMs);
  try {
    await loadRights(fresh);
    const made = await page.make(query);
    await clickEnded();
    if (number !== showing || hash !== location.hash) return; // another one was asked for meanwhile
    stale.textContent = "";
    if (made.chosen) pin({ ...made.chosen, ...place()[1] });
    put(made, !fresh && !!shownAt && shownAddress === addressOfRows());
    shownAddress = addressOfRows();
    main.classList.remove("old");
    shownAt = new Date();
    soon = made.soon;
    once = !!made.once;
    took = performance.now() - began;
  } catch (error) {
    if (number !== showing) return;
    if (!shownAt || shownAddress !== addressOfRows()) { // the rows and buttons of another address or filter must go
      put({ title: page.name ?? (error.status === 404 ? "Not found" : "Not available"), filter: (query.q || !fresh && !filter.hidden) && { fields: [], rows: [] } });
      shownAt = undefined;
    }
    warn(error instanceof TypeError ? "the broker does not answer" : error.message);
  } finally {
    clearTimeout(slow);
  }
  showAge();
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

// put shows what a page has made. isRefresh says that it replaces older data of the same address.
function put(made, isRefresh = false) {
  const left = main.querySelector(".scroll")?.scrollLeft;
  const tops = [...main.querySelectorAll("pre[data-name]")].map((pre) => [pre.dataset.name, pre.scrollTop]);
  keepAim(() => replaceContent(() => fill(made, isRefresh), isRefresh), isRefresh);
  if (left) main.querySelector(".scroll")?.scrollTo(left, 0);
  for (const [name, y] of tops) if (y) main.querySelector(`pre[data-name="${CSS.escape(name)}"]`)?.scrollTo(0, y);
}

// A refresh must not close a menu.
const openMenu = CSS.supports("selector(:open)") ? "select:open" : "select:focus";

function fill({ title, actions: beside = [], top = [], filter: by, choice = [], buttons = [], content = [] }, isRefresh) {
  const nodes = (some) => [some].flat(Infinity).filter((node) => node !== undefined && node !== "");
  part("title").replaceChildren(...nodes(title));
  part("actions").replaceChildren(...nodes(beside));
  part("top").replaceChildren(...nodes(top));
  filter.hidden = !by;
  if (by) suggest(by);
  if (!isRefresh || !part("choice").querySelector(openMenu)) part("choice").replaceChildren(...nodes(choice));
  part("buttons").replaceChildren(...nodes(buttons));
  part("content").replaceChildren(...nodes([searchNote(by), content]));
  fillPlaceholders(main);
  document.title = `${part("title").textContent} - leasemq`;
}

// refresh leaves the page alone while somebody marks text or answers a question. A hidden one asks for nothing.
function refresh() {
  if (document.hidden || once) return;
  const selected = !getSelection().isCollapsed;
  if (selected && !stale.textContent) warn("the page is not refreshed while text is selected");
  if (dialog.open || selected) timer = setTimeout(refresh, 1000);
  else show(false);
}

setInterval(showAge, 1000);
addEventListener("renew", () => show(false));
addEventListener("noleader", (event) => warn(event.detail));
addEventListener("hashchange", async () => {
  say("");
  await show(true);
  if (!document.activeElement.matches("#choice select")) main.focus({ preventScroll: true }); // arrow keys go on choosing
});
document.addEventListener("visibilitychange", () => { clearTimeout(timer); refresh(); });
show(true);
