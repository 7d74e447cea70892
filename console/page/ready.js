import { ask } from "./ask.js";
import { chooser, noGroup } from "./choice.js";
import { messages, note } from "./show.js";
import { storedMessages } from "./topics.js";

// ready is what the consumers of a group get next.
export async function ready(query) {
  const r = await ask("ready", query);
  if (!r.group) return noGroup("Ready");
  return {
    title: r.topic ? `Ready: ${messages(r.ready)} of ${r.topic} for ${r.group}` : `${r.group} has read no topic yet`,
    top: note("What consumers get next: the first 10 of each queue. Looking takes none.",
      r.later === "0" ? "" : ` ${messages(r.later)} were given back, and come again beside these.`),
    filter: r.list, choice: [chooser("group", r.choices, r.group), chooserOfTopic(r)],
    content: storedMessages(r.list.rows, query.q ? "no message fits" : "no new message waits"),
  };
}

function chooserOfTopic({ group, topics, topic }) {
  return topics?.length > 1 ? chooser("topic", topics, topic, { group }) : "";
}
