import { perSecond } from "./show.js";

const span = 10_000; // ms over which rates are taken
let of, samples = [];

// rates gives how much the counters of a page grow in a second. It remembers those of the last seconds, and of one page.
export function rates(page, counters) {
  const now = { at: performance.now(), counters };
  if (of !== page) [of, samples] = [page, []];
  while (samples.length > 1 && samples[1].at < now.at - span) samples.shift();
  const before = samples.find((sample) => now.at - sample.at >= 900);
  if (samples.length === 0 || now.at - samples.at(-1).at >= 900) samples.push(now);
  // known is the broker's own newest rate, if there is one. It stands in while the page has none.
  const rate = (name, known) => {
    const grown = before?.counters[name] === undefined ? -1n : BigInt(counters[name]) - BigInt(before.counters[name]);
    if (grown >= 0n) return perSecond(Number(grown) * 1000 / (now.at - before.at)); // below 0: the broker was restarted
    return typeof known === "number" ? perSecond(known) : "-";
  };
  rate.unknown = !before;
  return rate;
}
