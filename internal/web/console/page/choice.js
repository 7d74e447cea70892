import { applyFilter } from "./filter.js";
import { address, place } from "./place.js";
import { el, number, toggle } from "./show.js";

// chooser lets people choose one of the names, of which each has a number of something. The empty name stands for
// all. others is what stays in the address beside the filter.
export function chooser(what, { rows, found }, chosen, others = {}) {
  const choice = el("select", { "aria-label": what, onchange: () => {
    applyFilter();
    const [page, { q }] = place();
    location.hash = address(page, { ...others, [what]: choice.value, q });
  } }, rows.map(({ name, n }) => el("option", { value: name, selected: name === chosen }, name ? `${name} (${number(n)})` : `all ${what}s`)),
  found > rows.length ? el("option", { disabled: true }, `${number(found - rows.length)} more: see ${what === "topic" ? "Topics" : "Overview"}`) : "");
  return toggle(what, choice);
}

// noGroup is shown where there is none to choose.
export function noGroup(title) {
  return { title, content: el("p", { class: "dim" }, "There is no group yet.") };
}
