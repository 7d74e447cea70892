// Forms that send a message, and create a topic or a group.

import { act, ask, openDialog, prepared, submitDialog } from "./ask.js";
import { say } from "./notice.js";
import { address, renew } from "./place.js";
import { may } from "./rights.js";
import { button, el, messageLink } from "./show.js";

const dialog = document.getElementById("dialog");
let lastMessage = { body: '{"hello": "world"}' }; // a test message is often sent again with a small change

export function sendButton(topic) {
  if (!may("send topic", topic)) return "";
  return formButton("Send message", ({ topics }) => ({
    path: "send", submit: "Send", values: { ...lastMessage, ...(topic && { topic }) },
    fields: [
      { name: "topic", label: "topic", required: true, suggestions: topics },
      { name: "body", label: "payload", lines: 7 },
      { name: "key", label: "key", hint: "a business key, such as an order number" },
      { name: "tag", label: "tag", hint: "groups can filter by it" },
      { name: "delay", label: "delay", default: "none", hint: "such as 30s or 2h" },
      { name: "priority", label: "priority", default: "normal", options: ["high", "normal", "low"],
        hint: "high and low need a topic with priorities" },
    ],
    more: [
      { name: "order-key", label: "order key", hint: "an ordered group runs the jobs of one key one at a time" },
      { name: "unique-key", label: "unique key", hint: "a second message with this key is not stored" },
      { name: "properties", label: "properties", lines: 2, hint: "one name=value per line" },
    ],
    done: ({ id, duplicate }, values) => {
      lastMessage = values;
      return [duplicate ? "Nothing was sent, because the unique key belongs to message " : "Sent message ", messageLink(id)];
    },
  }));
}

export function createTopicButton() {
  if (!may("manage topic")) return "";
  return formButton("Create topic", ({ topic }) => ({
    path: "create-topic", submit: "Create",
    fields: [{ name: "name", label: "name", required: true }, ...topic],
    done: ({ name }) => ["Created topic ", el("a", { href: address("topics", { topic: name }) }, name)],
  }));
}

const commonRules = ["from", "invisible", "max-failures", "max-running", "max-rate", "rate-per", "budget", "ordered", "fair"];

export function createGroupButton(topic) {
  if (!may("manage group")) return "";
  return formButton("Create group", ({ topics, group }) => ({
    path: "create-group", submit: "Create", values: { topic },
    fields: [
      { name: "name", label: "name", required: true },
      { name: "topic", label: "topic", suggestions: topics, hint: "the broker keeps its messages for the group from now on" },
      ...commonRules.flatMap((name) => group.filter((f) => f.name === name)),
    ],
    more: group.filter((f) => !commonRules.includes(f.name)),
    done: ({ name }) => ["Created group ", el("a", { href: address("group", { group: name }) }, name)],
  }));
}

export function formButton(title, describe) {
  return button(title, async () => {
    try {
      const forms = await prepared("Loading the form ...", (signal) => ask("forms", {}, signal));
      if (forms) showForm(title, describe(forms));
    } catch (error) {
      say(error.message, true);
    }
  });
}

// showForm stays open if the broker refuses the values, so that the user can correct them. fixed has values without a field.
// check returns what is wrong with the values, if anything.
export function showForm(title, { path, submit, fields, more = [], values = {}, fixed = {}, check, done, subject = title }) {
  const problem = el("p", { class: "bad", role: "alert" }), main = el("button", { class: "main" }, submit);
  const inputs = (list) => el("div", { class: "fields" }, list.map((f) => input(f, values[f.name])));
  const form = el("form", { class: "wide" }, el("h2", { id: "question" }, title), inputs(fields),
    more.length ? el("details", { open: more.some((f) => values[f.name]) }, el("summary", {}, "More options"), inputs(more)) : "",
    el("div", { class: "foot" }, problem, el("div", { class: "bar" }, button("Back", () => dialog.close()), main)));
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    main.disabled = true;
    const given = Object.fromEntries([...form.querySelectorAll("[name]")].map((x) => [x.name, x.value]));
    await submitDialog(form, problem, subject, async () => {
      const wrong = check?.(given);
      if (wrong) throw new Error(wrong);
      say(done(await act(path, { ...given, ...fixed }), given));
      renew();
    });
    main.disabled = false;
  });
  openDialog(form);
}

function input(f, value = "") {
  const id = `field-${f.name}`, shared = { id, name: f.name, "aria-describedby": f.hint ? `${id}-hint` : undefined };
  const text = { ...shared, placeholder: f.default, autocomplete: "off", autocapitalize: "none", spellcheck: "false" };
  let control;
  if (f.options) {
    control = el("select", shared, f.options.map((word) => el("option", { value: word === f.default ? "" : word }, word)));
  } else if (f.lines) {
    control = el("textarea", { ...text, rows: f.lines });
  } else {
    control = el("input", { ...text, required: f.required, list: f.suggestions && `${id}-list` });
  }
  control.value = value;
  return [el("label", { for: id }, f.label), el("div", {}, control,
    f.suggestions ? el("datalist", { id: `${id}-list` }, f.suggestions.map((name) => el("option", { value: name }))) : "",
    f.hint ? el("small", { id: `${id}-hint`, class: "dim" }, f.hint) : "")];
}
