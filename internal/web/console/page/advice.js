import { bars } from "./charts.js";
import { copied } from "./copy.js";
import { finding, findingList } from "./findings.js";
import { button, el, note, plural, span } from "./show.js";

const expanded = new Set(); // labels of the findings whose details are open, which a refresh must not close

// measured shows what the broker has measured of a group, and the settings that suit that.
export function measured({ redelivered, job_times: times, measured_s: since, advice }) {
  const causes = redelivered.filter((r) => r.n !== "0").map((r) => [r.cause, r.n]);
  const card = (title, remark, ...content) => el("div", { class: "chart" },
    el("div", { class: "chart-head" }, el("h3", {}, title), el("span", { class: "dim" }, remark)), content);
  return [
    el("h2", {}, `Measured in the last ${span(since)}`),
    el("div", { class: "charts" },
      card("Job time", advice ? plural(advice.measured.acks, "job") : "", advice
        ? [bars(times.map((t) => [t.name, t.n])), percentiles(advice.measured)] : note("No job was acked.")),
      card("Redeliveries", "by cause", causes.length ? bars(causes) : note("No job was delivered again."))),
    advice ? adviceOf(advice) : "",
  ];
}

function percentiles(m) {
  const times = [["median", m.p50_ms], ["99%", m.p99_ms], ["99.9%", m.p99_9_ms], ["longest", m.longest_ms]];
  return el("div", { class: "legend" }, times.map(([name, ms]) => el("span", {}, `${name} `, el("b", {}, span(ms / 1000)))));
}

function adviceOf(a) {
  const enough = a.measured.acks >= a.acks_needed;
  return [
    el("h2", {}, "Advice"),
    findingList(
      a.findings.map((n) => expandable("warn", n.label, n.summary, el("p", {}, n.text), n.command ? command(n.command) : "")),
      a.changes.map((c) => expandable("dim", `--${c.flag}`, [`change from ${c.is} to `, el("b", {}, c.to_be)], el("p", {}, c.why))),
      !enough && finding("dim", "Too few jobs", `Advice on the lease length needs ${plural(a.acks_needed, "acked job")}.`),
      enough && !a.command && finding("dim", "Settings", "The current settings suit these times.")),
    a.command ? command(a.command) : "",
  ];
}

function expandable(level, label, summary, ...details) {
  const ontoggle = ({ target }) => (target.open ? expanded.add(label) : expanded.delete(label));
  return finding(level, label, el("details", { open: expanded.has(label), ontoggle }, el("summary", {}, summary), details));
}

function command(text) {
  const code = el("pre", {}, text);
  return el("div", { class: "bar command" }, code, button("Copy", () => copied(code)));
}
