import { ask } from "./ask.js";
import { bytes, el, figure, note, number, span, table } from "./show.js";

// cluster shows the nodes as the leader sees them.
export async function cluster() {
  const { nodes, leader_changes: changes, commit_time_s: commit } = await ask("cluster");
  const leader = nodes.find((n) => n.role === "leader");
  if (!leader) return { title: "Cluster", content: note("This is a single broker, not a node of a cluster.") };
  const reachable = nodes.filter((n) => n.role !== "unreachable").length;
  const lag = (n) => (n.position === "0" ? "unknown" : [bytes(n.lag_bytes), n.lag_s ? `, ${span(n.lag_s)}` : ""]);
  const clock = (n) => `${n.clock_skew_s < 0 ? "-" : "+"}${span(Math.abs(n.clock_skew_s))}`;
  const problems = (n) => (n.problems.length ? el("span", { class: "bad" }, n.problems.join(", ")) : "-");
  return {
    title: "Cluster",
    top: el("div", { class: "figures" },
      figure("nodes reachable", `${reachable} of ${nodes.length}`, undefined, reachable < nodes.length ? "bad" : undefined),
      figure("term", number(leader.term)),
      figure("leader changes", number(changes)),
      figure("mean commit time", `${(commit * 1000).toFixed(1)} ms`)),
    content: [
      table([
        { title: "node", cell: (n) => [n.name, el("div", { class: "dim" }, n.addr)] },
        { title: "role", cell: (n) => n.role },
        { title: "version", cell: (n) => n.version || "unknown" },
        { title: "term", class: "number", cell: (n) => number(n.term) },
        { title: "lag", class: "number", cell: lag },
        { title: "silent for", class: "number", cell: (n) => (n === leader ? "-" : span(n.silent_s)) },
        { title: "clock", class: "number", cell: (n) => (n === leader || n.role === "unreachable" ? "-" : clock(n)) },
        { title: "problems", cell: problems },
      ], nodes),
      note("Lag and clock are relative to the leader. Leader changes and commit time count from the start of its process."),
    ],
  };
}
