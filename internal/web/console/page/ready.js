import { ask } from "./ask.js";
import { largestBacklogs } from "./blocked.js";
import { chooser, noGroup } from "./choice.js";
import { messages, note } from "./show.js";
import { hiddenFrom, leftOut, storedMessages } from "./topics.js";

// ready is what the consumers of a group can get now, from all of its topics or from one.
export async function ready(query) {
  const r = await ask("ready", query);
  if (!r.group) return noGroup("Ready");
  const several = r.topics.found > 1, topic = r.topic || (several ? "all topics" : r.topics.rows[0]?.name);
  const topics = { rows: [{ name: "" }, ...r.topics.rows], found: r.topics.found + 1 };
  const isWhole = !r.leader_is_old && (r.topic || !r.hidden?.length);
  const empty = query.q ? "no message matches" : isWhole ? "no message is ready" : "no message can be listed";
  return {
    title: topic ? `Ready: ${messages(r.ready)} of ${topic} for ${r.group}` : `${r.group} has read no topic yet`,
    top: note("The messages that consumers can get now. Viewing does not consume them.",
      r.filtered ? " The count includes messages that the group's tag filter will skip, and the list does not." : "",
      r.leader_is_old ? " Until the cluster's leader is upgraded, the list lacks retried, released and formerly blocked jobs." : "",
      r.topic ? "" : hiddenFrom(r.hidden), leftOut(r.unreadable)),
    filter: r.list, chosen: { group: r.group },
    choice: [chooser("group", r.choices, r.group), several ? chooser("topic", topics, r.topic, { group: r.group }) : ""],
    content: [storedMessages(r.list, empty), largestBacklogs(r.group, r.keys)],
  };
}
