// A refresh replaces the nodes of a page. This file keeps the focus, and a click, with what the user has chosen.

import { say } from "./notice.js";

const main = document.getElementById("main"), dialog = document.getElementById("dialog");

// placeOf tells a node from the others of the page: by its section, its table, its row and its column.
function placeOf(node) {
  const dataOf = (selector) => node.closest(selector)?.dataset ?? {};
  return [dataOf("section").key, dataOf(".list").name, dataOf("tr").key, dataOf("td, th").title, node.tagName, node.id].join("\n");
}

const purposeOf = (node) => `${placeOf(node)}\n${node.getAttribute("href") ?? node.textContent}`;
const focusKeyOf = (node) => (node.dataset.toggle ? `${placeOf(node)}\n${node.dataset.toggle}` : purposeOf(node));

const controls = "a, button, input, select, summary, pre";
const containers = "tr[data-key], .list, section[data-key], #actions, #tools, #top";
let focused; // the last node of the page that had the focus, with its key and the places of its containers

main.addEventListener("focusin", ({ target }) => {
  const places = [];
  for (let node = target.closest(containers); node; node = node.parentElement.closest(containers)) places.push(placeOf(node));
  focused = { node: target, key: target.matches(controls) && focusKeyOf(target), places };
});

// restoreFocus focuses the successor of the node that had the focus. Without one, it takes the nearest container and
// never another button, which the next key would press.
function restoreFocus() {
  const find = (selector, keyOf, key) => [...main.querySelectorAll(selector)].find((node) => keyOf(node) === key && node.checkVisibility());
  const control = focused.node.isConnected ? focused.node : find(controls, focusKeyOf, focused.key);
  const target = control ?? focused.places.map((place) => find(containers, placeOf, place)).find(Boolean) ?? main;
  if (!control) target.tabIndex = -1;
  target.focus({ preventScroll: true });
}

// The page can be refreshed behind a dialog, and the browser then has nothing to return the focus to.
dialog.addEventListener("close", () => {
  const isLost = document.activeElement === document.body || dialog.contains(document.activeElement);
  if (focused && isLost && !dialog.open) restoreFocus();
});

const reactionMs = 700; // for this long after a refresh, a click may be meant for what was there before
let layouts = []; // where the buttons were before each recent refresh
const isRecent = (layout) => performance.now() < layout.until;
const guarded = "main button:not(th *, .release *)";

// keepAim calls replace, which may change any part of the page. isRefresh says that the address is the same.
export function keepAim(replace, isRefresh) {
  const hadFocus = main.contains(document.activeElement);
  const buttons = [...main.querySelectorAll(guarded)].map((node) => ({ purpose: purposeOf(node), box: node.getBoundingClientRect() }));
  replace();
  layouts = isRefresh ? [...layouts.filter(isRecent), { buttons, scrollY, until: performance.now() + reactionMs }] : [];
  if (focused && hadFocus && !main.contains(document.activeElement)) restoreFocus();
}

// hasReplacedAnother reports whether a recent refresh has put a button where another one was. Rows stay in place under
// the pointer, but it may have been on its way to them.
function hasReplacedAnother(button, { clientX: x, clientY }) {
  return layouts.filter(isRecent).some((layout) => {
    const y = clientY + scrollY - layout.scrollY;
    const before = layout.buttons.find(({ box }) => box.left <= x && x < box.right && box.top <= y && y < box.bottom);
    return before && before.purpose !== purposeOf(button);
  });
}

// The second click of a double click is ignored too, because it would hit whatever the first has put there.
addEventListener("click", (event) => {
  const button = event.target.closest(`${guarded}, dialog button`);
  if (!button || event.detail === 0) return; // 0: the keyboard
  if (event.detail === 1 && !(main.contains(button) && hasReplacedAnother(button, event))) return;
  event.preventDefault();
  event.stopPropagation();
  if (event.detail === 1) say("Nothing was done, because the page has just changed under the pointer.", true);
}, true);

let click; // see clickEnded

main.addEventListener("pointerdown", (event) => {
  if (event.button === 0 && event.target.closest("a, button")) click ??= Promise.withResolvers();
});

for (const type of ["pointerup", "pointercancel", "contextmenu", "blur"]) {
  addEventListener(type, () => {
    if (click) setTimeout(click.resolve); // the event "click" comes first
    click = undefined;
  });
}

// clickEnded waits while a link or a button is pressed. The browser drops a click whose node is replaced halfway.
export const clickEnded = () => click?.promise;
