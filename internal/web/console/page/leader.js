// On a node of a cluster, the page asks every second whether there is a leader, whatever its refresh interval is.

import { renew } from "./place.js";

let watching = false, missing = false;

// watchLeader begins to poll if a response comes from a node of a cluster. While there is no leader, each poll sends
// the event "noleader" with the reason. The page is refreshed as soon as there is one again.
export function watchLeader(response) {
  if (!response.headers.has("X-Leasemq-Cluster")) return;
  missing ||= response.status === 503;
  if (!watching) setTimeout(poll, 1000);
  watching = true;
}

async function poll() {
  if (!document.hidden) {
    const reason = await whyNoLeader(), recovered = missing && !reason;
    missing = !!reason;
    if (reason) dispatchEvent(new CustomEvent("noleader", { detail: reason }));
    else if (recovered) renew();
  }
  setTimeout(poll, 1000);
}

async function whyNoLeader() {
  try {
    return (await (await fetch("api/leader", { signal: AbortSignal.timeout(5000) })).json()).error;
  } catch {
    return "the broker does not answer";
  }
}
