// The worker of subscription.test.ts, which states retries, priorities and schedules.

import { work } from "../src/leasemq-work.ts";

await work(
  {
    topic: "mail",
    group: "mailer",
    rules: { "back-off": "none", "session-timeout": "5m" },
    retries: { fail: 2 },
    priorities: true,
    schedules: [
      { name: "often", everyMs: 1000, tag: "tick", body: "now", priority: "low", skipIfOpen: true },
      { name: "yearly", cron: "30 2 1 1 *", zone: "Europe/Berlin" },
    ],
  },
  (job) => {
    console.log(`${job.tag} ${job.body} ${job.tick?.toISOString()}`);
    if (job.tag === "fail") throw new Error(`attempt ${job.attempt}`);
  },
);
