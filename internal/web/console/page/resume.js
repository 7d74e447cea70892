// The buttons that let a job with steps continue. m is the message, and g its job in one group.

import { act, ask, confirmed, prepared, run } from "./ask.js";
import { showForm } from "./forms.js";
import { may } from "./rights.js";
import { button, el, jobName, number, plural } from "./show.js";

// signalButton sends a signal to a job that has steps and has not finished.
export function signalButton(m, g) {
  if (!g.steps || (g.ending && g.state !== "dead") || !may("signal topic", m.topic)) return "";
  return button("Send signal", () => showForm(`Send signal to job ${jobName(m)}`, {
    path: "signal", submit: "Send", fixed: { id: m.id, group: g.group },
    values: { name: g.steps.signal, key: g.steps.needs_key ? `console-${Date.now().toString(36)}` : "" },
    fields: [
      { name: "name", label: "name", required: true, hint: "the name of the signal that the job waits for" },
      { name: "value", label: "value", lines: 5, hint: 'JSON of the type that the job expects, such as "yes", true or {"by": "ann"}' },
      { name: "key", label: "key", hint: "tells repeated signals apart; the first signal with a name and a key wins" },
    ],
    check: ({ value }) => !value.trim() && "Enter a value. If the job expects none, enter null.",
    done: ({ duplicate }, { name }) => (duplicate
      ? `The job ${jobName(m)} already has the signal ${name}, and keeps its first value. A further signal needs a new key.`
      : `Stored the signal ${name} for job ${jobName(m)}.${g.state === "dead" ? " Retry the job, so that it reads the signal." : ""}`),
  }), g.steps.signal ? "main" : undefined);
}

// wakeButton ends the sleep of a job.
export function wakeButton(m, g) {
  return g.steps?.sleeps && may("manage group", g.group) ? button("Wake", () => run(async () => {
    if (!await confirmed(`End the sleep of job ${jobName(m)} in ${g.group}? It continues with its next step at once.`, "Wake it")) return "";
    const { woken } = await act("wake", { id: m.id, group: g.group });
    return woken ? `Woke the job ${jobName(m)}.` : `The job ${jobName(m)} was no longer sleeping.`;
  }, `Wake of ${jobName(m)}`), "main") : "";
}

// retryFromButton retries a dead job from the step s, after it has shown what the job forgets.
export function retryFromButton(m, g, s) {
  if (!s.step || ["signal", "child", "rewind"].includes(s.kind) || !may("manage group", g.group)) return "";
  const which = { id: m.id, group: g.group, step: s.step };
  const line = (...text) => el("span", { class: "line" }, text);
  return button("Retry from here", () => run(async () => {
    const forgotten = await prepared("Reading the steps ...", (signal) => ask("forgotten", which, signal));
    if (!forgotten) return "";
    const { steps, signals, children, warning } = forgotten;
    const question = [
      el("b", {}, `Retry the job from the step "${s.step}"?`), line(`job: ${jobName(m)}`),
      line("It forgets these steps: ", listOf(steps)),
      signals.length ? line("It forgets these signals, which must be sent again: ", listOf(signals)) : "",
      g.steps.unread ? line(`It keeps ${plural(g.steps.unread, "unread signal")}, which a repeated wait may read.`) : "",
      children ? line(`Children that are sent again: ${number(children)}. Those that the job still awaits are cancelled first.`) : "",
      line(el("span", { class: "warn" }, warning)),
    ];
    if (!await confirmed(question, "Forget and retry", true)) return "";
    await act("retry-from-step", which);
    return `Retried the job ${jobName(m)} from the step "${s.step}".`;
  }, `Retry of ${jobName(m)}`));
}

function listOf(names, most = 20) {
  return `${names.slice(0, most).join(", ")}${names.length > most ? ` and ${number(names.length - most)} more` : ""}.`;
}
