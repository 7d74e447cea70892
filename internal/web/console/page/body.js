// The body of one message: formatted JSON, text, or a hex dump.

import { copied } from "./copy.js";
import { change } from "./place.js";
import { button, bytes, el, escaped, invisible, note } from "./show.js";

const maxMarks = 20_000; // colored or escaped pieces; a body with more is shown without them
const maxIndent = 24;

// bodyOf shows the body of a message, or a result: noun says which, and href is its download. With query.raw, JSON is
// shown as it was sent.
export function bodyOf(m, query, noun, href) {
  const file = el("a", { href, download: true }, `download ${bytes(m.bytes)}`);
  if (m.hex) {
    return [el("pre", { tabindex: "0", class: "hex" }, m.hex),
      el("p", { class: "bar" }, el("span", { class: "dim" }, `The ${noun} is binary.`), file, cutNote(m))];
  }
  if (m.body === null) return note(`The ${noun} is no longer stored.`);
  if (m.body === "") return note(`The ${noun} is empty.`);
  const body = el("pre", { tabindex: "0", "data-name": href });
  body.append(...(m.json && !query.raw ? formatted(m.body) : marked(m.body)));
  return [body, el("p", { class: "bar" }, button("Copy", () => copied(body)),
    m.json ? button(query.raw ? "Format" : "Show as sent", () => change({ raw: query.raw ? "" : "1" })) : "",
    file, cutNote(m))];
}

function cutNote(m) {
  return m.cut ? el("span", { class: "warn" }, "Only the beginning is shown.") : "";
}

// textOf shows a text such as a traceback. Its name lets it keep its scroll position when the page is refreshed.
export function textOf(text, name, kind) {
  const pieces = el("span");
  pieces.append(...marked(text));
  return el("pre", { tabindex: "0", class: kind, "data-name": name }, pieces);
}

// marked labels control characters without changing the text, which users copy from the page.
function marked(text) {
  const pieces = text.split(new RegExp(`(${invisible.source})`, "u"));
  if (pieces.length > maxMarks) return [text];
  return pieces.map((piece, i) => {
    if (i % 2 === 0) return piece;
    const mark = el("span", { class: "control", "data-code": escaped(piece) });
    mark.textContent = piece;
    return mark;
  });
}

// formatted indents valid JSON, or the beginning of it. It copies the tokens, because JSON.parse would round large
// numbers and drop repeated keys.
function formatted(json) {
  const tokens = json.match(/"(?:[^"\\]|\\.)*"?|[{[]\s*[}\]]|[{}[\],:]|[^\s"{}[\],:]+/gs) ?? [];
  const plain = tokens.length > maxMarks;
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, maxIndent))}`;
  const pieces = tokens.map((token, i) => {
    if (token === "{" || token === "[") { depth++; return token + newline(); }
    if (token === "}" || token === "]") { depth--; return newline() + token; }
    if (token === ",") return token + newline();
    if (token === ":") return ": ";
    if (/^[{[]/.test(token)) return token[0] + token.at(-1);
    if (plain) return token;
    const piece = el("span", { class: tokens[i + 1] === ":" ? "series" : token[0] === '"' ? "good" : "warn" });
    piece.append(...marked(token));
    return piece;
  });
  return plain ? [pieces.join("")] : pieces;
}
