// Settings of the page, and keys.

import { renew } from "./place.js";
import { button, el } from "./show.js";

const dialog = document.getElementById("dialog");

function keep(name, value) {
  try { localStorage.setItem(name, value); } catch { /* it holds until the page is closed */ }
}

function kept(name) {
  try { return localStorage.getItem(name); } catch { return null; }
}

function theme(next) {
  if (next) keep("theme", next);
  const now = next ?? kept("theme");
  if (now) document.documentElement.dataset.theme = now;
}

function otherTheme() {
  const dark = document.documentElement.dataset.theme ?? (matchMedia("(prefers-color-scheme: dark)").matches ? "dark" : "light");
  theme(dark === "dark" ? "light" : "dark");
}

function help() {
  const rows = [
    ["s", "find a job"], ["/", "filter"], ["r", "refresh"], ["t", "light or dark"], ["?", "this list"],
    ["word", "the row contains the word"], ["field:value", "the field has that value"], ['field:"two words"', "a value with spaces"],
    ["leased:>5m", "leased for more than 5 minutes; < means less"], ["order_id:17", "the job has that argument, as in the search"],
  ];
  dialog.replaceChildren(el("h2", { id: "question" }, "Keys and filters"),
    el("dl", {}, rows.map(([key, what]) => [el("dt", {}, el("code", {}, key)), el("dd", {}, what)])),
    el("div", { class: "bar" }, button("Close", () => dialog.close())));
  dialog.showModal();
}

const focus = (id) => () => document.getElementById(id).focus();
const keys = { s: focus("search"), "/": focus("filter"), r: renew, t: otherTheme, "?": help };

document.addEventListener("keydown", (event) => {
  if (event.ctrlKey || event.metaKey || event.altKey || dialog.open || /^(INPUT|SELECT|TEXTAREA)$/.test(event.target.tagName) || !keys[event.key]) return;
  event.preventDefault();
  keys[event.key]();
});
document.getElementById("theme").addEventListener("click", otherTheme);
document.getElementById("help").addEventListener("click", help);
const interval = document.getElementById("refresh");
interval.value = kept("refresh") ?? interval.value;
interval.addEventListener("change", () => { keep("refresh", interval.value); renew(); });
theme();
