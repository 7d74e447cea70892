import { ask } from "./ask.js";
import { largestBacklogs } from "./blocked.js";
import { chooser, noGroup } from "./choice.js";
import { messages, note } from "./show.js";
import { leftOut, storedMessages } from "./topics.js";

// ready is what the consumers of a group get next.
export async function ready(query) {
  const r = await ask("ready", query);
  if (!r.group) return noGroup("Ready");
  return {
    title: r.topic ? `Ready: ${messages(r.ready)} of ${r.topic} for ${r.group}` : `${r.group} has read no topic yet`,
    top: note(r.keys ? "A fair group sorts its jobs by order key. The list has the messages that it has not sorted yet."
      : "The messages that consumers get next. Viewing does not consume them.",
      r.later === "0" ? "" : ` The list leaves out ${messages(r.later)} that will be retried.`, leftOut(r.unreadable)),
    filter: r.list, choice: [chooser("group", r.choices, r.group), chooserOfTopic(r)], chosen: { group: r.group, topic: r.topic },
    content: [
      storedMessages(r.list, query.q ? "no message matches" : r.keys ? "all messages are sorted" : "no new message is ready"),
      largestBacklogs(r.group, r.keys),
    ],
  };
}

function chooserOfTopic({ group, topics, topic }) {
  return topics.rows.length > 1 ? chooser("topic", topics, topic, { group }) : "";
}
