// Where the broker has users, whoever uses the page logs in. The browser keeps a cookie that the page can't read.

import { say } from "./notice.js";
import { address, place, renew } from "./place.js";
import { el } from "./show.js";

const dialog = document.getElementById("dialog"), out = document.getElementById("logout");
const otherTabs = new BroadcastChannel("logout");
let shownUser; // for whom the page has got data; "" if the broker has no users

function post(path, query) {
  return fetch(`api/${path}?${new URLSearchParams({ at: location.host + location.pathname })}`,
    { method: "POST", headers: { "X-Leasemq-Console": "1" }, body: new URLSearchParams(query), signal: AbortSignal.timeout(path === "logout" ? 5000 : 60_000) });
}

// forget loads the page again, so that nothing stays of what it has shown or cached, or of the user's filter and search.
// The promise never settles.
function forget() {
  document.body.hidden = true; // loading may take long
  const [page, query] = place();
  history.replaceState(null, "", page === "search" ? address("") : address(page, { ...query, q: "", by: "", behind: "" }));
  location.reload();
  return new Promise(() => {});
}

// checkUser shows for whom a response is. If the login has ended, or is now that of another user, the page forgets all.
// Each entry of the browser's history names its user, so the same holds after Back and in a restored tab.
export async function checkUser(response) {
  const hasEnded = response.status === 401;
  const name = hasEnded ? undefined : response.headers.get("X-Leasemq-User") ?? (response.ok ? "" : shownUser);
  if (!hasEnded && name === undefined) return;
  if ([shownUser, history.state?.user].some((user) => user !== undefined && user !== name)) await forget();
  if (history.state?.user !== name) history.replaceState({ user: name }, "");
  shownUser = name;
  out.hidden = !name;
  out.title = out.textContent = `log out ${name ?? ""}`;
}

// askLogin shows the form, unless it is there.
export function askLogin() {
  if (document.getElementById("login")) return;
  const wrong = el("p", { class: "bad", role: "alert" });
  const user = el("input", { name: "user", autocomplete: "username", autofocus: true, required: true, autocapitalize: "none", spellcheck: "false" });
  const password = el("input", { name: "password", type: "password", autocomplete: "current-password", required: true });
  const button = el("button", { class: "main" }, "Log in");
  const form = el("form", { id: "login", method: "dialog" },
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
otherTabs.addEventListener("message", forget);
