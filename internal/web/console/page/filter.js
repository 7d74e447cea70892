// The field above a list: words, and field:value with suggestions. What it says is in the address, and the broker's side
// does the choosing.

import { change, place, where } from "./place.js";
import { el, note } from "./show.js";

const input = document.getElementById("filter");
const list = document.getElementById("suggested");
const maxSuggested = 30;

// The names under which fields are suggested, where they differ from the JSON names. See stateNames in filter.go.
const stateNames = { held: "leased", later: "retrying", for_keys: "blocked", failed: "dead", tag: "task" };
let known = { fields: [], rows: [] }, waits;

// suggest offers the fields of the list, and the values that its rows have.
export function suggest(by) {
  known = { ...by, fields: [...new Set(by.fields.map((name) => stateNames[name] ?? name))] };
  offer();
}

// searchNote says that the filter of a list was read as a search.
export function searchNote(shown) {
  return shown?.by === "search" && shown.rows.length ? note("The filter also searched the payloads, keys and tasks.") : "";
}

function offer() {
  const [, before, token] = /^(.*?)((?:[a-z]+:)?(?:"[^"]*|\S*))$/s.exec(input.value);
  const [, field, begun] = /^([a-z]+):"?(.*)$/s.exec(token) ?? [];
  const offers = known.fields.includes(field)
    ? [...new Set(known.rows.map((row) => (field === "task" ? row.tag : row[field])))].filter((value) => typeof value === "string" && value.toLowerCase().startsWith(begun.toLowerCase()))
      .slice(0, maxSuggested).map((value) => where(field, value))
    : known.fields.filter((name) => name.startsWith(token)).map((name) => `${name}:`);
  const texts = offers.map((text) => before + text);
  if (texts.join("\n") !== [...list.children].map((option) => option.value).join("\n")) {
    list.replaceChildren(...texts.map((value) => el("option", { value })));
  }
}

// applyFilter puts what the field shows into the address without waiting for a pause in the typing, and returns it. The
// result is undefined if the page has no field.
export function applyFilter() {
  clearTimeout(waits);
  if (input.hidden) return undefined;
  if (input.value !== (place()[1].q ?? "")) change({ q: input.value, behind: "", by: "" });
  return input.value;
}

input.addEventListener("input", () => {
  offer();
  clearTimeout(waits);
  waits = setTimeout(applyFilter, 300);
});
