// The line that tells the user what came of an action.

import { keepInPlace } from "./steady.js";

const notice = document.getElementById("notice");

// The button for new rows sticks below the notice, which can take several lines.
new ResizeObserver(() => document.body.style.setProperty("--notice-height", `${notice.offsetHeight}px`)).observe(notice);

export function say(text, bad = false) {
  keepInPlace(() => notice.replaceChildren(...[text].flat())); // a long text takes several lines
  notice.className = bad ? "bad" : "";
}

// unsay clears the line, unless another text has replaced this one.
export function unsay(text) {
  if (notice.textContent === text) say("");
}

// lastSaid returns what the line shows.
export const lastSaid = () => ({ text: notice.textContent, bad: notice.className === "bad" });
