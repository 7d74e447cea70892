// Charts of the last hour, drawn by uPlot. They outlive each refresh of the page, so that the cursor stays where it is.

import { change } from "./place.js";
import { el, number, perSecond, placeholderFor, span } from "./show.js";

const height = 150;
const minSpan = 120; // seconds on the time axis of a broker that has just started
const whole = [1, 2, 5].flatMap((n) => Array.from({ length: 13 }, (_, power) => n * 10 ** power)).sort((a, b) => a - b);
const durations = [0.25, 0.5, 1, 2, 5, 10, 15, 30, 60, 120, 300, 600, 900, 1800, 3600, 7200, 21600, 43200,
  ...whole.map((days) => days * 86400)];
const compact = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 }).format;

const kinds = [
  { title: "Backlog", words: number, tick: compact, steps: whole, least: 4, series: [
    { column: "backlog", label: "backlog", color: "series" }, { column: "retrying", label: "retrying", color: "warn" }] },
  { title: "Throughput", words: perSecond, tick: compact, least: 1, series: [
    { column: "done", label: "done/s", color: "good" }, { column: "failed", label: "failed attempts/s", color: "bad" }] },
  { title: "Wait time", words: span, tick: roundSpan, steps: durations, least: 1, series: [
    { column: "wait_s", label: "oldest ready job", color: "series" }] },
];

const attempts = { title: "Attempts per minute", words: number, tick: compact, steps: whole, least: 4, series: [
  { column: "done", label: "done", color: "good" }, { column: "failed", label: "failed or lost", color: "bad" }] };

let made, ofTask;

// charts shows the timeline of a group, or of all groups. query.span selects the period.
export function charts(data, query) {
  if (!data) return "";
  made ??= kinds.map(makeChart);
  const now = Date.now() / 1000;
  const from = now - Math.min(data.span_s, Math.max(data.age_s[0], minSpan));
  for (const chart of made) chart.show(data, from, now);
  made[0].remark.replaceChildren(outlookOf(data.outlook, "clears in "));
  const period = (text, value) => el("button", {
    type: "button", "aria-pressed": String((query.span ?? "") === value), onclick: () => change({ span: value }),
  }, text);
  const young = data.age_s[0] < data.span_s * 0.95;
  return el("section", { class: "history", "aria-label": "History" },
    el("div", { class: "charts" }, made.map((chart) => placeholderFor(chart.node))),
    el("div", { class: "period" },
      young ? el("span", { class: "dim" }, `History began ${span(data.age_s[0])} ago`) : "",
      period("10 min", "10m"), period("1 hour", "")));
}

// minutesOf returns how many of the 60 minutes of a task to show, if the broker has counted for the given seconds.
const minutesOf = (counted) => Math.min(Math.max(Math.ceil(counted / 60) + 1, 10), 60);

// attemptChart shows the attempts of a task in each minute, oldest first.
export function attemptChart(done, failed, counted) {
  ofTask ??= makeChart(attempts);
  const now = Date.now() / 1000, n = minutesOf(counted);
  const data = { age_s: Array.from({ length: n }, (_, i) => (n - 1 - i) * 60), done: done.slice(-n), failed: failed.slice(-n) };
  ofTask.show(data, now - data.age_s[0], now);
  return el("div", { class: "charts" }, placeholderFor(ofTask.node));
}

// attemptBars is attemptChart for a table, with the failed attempts on top of the done ones.
export function attemptBars(done, failed, counted) {
  const n = minutesOf(counted), [good, bad] = [done.slice(-n), failed.slice(-n)];
  const peak = Math.max(...good.map((x, i) => x + bad[i])), width = 100 / n;
  if (!peak) return "";
  const heightOf = (x) => (x ? Math.max(x * 21 / peak, 1.5) : 0); // a single failure must be visible
  const bars = (values, base) => values.map((x, i) => (x ? `M${i * width},${24 - base(i)}v-${heightOf(x)}h${width * 0.8}v${heightOf(x)}z` : "")).join("");
  const chart = svg("svg", { class: "sparkline", viewBox: "0 0 100 24", role: "img", "aria-label": `up to ${number(peak)} attempts per minute` });
  chart.append(svg("path", { class: "good", d: bars(good, () => 0) }), svg("path", { class: "bad", d: bars(bad, (i) => heightOf(good[i])) }));
  return chart;
}

// outlookOf says when a backlog will be gone.
export function outlookOf({ trend, clears_in_s: left }, prefix = "") {
  if (trend === "shrinking") return el("span", { class: "good" }, prefix, left < 10 ? `${Math.ceil(left)} s` : span(left));
  if (trend === "growing") return el("span", { class: "warn" }, "growing");
  return el("span", { class: "dim" }, trend ? "not shrinking" : prefix ? "" : "-");
}

