// A column of a table that draws each row as a bar on a common time axis.

import { el, span } from "./show.js";

const units = [[1, "ms", [1, 2, 5, 10, 20, 50, 100, 200]], [1000, "s", [0.5, 1, 2, 5, 10, 15, 30]], [60e3, "min", [1, 2, 5, 10, 15, 30]],
  [3600e3, "h", [1, 2, 3, 6, 12]], [86400e3, "d", [1, 2, 5, 10, 20, 50, 100, 200, 500]]];
const scales = units.flatMap(([ms, unit, counts]) => counts.map((count) => ({ tickMs: count * ms, count, unit })));
const maxTicks = 5;

// timeColumn returns the column for rows that have the fields began and took_s. classOf gives the class of a row's bar.
export function timeColumn(rows, classOf) {
  const startOf = (x) => Date.parse(x.began), lengthOf = (x) => Math.max(x.took_s, 0) * 1000;
  const known = rows.filter((x) => x.began);
  if (!known.length) return false;
  const start = Math.min(...known.map(startOf)), total = Math.max(1, ...known.map((x) => startOf(x) + lengthOf(x) - start));
  const { tickMs, count, unit } = scales.find((s) => total <= s.tickMs * maxTicks) ?? scales.at(-1);
  const share = (ms) => `${ms * 100 / total}%`;
  // The page's policy forbids the attribute "style", but not the property.
  const styled = (node, style) => { Object.assign(node.style, style); return node; };
  const labels = Array.from({ length: Math.floor(total / tickMs) + 1 },
    (_, i) => styled(el("span", {}, i ? `${i * count} ${unit}` : "0"), { left: share(i * tickMs) }));
  const cell = (x) => {
    if (!x.began) return "";
    const text = `began after ${span((startOf(x) - start) / 1000)}, at ${x.began.replace("T", " ").replace("Z", " UTC")}`;
    const bar = styled(el("i", { class: classOf(x) }), { left: share(startOf(x) - start), width: share(lengthOf(x)) });
    return styled(el("div", { class: "track", role: "img", title: text }, bar), { backgroundSize: share(tickMs) });
  };
  return { title: "time", head: el("div", { class: "ticks" }, labels), class: "axis", cell };
}
