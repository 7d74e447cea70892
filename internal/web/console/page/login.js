// Where the broker has users, whoever uses the page logs in. The browser keeps a cookie that the page can't read.

import { lastSaid, say } from "./notice.js";
import { address, renew } from "./place.js";
import { el } from "./show.js";

const dialog = document.getElementById("dialog"), out = document.getElementById("logout");
const otherTabs = new BroadcastChannel("logout");
let shownUser; // for whom the page has got data; "" if the broker has no users

function post(path, query) {
  return fetch(`api/${path}?${new URLSearchParams({ at: location.host + location.pathname })}`,
    { method: "POST", headers: { "X-Leasemq-Console": "1" }, body: new URLSearchParams(query), signal: AbortSignal.timeout(path === "logout" ? 5000 : 60_000) });
}

let reloading; // a promise that never settles, from the moment at which the page has been told to load again
let explanation; // see explainLogin

// explainLogin sets what the next login form says about the user's last action. Others may see it, so it names no job.
export function explainLogin(text) {
  explanation = text;
}

// forget loads the overview, so that nothing stays of what the page has shown or cached, or of the user's address. state
// becomes that of the history's entry.
function forget(state = null) {
  document.body.hidden = true; // loading may take long
  history.replaceState(state, "", address(""));
  location.reload();
  reloading ??= new Promise(() => {});
  return reloading;
}

// interruption returns what a user needs to continue after a login has ended without a logout.
function interruption(user) {
  const why = dialog.open ? "Your login ended while a dialog was open, so nothing came of that dialog." : "Your login has ended.";
  return { interrupted: { user, hash: location.hash, said: lastSaid(), why: explanation ?? why } };
}

// resume returns to the page that was shown when the login ended.
function resume({ hash, said }) {
  history.replaceState(history.state, "", hash || address(""));
  dispatchEvent(new Event("hashchange"));
  say(said.text, said.bad);
}

// checkUser shows for whom a response is. If the login has ended, or is now that of another user, the page forgets all.
// Only the same user gets its address back. Each entry of the browser's history names its user, so the same holds after
// Back and in a restored tab.
export async function checkUser(response) {
  if (reloading) await reloading;
  const hasEnded = response.status === 401;
  const name = hasEnded ? undefined : response.headers.get("X-Leasemq-User") ?? (response.ok ? "" : shownUser);
  if (!hasEnded && name === undefined) return;
  const previous = [history.state?.user, shownUser].find((user) => user !== undefined && user !== name);
  if (previous !== undefined) await forget(hasEnded ? interruption(previous) : null);
  const interrupted = history.state?.interrupted;
  if (history.state?.user !== name) history.replaceState({ user: name }, "");
  if (interrupted && !hasEnded && [name, ""].includes(interrupted.user)) resume(interrupted);
  shownUser = name;
  out.hidden = !name;
  out.title = out.textContent = `log out ${name ?? ""}`;
}

// askLogin shows the form, unless it is there.
export function askLogin() {
  if (document.getElementById("login")) return;
  const wrong = el("p", { class: "bad", role: "alert" }), why = history.state?.interrupted?.why;
  const user = el("input", { name: "user", autocomplete: "username", autofocus: true, required: true, autocapitalize: "none", spellcheck: "false" });
  const password = el("input", { name: "password", type: "password", autocomplete: "current-password", required: true });
  const button = el("button", { class: "main" }, "Log in");
  const form = el("form", { id: "login", method: "dialog" },
    why ? el("p", { class: "warn", role: "alert" }, why) : "",
    el("p", { id: "question" }, "Log in as a user of the broker."), el("label", {}, "User ", user), el("label", {}, "Password ", password), wrong,
    el("div", { class: "bar" }, button));
  form.addEventListener("submit", async (event) => {
    event.preventDefault();
    button.disabled = true;
    try {
      const response = await post("login", { user: user.value, password: password.value });
      if (response.ok) {
        form.remove();
        dialog.close();
        renew();
      } else {
        wrong.textContent = (await response.json()).error;
        password.select();
      }
    } catch {
      wrong.textContent = "the broker does not answer";
    }
    button.disabled = false;
  });
  dialog.onclose = () => { if (!dialog.open) form.remove(); }; // the event may belong to the previous question
  dialog.replaceChildren(form);
  if (!dialog.open) dialog.showModal();
}

out.addEventListener("click", async () => {
  const response = await post("logout").catch(() => {});
  if (!response?.ok) return say("You are still logged in, because the broker did not answer. Try again.", true);
  otherTabs.postMessage("");
  forget();
});
otherTabs.addEventListener("message", () => forget());
