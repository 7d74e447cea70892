// Questions to the broker, and to people.

import { el, setClock } from "./show.js";
import { renew } from "./place.js";
import { watchLeader } from "./leader.js";
import { askLogin, checkUser, explainLogin } from "./login.js";
import { say, unsay } from "./notice.js";

const dialog = document.getElementById("dialog");

const patienceMs = 60_000; // longer than the console works on a request
const slowMs = 2000;

export function ask(path, query = {}, signal = undefined) {
  return request(`api/${path}?${new URLSearchParams(query)}`, { signal }, "the broker does not answer");
}

const acting = new Map(); // the actions without an answer yet

// act sends an action, unless the same one is under way. It says waiting while the answer is late.
export function act(path, query, waiting = "waiting for the broker ...") {
  const body = new URLSearchParams(query), key = `${path}?${body}`;
  if (!acting.has(key)) {
    const slow = setTimeout(() => say(waiting), slowMs);
    const options = { method: "POST", headers: { "X-Leasemq-Console": "1" }, body };
    acting.set(key, request(`api/${path}`, options, "The broker did not answer, so the outcome is unknown.").finally(() => {
      clearTimeout(slow);
      acting.delete(key);
      unsay(waiting);
    }));
  }
  return acting.get(key);
}

async function request(url, options, unanswered) {
  try {
    const signal = AbortSignal.any([AbortSignal.timeout(patienceMs), options.signal].filter(Boolean));
    const response = await fetch(url, { ...options, signal });
    if (response.status === 401 && options.method === "POST") throw loginHasEnded(response);
    return await answer(response);
  } catch (error) {
    throw error.status ? error : new Error(unanswered);
  }
}

// loginHasEnded returns the error of an action that needs a login. Its caller reports it and refreshes the page, which
// brings the form. The response names a user only if the console has passed the action on to the broker.
function loginHasEnded(response) {
  const text = response.headers.has("X-Leasemq-User") ? "Your login ended during the action, so its outcome is unknown."
    : "Your login had ended, so the action was not carried out.";
  explainLogin(text);
  return Object.assign(new Error(text), { status: 401 });
}

// actionsReported waits until all actions have an answer, and their callers have reported it.
async function actionsReported() {
  while (acting.size) {
    await Promise.allSettled(acting.values());
    await new Promise((resolve) => setTimeout(resolve));
  }
}

// askInParts calls each for the parts of an answer that is a stream, or once for any other answer.
export async function askInParts(path, query, signal, each) {
  const response = await fetch(`api/${path}?${new URLSearchParams(query)}`, { signal });
  if (!response.headers.get("Content-Type")?.startsWith("application/jsonl")) return each(await answer(response));
  await checkUser(response);
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = "", chunk = await reader.read(); !chunk.done; chunk = await reader.read()) {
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
  if (response.status === 401) await actionsReported();
  await checkUser(response);
  if (response.status === 401) askLogin();
  if (!response.ok) throw Object.assign(new Error(result.error), { status: response.status });
  return result;
}

// run does something, says what came of it, and shows the page again. subject says what a failure is about.
export async function run(what, subject) {
  try {
    say(await what());
  } catch (error) {
    say(subject ? `${subject}: ${error.message}` : error.message, true);
  }
  renew();
}

// confirmed asks before something is done that cannot be undone.
export function confirmed(question, button, danger) {
  return asked(question, button, { danger });
}

// openDialog shows a form, and calls onclose when the user has left it. It returns false instead if another dialog is
// open, which the user has chosen while this one waited for the broker.
export function openDialog(form, onclose) {
  if (dialog.open) {
    say("The previous request was dropped, because another dialog is open.", true);
    return false;
  }
  dialog.replaceChildren(form);
  // The close event of the previous dialog can arrive after this one has opened.
  dialog.onclose = () => { if (!dialog.open) onclose?.(); };
  dialog.showModal();
  return true;
}

const isShown = (form) => dialog.open && dialog.contains(form);

// prepared returns what load(signal) gets from the broker for a question or a form. Meanwhile, a dialog shows text. If
// the user leaves that, the request is cancelled, and the result is undefined.
export async function prepared(text, load) {
  const request = new AbortController();
  const form = el("form", { class: "waiting" }, el("p", { id: "question", role: "status" }, text),
    el("div", { class: "bar" }, el("button", { type: "button", onclick: () => dialog.close() }, "Back")));
  if (!openDialog(form, () => request.abort())) return undefined;
  const [{ value, reason }] = await Promise.allSettled([load(request.signal)]);
  if (!isShown(form)) return undefined;
  dialog.close();
  if (reason) throw reason;
  return value;
}

// A dialog belongs to its page.
addEventListener("hashchange", () => { if (!document.getElementById("login")) dialog.close(); });

// submitDialog calls send for the form of a dialog, and closes the dialog if that succeeds. Otherwise the error goes into
// the node problem. The user may leave the dialog meanwhile, so the error then becomes a notice about subject.
export async function submitDialog(form, problem, subject, send) {
  try {
    await send();
    if (isShown(form)) dialog.close();
  } catch (error) {
    if (isShown(form) && error.status !== 401) problem.textContent = error.message;
    else say(`${subject}: ${error.message}`, true);
    if (error.status === 401) renew();
  }
}

// asked shows a question. The answer is what was written in the field or, without one, true. It is undefined if the user
// leaves. With send, the answer is what send makes of the text. If that fails, the question stays open with the text.
export function asked(question, button, { danger, field, value, subject = button, send = (text) => text } = {}) {
  return new Promise((resolve) => {
    const input = field && el("input", { value, autofocus: true, autocomplete: "off", required: true });
    const problem = el("p", { class: "bad", role: "alert" });
    const onsubmit = async (event) => {
      event.preventDefault();
      let answer;
      await submitDialog(form, problem, subject, async () => { answer = input ? await send(input.value) : true; });
      if (answer !== undefined) resolve(answer);
    };
    const form = el("form", { onsubmit },
      el("p", { id: "question" }, question), input && [el("label", {}, field, " ", input), problem],
      el("div", { class: "bar" },
        el("button", { type: "button", autofocus: !input, onclick: () => dialog.close() }, "Back"),
        el("button", { class: danger ? "danger" : "main" }, button)));
    if (!openDialog(form, () => resolve(undefined))) resolve(undefined);
  });
}
