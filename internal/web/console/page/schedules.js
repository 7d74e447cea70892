import { act, ask, confirmed, run } from "./ask.js";
import { formButton } from "./forms.js";
import { address } from "./place.js";
import { may } from "./rights.js";
import { ago, button, due, el, note, number, table, taskName, toggle } from "./show.js";

// schedules lists the schedules with their next ticks.
export async function schedules(query) {
  const { list } = await ask("schedules", query);
  const detail = (text, kind = "dim") => (text ? el("div", { class: kind }, text) : "");
  const columns = [
    { title: "schedule", field: "name", class: "text", cell: (x) => [el("span", { class: "task" }, taskName(x.name)),
      detail(x.tag !== x.name && x.tag), detail(x.problem, "bad"), detail(x.undeclared && "No worker declares this schedule.", "warn")] },
    { title: "topic", field: "topic", cell: (x) => el("a", { href: address("topics", { topic: x.topic }) }, x.topic) },
    { title: "when", cell: (x) => [el("code", {}, x.when), detail(x.zone), detail(x.skip_if_open && "skips if open"),
      detail(x.source === "workers" ? "declared by workers" : "set by an operator")] },
    { title: "body", class: "text", cell: (x) => x.body },
    { title: "next tick", field: "next", cell: (x) => (x.paused ? el("strong", {}, "paused") : due(x.next)) },
    { title: "last tick", field: "last", cell: (x) => ago(x.last) },
    { title: "last run", field: "run", cell: (x) => el("span", { class: x.run_level }, x.run || "-") },
    ...["sent", "skipped", "missed"].map((field) => ({ title: field, field, class: "number", cell: (x) => number(x[field]) })),
    { title: "", class: "actions", cell: buttons },
  ];
  return {
    title: "Schedules", filter: list, buttons: may("manage topic") ? formButton("Create schedule", form) : "",
    content: [
      table(columns, list, query.q ? "no schedule matches" : "there are no schedules", { keyOf: (x) => x.name }),
      note("A tick is skipped while the previous job is open, and missed if a later tick was already due. ",
        el("code", {}, "leasemq schedule put"), " changes a schedule."),
    ],
  };
}

function buttons(x) {
  if (!may("manage topic", x.topic)) return "";
  return [
    button("Run now", () => runNow(x)), " ",
    toggle("pause", x.paused ? button("Resume", () => resume(x)) : button("Pause", () => pause(x))), " ",
    button("Delete", () => remove(x), "danger"),
  ];
}

function form({ topics }) {
  return {
    path: "create-schedule", submit: "Create",
    fields: [
      { name: "name", label: "name", required: true },
      { name: "topic", label: "topic", required: true, suggestions: topics },
      { name: "cron", label: "cron expression", hint: "such as 30 2 * * mon-fri, or @daily" },
      { name: "zone", label: "time zone", default: "UTC", hint: "of the cron expression, such as Europe/Berlin" },
      { name: "every", label: "interval", hint: "instead of a cron expression, such as 10m" },
      { name: "skip-if-open", label: "skip if open", default: "no", options: ["no", "yes"],
        hint: "skip a tick while the previous job is unfinished" },
      { name: "body", label: "payload", lines: 3 },
    ],
    more: [
      { name: "key", label: "key" },
      { name: "tag", label: "tag" },
      { name: "order-key", label: "order key" },
      { name: "priority", label: "priority", default: "normal", options: ["high", "normal", "low"] },
      { name: "properties", label: "properties", lines: 2, hint: "one name=value per line" },
    ],
    done: ({ name, next }) => [`Created schedule ${name}. Its first tick is due `, due(next)],
  };
}

async function runNow({ name, topic }) {
  if (await confirmed(`Send the message of schedule ${name} to ${topic} now? Its ticks stay as they are.`, "Run now")) {
    run(async () => `schedule ${name} sent message ${(await act("run-schedule", { name })).id}`);
  }
}

async function pause({ name }) {
  if (await confirmed(`Pause schedule ${name}? The ticks until you resume it will not be sent.`, "Pause")) {
    run(async () => { await act("pause-schedule", { name }); return `schedule ${name} is paused`; });
  }
}

function resume({ name }) {
  run(async () => { await act("resume-schedule", { name }); return `schedule ${name} was resumed`; });
}

async function remove({ name, topic }) {
  if (await confirmed(`Delete schedule ${name}? It will send no more messages to ${topic}.`, "Delete", true)) {
    run(async () => { await act("delete-schedule", { name }); return `schedule ${name} was deleted`; });
  }
}
