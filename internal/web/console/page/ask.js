// Questions to the broker, and to people.

import { el, setClock } from "./show.js";
import { renew } from "./place.js";
import { watchLeader } from "./leader.js";
import { askLogin, showUser } from "./login.js";

const notice = document.getElementById("notice");
const dialog = document.getElementById("dialog");

export async function ask(path, query = {}) {
  return answer(await fetch(`api/${path}?${new URLSearchParams(query)}`));
}

export async function act(path, query) {
  return answer(await fetch(`api/${path}`, { method: "POST", headers: { "X-Leasemq-Console": "1" }, body: new URLSearchParams(query) }));
}

// askInParts calls each for the parts of an answer that is a stream, or once for any other answer.
export async function askInParts(path, query, signal, each) {
  const response = await fetch(`api/${path}?${new URLSearchParams(query)}`, { signal });
  if (!response.headers.get("Content-Type")?.startsWith("application/jsonl")) return each(await answer(response));
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = "", chunk; !(chunk = await reader.read()).done;) {
    const lines = (rest + chunk.value).split("\n");
    rest = lines.pop();
    for (const part of lines.map((line) => JSON.parse(line))) {
      if (part.error) throw new Error(part.error);
      each(part);
    }
  }
}

let version; // of the page

async function answer(response) {
  if (!response.headers.get("Content-Type")?.startsWith("application/json")) throw new TypeError("it is not the broker that answers");
  watchLeader(response);
  setClock(response.headers.get("Date"));
  const served = response.headers.get("X-Leasemq-Page") ?? version;
  version ??= served;
  if (version !== served) location.reload(); // the broker was updated
  const release = response.headers.get("X-Leasemq-Version");
  if (release) document.getElementById("version").textContent = `leasemq ${release}`;
  const result = await response.json();
  showUser(response.headers.get("X-Leasemq-User"));
  if (response.status === 401) askLogin();
  if (!response.ok) throw new Error(result.error);
  return result;
}

export function say(text, bad = false) {
  notice.replaceChildren(...[text].flat());
  notice.className = bad ? "bad" : "";
}

// run does something, says what came of it, and shows the page anew.
export async function run(what) {
  try {
    say(await what());
  } catch (error) {
    say(error.message, true);
  }
  renew();
}

// confirmed asks before something is done that cannot be undone.
export function confirmed(question, button, danger) {
  return asked(question, button, { danger });
}

// asked shows a question. The answer is what was written in the field or, without one, true; undefined: leave it.
export function asked(question, button, { danger, field, value } = {}) {
  return new Promise((resolve) => {
    const input = field && el("input", { value, autofocus: true, autocomplete: "off" });
    const form = el("form", { method: "dialog", onsubmit: () => resolve(input ? input.value : true) },
      el("p", { id: "question" }, question), input && el("label", {}, field, " ", input),
      el("div", { class: "bar" },
        el("button", { type: "button", autofocus: !input, onclick: () => dialog.close() }, "Back"),
        el("button", { class: danger ? "danger" : "main" }, button)));
    dialog.replaceChildren(form);
    // The close event of the previous question can arrive after this one has opened. After an answer this does nothing.
    dialog.onclose = () => { if (!dialog.open) resolve(undefined); };
    dialog.showModal();
  });
}
