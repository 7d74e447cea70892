import { done } from "./actions.js";
import { act, ask, confirmed, run } from "./ask.js";
import { blockedBy } from "./blocked.js";
import { bodyOf, textOf } from "./body.js";
import { delayedButtons } from "./delayed.js";
import { deadButtons, retryNowButton } from "./failed.js";
import { address } from "./place.js";
import { signalButton, wakeButton } from "./resume.js";
import { may } from "./rights.js";
import { ago, button, consumerName, due, el, jobName, messageLink, note, number, plural, span, table, taskLink } from "./show.js";
import { stepsOf } from "./steps.js";

// message is the story of one message.
export async function message(query) {
  const m = await ask("message", query);
  const facts = [
    ["topic", [el("a", { href: address("topics", { topic: m.topic }) }, m.topic), `, queue ${m.queue}, offset ${m.offset}`]],
    ["sent", ago(m.sent)], ["state", { delayed: "delayed", "taken back": "recalled, replaced or purged" }[m.state]], ["due", m.name && due(m.due)], ["key", m.key],
    ["task or tag", m.groups.length ? taskLink(m.groups[0].group, m.tag) : m.tag], ["order key", m.order_key], ["unique key", m.unique_key],
    ["parent", m.parent && [messageLink(m.parent), m.dead_parent ? el("span", { class: "warn" }, " is dead, and continues only if you retry it") : ""]],
    ["groups that you may not see", m.hidden_groups && String(m.hidden_groups)],
    ...Object.entries(m.properties).filter(([name]) => !m.parent || name !== "leasemq-parent"),
  ].filter(([, value]) => value);
  const filtered = m.groups.find((g) => g.steps && (g.steps.long || query.q) && !g.steps.error)?.steps;
  return {
    filter: filtered && { fields: filtered.steps.fields, rows: [...filtered.steps.rows, ...filtered.children.rows] },
    title: ["Message ", el("code", {}, m.id)], actions: m.name ? delayedButtons(m.topic, m) : [],
    content: [el("dl", {}, facts.map(([name, value]) => [el("dt", {}, name), el("dd", {}, value)])),
      el("h2", {}, "Payload"), bodyOf(m, query, "payload", `api/body?id=${m.id}`),
      m.groups.map((g) => ofGroup(m, g, query)), done(m.actions)],
    soon: m.groups.some((g) => g.state === "running"), // its output is live
  };
}

const endings = {
  dropped: "The job was not done: it was a dead letter that was removed, or its message was damaged or deleted.",
  skipped: "The group's tag filter excludes the message, or the group started or was reset past it.",
  ended: "The group has finished with the job, but the broker does not know whether it was done.",
};

function ofGroup(m, g, query) {
  const cancel = async () => {
    if (!await confirmed(`Cancel message ${jobName(m)} for ${g.group}? The group will not receive it again.`, "Cancel it", true)) return;
    run(async () => {
      const { cancelled } = await act("cancel", { id: m.id, group: g.group });
      return cancelled ? `cancelled message ${jobName(m)} for ${g.group}` : `the job ${jobName(m)} had already ended`;
    }, `Cancel of ${jobName(m)}`);
  };
  const cancels = ["waiting", "running", "suspended"].includes(g.state) && (may("cancel group", g.group) || may("cancel topic", m.topic));
  const buttons = g.state === "dead" ? deadButtons(g.group, m) : cancels ? button("Cancel", cancel, "danger") : [];
  return el("section", { "data-key": g.group }, [
    el("h2", {}, el("a", { href: address("group", { group: g.group }) }, g.group), `: ${g.state_name}`, g.consumer ? [" to ", consumerName(g.consumer), ` for ${span(g.since_s)}`] : ""),
    el("div", { class: "bar" }, g.state_name === "retrying" ? retryNowButton(g.group, m) : "", wakeButton(m, g), signalButton(m, g), buttons),
    endings[g.ending] ? el("p", { class: "dim" }, endings[g.ending]) : "",
    g.holdup ? el("p", { class: "warn" }, `The job does not start, because ${g.holdup}`) : "",
    blockedBy(g.group, g.blocked_by),
    g.progress ? el("p", {}, g.progress, el("span", { class: "dim" }, ` ${span(g.noted_s)} ago`)) : "",
    lastRunOf(g), countsOf(g), nextAttemptOf(g), stepsOf(m, g), outputOf(m, g), resultOf(m, g, query),
    g.traceback ? [el("h3", {}, "Traceback of the last failure"), textOf(g.traceback, `${m.id} ${g.group} traceback`)] : "",
    g.attempts.length ? [el("h3", {}, "Attempts that did not succeed"), table([
      { title: "attempt", class: "number", cell: (a) => number(a.number) }, { title: "ended", cell: (a) => ago(a.ended) },
      { title: "how", cell: (a) => a.end }, { title: "error", class: "text", cell: (a) => a.error },
      { title: "consumer", cell: (a) => consumerName(a.consumer) }, { title: "ran", class: "number", cell: (a) => span(a.ran_s) },
    ], g.attempts)] : "",
  ]);
}

function lastRunOf(g) {
  const ran = g.ran_s || g.ran_on ? ["The last attempt ran", g.ran_s ? ` for ${span(g.ran_s)}` : "", g.ran_on ? [" on ", consumerName(g.ran_on)] : "", "."] : "";
  return g.ended_at || ran ? el("p", {}, g.ended_at ? ["Ended ", ago(g.ended_at), ". "] : "", ran) : "";
}

function countsOf(g) {
  if (g.attempt === null) return el("p", { class: "dim" }, "The broker does not know how many attempts the job had.");
  const counts = `${plural(g.attempt, "attempt")}, ${plural(g.failures, "failure")}`;
  if (g.failures_before_retry) return el("p", {}, `${plural(g.failures_before_retry, "failure")} before the job was retried; since then ${counts}`);
  return g.attempt ? el("p", {}, counts) : "";
}

const noLimit = 255;

function nextAttemptOf(g) {
  if (g.state_name !== "retrying") return "";
  const at = new Date(Date.now() + g.left_s * 1000).toISOString();
  const limit = g.max_failures === noLimit ? "The group has no limit on failures" : `The group gives up after ${plural(g.max_failures ?? 0, "failure")}`;
  return el("p", {}, "The next attempt is due ", due(at), ". ", g.max_failures ? `${limit}; a task's own retries can end the job sooner.` : "");
}

function outputOf(m, g) {
  if (!g.output && !g.output_stopped) return "";
  return [el("h3", {}, g.state === "running" ? "Live output" : "Output of the last attempt"),
    g.output ? textOf(g.output, `${m.id} ${g.group} output`, "tail") : "", g.output_cut ? note("Only a part of the output is shown.") : "",
    g.output_stopped ? note("The output is cut, because the attempt has produced more than the broker keeps.") : ""];
}

function resultOf(m, g, query) {
  if (g.result_lost) return el("p", { class: "warn" }, `The result is not available: ${g.result_lost}`);
  const href = `api/result?${new URLSearchParams({ id: m.id, group: g.group })}`;
  return g.result ? [el("h3", {}, g.ending ? "Result" : "Result from before the group's reset"), bodyOf(g.result, query, "result", href)] : "";
}
