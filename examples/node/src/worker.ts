// A worker that shouts a text, one word at a time. Run it with: leasemq work --persistent -- npm start

import { setTimeout as sleep } from "node:timers/promises";
import { type Job, Reject, work } from "./leasemq-work.ts";

const WORD_MS = 200; // stands in for real work, such as a call to a language model

async function shout(job: Job) {
  const words = job.body.toString().toUpperCase().match(/\S+/g);
  if (!words) throw new Reject("the text has no words");
  for (const word of words) {
    job.emit(`${word} `);
    await sleep(WORD_MS, undefined, { signal: job.signal }); // a cancellation ends the wait with an exception
  }
  return { words: words.length };
}

await work({ topic: "texts", group: "shout", concurrency: 4 }, shout);
