// What the user may do. It only decides which buttons a page offers: the broker checks each action itself.

import { ask } from "./ask.js";

let patterns;

// loadRights asks for the rights if they are unknown, or if again is set.
export async function loadRights(again) {
  if (again || !patterns) patterns = await ask("rights");
}

// may reports whether the user has a right, such as "manage group", for a name or, without a name, for any.
export function may(right, name) {
  const matches = (pattern) => new RegExp(`^${pattern.replaceAll(".", "\\.").replaceAll("?", ".").replace(/\*+/g, ".*")}$`).test(name);
  return (patterns[right] ?? []).some((pattern) => !name || matches(pattern));
}
