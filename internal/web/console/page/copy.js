import { say } from "./notice.js";

// copied does without navigator.clipboard, which browsers do not have over plain HTTP.
export function copied(node) {
  getSelection().selectAllChildren(node);
  const done = document.execCommand("copy");
  if (done) getSelection().removeAllRanges(); // the page is not refreshed while text is marked
  say(done ? "copied" : "the text is selected: copy it with the keyboard");
}
