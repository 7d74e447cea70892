import { ask } from "./ask.js";
import { charts, outlookOf, sparkline } from "./charts.js";
import { failuresOf, finding, findingList, groupFindings, taskFindings } from "./findings.js";
import { createGroupButton, createTopicButton, sendButton } from "./forms.js";
import { address } from "./place.js";
import { rates } from "./rates.js";
import { bytes, count, el, figure, number, perSecond, span, table } from "./show.js";

// overview is what the broker and each group have to do.
export async function overview(query) {
  const answer = await ask("groups", query);
  const { list, figures: f, oldest, findings = [] } = answer;
  const rate = rates("overview", {
    sent: f.messages_sent, done: f.messages_acked, ...Object.fromEntries(list.rows.map((g) => [`of ${g.group}`, g.done])),
  });
  const full = f.disk_reserve_short === "1";
  const failing = list.rows.find((g) => g.failing_tasks) ?? findings.find((x) => x.kind === "failing")?.groups[0];
  const figures = el("div", { class: "figures" },
    stateFigures(f),
    figure("oldest ready", oldest.group ? span(oldest.age_s) : "-",
      oldest.group ? address("ready", { group: oldest.group, topic: oldest.topic }) : undefined),
    figure("sent/s", rate("sent"), address("topics")), figure("done/s", rate("done", answer.charts?.done.at(-1))),
    figure("failed attempts/s", perSecond((f.failed_last_minute ?? 0) / 60),
      failing ? failuresOf(failing) : address("retrying"), failing && "bad"),
    f.cluster_voters ? clusterFigure(f) : "",
    f.standbys ? standbyFigure(f) : "",
    full ? figure("disk left", "full", undefined, "bad") : figure("disk left", bytes(f.disk_left)));
  const said = findingList(
    full && finding("bad", "Disk full", "The disk is full: messages are refused until there is room."),
    answer.kept && finding(full ? "bad" : "warn", "Log kept", `${bytes(answer.kept.bytes)} cannot be deleted: ${answer.kept.why}`),
    taskFindings(answer.task_findings), groupFindings(findings),
    f.standbys && f.standbys_current !== f.standbys && finding("warn", "Standby behind",
      `A standby is ${span(f.standby_lag_ms / 1000)} and ${bytes(f.standby_lag_bytes)} behind. Check its log and its link.`),
    f.replaced && finding("bad", "Replaced",
      "A newer site has replaced this one, which refuses all changes. " +
      "To stop the newer site, give up its data and serve here again, run leasemq broker move --cancel --force."),
    f.handed_over && !f.replaced && finding("bad", "Handed over",
      "The broker has handed over to its standby, and refuses all changes. To call the move off, run leasemq broker move --cancel."),
    !f.handed_over && +f.drain_left_ms > 0 && finding("warn", "Draining",
      `The broker is draining and delivers no messages. Deliveries resume in ${span(f.drain_left_ms / 1000)}.`),
    answer.unread_found > 0 && unreadFinding(answer.unread, answer.unread_found));
  const empty = query.q ? "no group matches" : "There is no group yet. Start a consumer, or create a group.";
  return {
    title: "Overview", actions: [sendButton(), createTopicButton(), createGroupButton()],
    top: [said, figures, charts(answer.charts, query)], filter: list, soon: rate.unknown,
    content: table(columns(list.rows, rate), list, empty, { classOf: (g) => g.failing && "failing", keyOf: (g) => g.group }),
  };
}

// stateFigures counts the jobs in each state, of one group or of all.
export function stateFigures(f, group) {
  const state = (name, n = 0, page, kind) => figure(name, number(n), address(page, { group }), +n > 0 && kind);
  return [
    state("ready", f.ready, "ready"), state("leased", f.leases, "leases"), state("retrying", f.retrying, "retrying", "warn"),
    +f.blocked > 0 ? state("blocked", f.blocked, "blocked") : "",
    +f.suspended > 0 ? state("suspended", f.suspended, "suspended") : "", state("dead", f.dead_letters, "failed", "bad"),
    group ? "" : state("delayed", f.delay_pending, "delayed"),
  ];
}

function columns(rows, rate) {
  const state = (title, field, page, kind) => (
    { title, field, class: "number", cell: (g) => count(g[field], address(page, { group: g.group }), kind) });
  return [
    { title: "group", field: "group", class: "name", cell: nameOf },
    { title: "backlog", class: "trend", cell: (g) => sparkline(g.trend) },
    { title: "clears in", class: "number", cell: (g) => outlookOf(g.outlook) },
    state("ready", "ready", "ready"),
    { title: "wait", field: "oldest", class: "number", cell: (g) => (g.oldest_s ? span(g.oldest_s) : el("span", { class: "dim" }, "-")) },
    state("leased", "held", "leases"),
    state("retrying", "retrying", "retrying", "warn"),
    rows.some((g) => g.blocked !== "0") && state("blocked", "blocked", "blocked"),
    rows.some((g) => g.suspended !== "0") && state("suspended", "suspended", "suspended"),
    state("dead", "failed", "failed", "bad"),
    { title: "done/s", class: "number", cell: (g) => rate(`of ${g.group}`) },
    { title: "failed/s", class: "number", cell: (g) => (g.failed_last_minute === "0" ? el("span", { class: "dim" }, "0")
      : el("a", { href: failuresOf(g), class: g.failing ? "bad" : "warn" }, perSecond(g.failed_last_minute / 60))) },
    state("consumers", "consumers", "consumers"),
  ].filter(Boolean);
}

function nameOf(g) {
  const badge = (text, kind) => [" ", el("span", { class: `badge ${kind}` }, text)];
  return [
    el("a", { href: address("group", { group: g.group }) }, g.group),
    g.failing ? badge("failing", "bad") : "", g.paused ? badge("paused", "warn") : "",
    g.stalled ? badge(`${g.stalled} stalled`, "warn") : "", g.assigned ? badge("assigned", "dim") : "",
    el("div", { class: "dim" }, g.topic),
  ];
}

// unreadFinding names the largest of the topics that have messages, no group and no limit.
function unreadFinding(topics, found) {
  return finding("warn", "Unread topics",
    topics.map((t) => el("a", { href: address("topics", { topic: t.topic }) }, `${t.topic} (${number(t.messages)})`)),
    found > topics.length ? el("a", { href: address("topics", { q: "unread:yes" }) }, `all ${number(found)} topics`) : "",
    el("span", { class: "dim" }, "The broker keeps these messages until a group reads them. Start a consumer, let them expire with ",
      el("code", {}, `leasemq topic update ${topics[0].topic} --max-age 7d`), ", or delete them with ",
      el("code", {}, `leasemq topic purge ${topics[0].topic}`), "."));
}

// standbyFigure shows the lag of the standby that is furthest behind.
function standbyFigure(f) {
  return figure("standby lag", `${span(f.standby_lag_ms / 1000)}, ${bytes(f.standby_lag_bytes)}`, undefined,
    f.standbys_current !== f.standbys && "bad");
}

// clusterFigure leads to the page of the cluster.
function clusterFigure({ cluster_voters: voters, cluster_unreachable: unreachable }) {
  if (unreachable !== "0") return figure("nodes unreachable", number(unreachable), address("cluster"), "bad");
  return figure("cluster nodes", number(voters), address("cluster"));
}
