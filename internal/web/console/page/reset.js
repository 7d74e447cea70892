import { act, asked, confirmed, run } from "./ask.js";
import { button, number } from "./show.js";

// resetButton has a group go on elsewhere, once it was shown what that does.
export function resetButton(group) {
  return button("Reset position", async () => {
    const would = await asked(`Where should ${group} continue?`, "Preview", {
      field: "earliest, latest, or 2026-12-24 15:00 (UTC):", value: "latest", subject: `Reset of ${group}`,
      send: (to) => act("reset", { group, to, dry: 1 }),
    });
    if (!would || !await confirmed(`${group} to ${told(would)}`, "Reset it", true)) return;
    run(async () => `${group} was reset to ${told(await act("reset", { group, ticket: would.ticket }))}`);
  });
}

function told({ to, again, passed, held, suspended_kept: kept, suspended_ended: ended, deleted }) {
  return `${to}. Messages that come again: ${number(again)}; skipped: ${number(passed)}; taken from consumers: ${number(held)}.` +
    (ended === "0" ? "" : ` Suspended jobs among the skipped, which end without their remaining steps: ${number(ended)}.`) +
    (kept === "0" ? "" : ` Suspended jobs that keep waiting: ${number(kept)}.`) +
    (deleted ? ` Warning: ${deleted}.` : "");
}
