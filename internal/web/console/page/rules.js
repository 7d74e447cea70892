// The settings of a group, and those of its order keys.

import { act, confirmed, run } from "./ask.js";
import { showForm } from "./forms.js";
import { may } from "./rights.js";
import { button, el, note, number, span, table } from "./show.js";

// settingsOf shows the settings of a group with their sources, and the buttons that change them.
export function settingsOf(group, rows) {
  const columns = [
    { title: "setting", cell: (s) => s.name },
    { title: "value", cell: (s) => [s.default ? s.value : el("b", {}, s.value), s.workers ? el("div", { class: "dim" }, `workers: ${s.workers}`) : ""] },
    { title: "source", cell: (s) => s.source || "-" },
    { title: "meaning", class: "text", cell: (s) => s.meaning },
    may("manage group", group) && { title: "", class: "actions", cell: (s) => [
      s.source === "operator" ? button("Hand back", () => handBack(group, s)) : "", " ", button("Change", () => change(group, s)),
    ] },
  ].filter(Boolean);
  return [
    el("h2", {}, "Settings"),
    note("Bold values differ from the default. An operator's value overrides that of the workers until it is handed back."),
    el("div", { class: "rules" }, table(columns, rows)),
  ];
}

function change(group, s) {
  showForm(`Change ${s.name} of ${group}`, {
    path: "set-rule", submit: "Change", fixed: { group, rule: s.flag }, fields: [s.field], values: { [s.flag]: s.typed },
    done: (_, values) => `${s.name} of ${group} is now ${values[s.flag]}`,
  });
}

async function handBack(group, s) {
  const effect = !s.workers ? `No running worker declares it, so it stays ${s.value} until one does.`
    : s.workers === s.value ? `Their value is ${s.value} too.` : `It changes from ${s.value} to ${s.workers}.`;
  if (!await confirmed(`Let the workers of ${group} decide ${s.name} again? ${effect}`, "Hand back")) return;
  run(async () => {
    await act("hand-back", { group, rule: s.flag });
    return `the workers of ${group} decide ${s.name} again`;
  }, `Hand-back of ${s.name}`);
}

// ownKeys lists the order keys that have limits of their own, or a pause.
export function ownKeys(group, list) {
  if (!list.found) return "";
  const limit = (text) => text || el("span", { class: "dim" }, "the group's");
  const pause = (k) => el("span", { class: "warn" }, k.pause_left_s ? `for ${span(k.pause_left_s)} more` : "until it is resumed");
  const columns = [
    { title: "order key", class: "text", cell: (k) => k.key },
    { title: "max leased", cell: (k) => limit(k.running) },
    { title: "max rate", cell: (k) => limit(k.rate) },
    { title: "budget", cell: (k) => [limit(k.budget), k.booked === "0" ? "" : el("div", { class: "dim" }, `${number(k.booked)} booked`)] },
    { title: "paused", cell: (k) => (k.paused ? pause(k) : el("span", { class: "dim" }, "no")) },
    { title: "leased", class: "number", cell: (k) => number(k.leased) },
    { title: "backlog", class: "number", cell: (k) => number(k.backlog) },
  ];
  return [
    el("h2", {}, "Keys with limits of their own"),
    table(columns, list, "", { rest: `leasemq group keys ${group} lists all of them.` }),
    note(el("code", {}, `leasemq group key ${group} KEY`), " changes the limits of a key, and pauses or resumes it."),
  ];
}
