import { copied } from "./copy.js";
import { button, el, number, span } from "./show.js";

// measured is what the broker has measured of a group, and the settings that suit that.
export function measured({ redelivered, measured_s: since, advice }) {
  const causes = redelivered.filter((r) => r.n !== "0").map((r) => `${number(r.n)} ${r.cause}`);
  return [
    el("h2", {}, "Measured"),
    el("p", {}, `Given out again in the last ${span(since)}: ${causes.join(", ") || "no message"}.`),
    advice ? adviceOf(advice) : el("p", {}, "No message was acked in this time, so nothing is known of the work."),
  ];
}

function adviceOf(a) {
  return [
    a.sentences.map((text) => el("p", {}, text)),
    a.changes.map((c) => el("p", {}, el("code", {}, `--${c.flag}`), ` is ${c.is} and should be `, el("b", {}, c.to_be), `. ${c.why}`)),
    a.notes.map((n) => [el("p", {}, n.text), n.command ? command(n.command) : ""]),
    a.command ? [el("p", {}, "To change the settings:"), command(a.command)] : a.measured.acks >= a.acks_needed ? el("p", {}, "The settings suit that.") : "",
  ];
}

function command(text) {
  const code = el("pre", {}, text);
  return el("div", { class: "bar command" }, code, button("Copy", () => copied(code)));
}
