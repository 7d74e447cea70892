// Findings are short labelled items about what needs attention.

import { address } from "./place.js";
import { clockTime, el, number, plural, taskLink } from "./show.js";

// finding is one item. level is "bad", "warn" or "dim".
export function finding(level, label, ...text) {
  return el("li", { class: `is-${level}` }, el("b", { class: level }, label), el("div", {}, text));
}

export function findingList(...items) {
  const shown = items.flat().filter(Boolean);
  return shown.length ? el("ul", { class: "findings", "aria-label": "Findings" }, shown) : "";
}

// failuresOf is the page that shows why a group's attempts fail.
export function failuresOf(g) {
  if (g.failing_tasks) return address("tasks", { group: g.group });
  return address(g.retrying === "0" && g.failed !== "0" ? "failed" : "retrying", { group: g.group });
}

// The kinds are those of findings.go. filter selects the affected groups in the overview.
const kinds = {
  failing: {
    level: "bad", label: "Failing", filter: "failing:yes", page: failuresOf,
    text: (g) => `${plural(g.failed_last_minute, "failed attempt")} in the last minute, ${number(g.retrying)} retrying`,
  },
  retrying: {
    level: "warn", label: "Retrying", filter: "retrying:>9 failing:no", page: (g) => address("retrying", { group: g.group }),
    text: (g) => `${plural(g.retrying, "job")} in back-off`,
  },
  disk: {
    level: "warn", label: "Full disk", filter: "disk:yes", page: failuresOf,
    text: () => "jobs start slowly while attempts keep failing, and not at all when the log has no room",
  },
  memory: {
    level: "warn", label: "Memory limit", filter: "memory:yes", page: failuresOf,
    text: () => "new jobs wait, because retrying jobs fill their share of the broker's memory",
  },
  holdup: {
    level: "warn", label: "Held up", filter: "held_up:yes",
    page: (g) => address("ready", { group: g.group }), text: (g) => g.held_up_text,
  },
  stalled: {
    level: "warn", label: "Stalled", filter: "stalled:>0", page: (g) => address("consumers", { group: g.group }),
    text: (g) => `${plural(g.stalled, "consumer")} without progress`,
  },
  unattended: {
    level: "warn", label: "No consumers", filter: "consumers:0 ready:>0 paused:no",
    page: (g) => address("ready", { group: g.group }), text: (g) => `${plural(g.ready, "job")} ready`,
  },
  paused: {
    level: "warn", label: "Paused", filter: "paused:yes",
    page: (g) => address("group", { group: g.group }), text: (g) => `${plural(g.ready, "job")} ready`,
  },
  suspects: {
    level: "warn", label: "Suspects", filter: "suspects:>0", page: (g) => address("group", { group: g.group }),
    text: (g) => `${plural(g.suspects, "job")} lost a worker twice, and each must run alone in a consumer`,
  },
  rate: {
    level: "dim", label: "Rate limit", filter: "rate:yes",
    page: (g) => address("ready", { group: g.group }), text: (g) => `${plural(g.ready, "job")} held up by max-rate`,
  },
  capped: {
    level: "dim", label: "Lease limit", filter: "capped:yes",
    page: (g) => address("ready", { group: g.group }), text: (g) => `${plural(g.ready, "job")} ready, and a queue is at max-in-flight`,
  },
  blocked: {
    level: "dim", label: "Key limits", filter: "blocked:>0",
    page: (g) => address("blocked", { group: g.group }), text: (g) => `${plural(g.blocked, "job")} blocked by the order or the limit of a key`,
  },
};

// groupFindings returns one item for each kind of problem. On a group's own page, the items leave out its name.
export function groupFindings(findings = [], named = true) {
  return findings.map(({ kind, found, groups }) => {
    const { level, label, filter, page, text } = kinds[kind];
    const links = groups.map((g) => el("span", {}, named ? `${g.group}: ` : "", el("a", { href: page(g) }, text(g))));
    const rest = found > groups.length && el("a", { href: address("", { q: filter }) }, `all ${number(found)} groups`);
    return finding(level, label, links, rest || "");
  });
}

// taskFindings returns the items about tasks that fail often, or that no worker knows.
export function taskFindings(findings = []) {
  return findings.map(({ kind, found, tasks }) => {
    const failing = kind === "failing";
    const lines = tasks.map((t) => el("span", { class: "line" }, taskLink(t.group, t.task, t.topic === t.group ? "" : t.topic),
      failing ? [" since ", clockTime(t.since), `: ${t.error}`] : ": no running worker knows this task"));
    const rest = found > tasks.length ? el("a", { href: address("tasks") }, `${number(found - tasks.length)} more`) : "";
    return finding(failing ? "bad" : "warn", failing ? "Failing tasks" : "Unknown tasks", lines, rest);
  });
}
