// The line that tells the user what came of an action.

const notice = document.getElementById("notice");

export function say(text, bad = false) {
  notice.replaceChildren(...[text].flat());
  notice.className = bad ? "bad" : "";
}

// unsay clears the line, unless another text has replaced this one.
export function unsay(text) {
  if (notice.textContent === text) say("");
}