function makeChart({ title, words, tick, steps, least, series }) {
  const values = series.map(() => el("b"));
  const remark = el("span"), when = el("span", { class: "dim" }), area = el("div", { class: "plot", role: "img" });
  const node = el("div", { class: "chart" },
    el("div", { class: "chart-head" }, el("h2", {}, title), remark), area,
    el("div", { class: "legend" }, series.map((s, i) => el("span", {}, el("i", { class: s.color }), `${s.label} `, values[i])), when));
  const axis = {
    stroke: colorOf("dim"), font: "12px system-ui, sans-serif",
    grid: { stroke: colorOf("dim", 0.15), width: 1 }, ticks: { show: false },
  };
  let range = [0, 1];
  const showValues = ({ cursor, data }) => {
    const i = cursor.idx ?? data[0].length - 1;
    values.forEach((value, n) => { value.textContent = data[n + 1][i] == null ? "-" : words(data[n + 1][i]); });
    when.textContent = cursor.idx == null ? "" : clock(data[0][i], true);
  };
  const plot = new uPlot({
    width: 300, height, padding: [10, 20, 0, 0], legend: { show: false },
    cursor: { y: false, drag: { x: false }, sync: { key: "history" }, points: { size: 6 } },
    scales: { x: { range: () => range }, y: { range: (_, __, max) => [0, Math.max(max * 1.1, least)] } },
    axes: [
      { ...axis, size: 24, space: (u) => (range[1] - range[0] < 180 || u.width > 600 ? 72 : 44), grid: { show: false },
        values: (_, times, __, ___, step) => times.map((t) => clock(t, step < 60)) },
      { ...axis, size: 48, space: 28, incrs: steps, values: (_, ticks) => ticks.map((n) => tick(n)) },
    ],
    series: [{}, ...series.map(({ color }) => ({
      stroke: colorOf(color), fill: colorOf(color, 0.12), width: 1.5, points: { show: (u) => u.data[0].length < 3 },
    }))],
    hooks: { setCursor: [showValues], setData: [showValues] },
  }, [[], ...series.map(() => [])], area);
  new ResizeObserver(() => area.clientWidth && plot.setSize({ width: area.clientWidth, height })).observe(area);
  const show = (data, from, now) => {
    range = [from, now];
    plot.setData([data.age_s.map((age) => now - age), ...series.map((s) => data[s.column])]);
    const peaks = series.map((s) => `${s.label} up to ${words(Math.max(...data[s.column]))}`);
    area.ariaLabel = `${title}: ${peaks.join(", ")}`;
  };
  return { node, remark, show, plot };
}

// A canvas cannot use the style sheet, so it takes its colors from an element that does.
const probe = document.body.appendChild(el("i", { hidden: true }));

function colorOf(className, alpha = 1) {
  return () => {
    probe.className = className;
    return getComputedStyle(probe).color.replace(")", `, ${alpha})`);
  };
}

function clock(seconds, withSeconds) {
  return new Date(seconds * 1000).toTimeString().slice(0, withSeconds ? 8 : 5);
}

function roundSpan(seconds) {
  const [size, unit] = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]].find(([size]) => seconds >= size) ?? [1, "s"];
  return seconds ? `${Number((seconds / size).toFixed(2))} ${unit}` : "0";
}

function redraw() {
  for (const chart of [...made ?? [], ofTask]) chart?.plot.redraw(false);
}

matchMedia("(prefers-color-scheme: dark)").addEventListener("change", redraw);
new MutationObserver(redraw).observe(document.documentElement, { attributeFilter: ["data-theme"] });

function svg(name, attributes) {
  const node = document.createElementNS("http://www.w3.org/2000/svg", name);
  for (const [key, value] of Object.entries(attributes)) node.setAttribute(key, value);
  return node;
}

// sparkline is a small chart for a table. It is plain SVG, because a page may have 200 of them.
export function sparkline(values) {
  if (!(values?.length > 1)) return "";
  const peak = Math.max(...values), scale = Math.max(peak, 10); // a few jobs must not look like a mountain
  const points = values.map((n, i) => `${(i * 100 / (values.length - 1)).toFixed(1)},${(23 - n * 22 / scale).toFixed(1)}`);
  const chart = svg("svg", { class: "sparkline", viewBox: "0 0 100 24", role: "img", "aria-label": `up to ${number(peak)}` });
  chart.append(svg("polygon", { points: `0,23 ${points.join(" ")} 100,23` }), svg("polyline", { points: points.join(" ") }));
  return chart;
}

// bars compares a few labelled counts.
export function bars(rows) {
  const most = Math.max(1, ...rows.map(([, n]) => Number(n)));
  return el("div", { class: "bars" }, rows.map(([label, n]) => {
    const bar = el("i");
    bar.style.width = `${Number(n) * 100 / most}%`;
    return [el("span", { class: "dim" }, label), el("span", {}, Number(n) ? bar : ""), el("span", {}, number(n))];
  }));
}
