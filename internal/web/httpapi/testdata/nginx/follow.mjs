// Follows a job's output with a standard EventSource, which must reconnect and stop by itself, and prints what it got.
// Arguments: URL USER:PASSWORD.
import { EventSource } from "eventsource";

const [url, login] = process.argv.slice(2);
const authorization = `Basic ${btoa(login)}`;
const source = new EventSource(url, {
  fetch: (input, init) => fetch(input, { ...init, headers: { ...init.headers, authorization } }),
});
// The library's wait for a reconnection does not keep the process alive.
const keepAlive = setInterval(() => {}, 60_000);
const got = { text: "", end: null, status: null };
source.addEventListener("output", (event) => {
  got.text += JSON.parse(event.data).text;
});
source.addEventListener("restart", () => {
  got.text = "";
});
source.addEventListener("end", (event) => {
  got.end = JSON.parse(event.data);
});
source.addEventListener("error", (event) => {
  got.status = event.code;
  if (source.readyState === EventSource.CLOSED) clearInterval(keepAlive);
});
process.on("exit", () => console.log(JSON.stringify(got)));
