// The worker of protocol.test.ts. A job's tag selects its handler. It runs one job at a time, so a job that is done
// shows that the handlers before it have stopped.

import { once } from "node:events";
import { type Handler, type Job, Postpone, work } from "../src/leasemq-work.ts";

let previous: Job | undefined;

const handlers: Record<string, Handler> = {
  pid: () => process.pid,
  echo(job) {
    job.emit(job.body.subarray(0, 100));
    return job.body;
  },
  describe: (job) => ({ ...job, body: job.body.toString().length, token: typeof job.token }),
  nothing() {},
  notJson: () => 1n,
  throwLong() {
    throw new TypeError("x".repeat(3 << 20));
  },
  throwNull: () => Promise.reject(null),
  postpone(job) {
    if (job.attempt === 1) throw new Postpone(1);
    return [job.attempt, job.failures];
  },
  async failOnce(job) {
    const proceed = job.attempt === 1 && once(process, "SIGUSR2");
    job.emit(`attempt ${job.attempt}`);
    if (!proceed) return [job.failures, ...job.saved];
    await job.checkpoint(Uint8Array.of(0xff, 7));
    await proceed;
    throw new Error("try again");
  },
  async returnWhenStopped(job) {
    job.emit("started");
    if (job.attempt === 1) await once(job.signal, "abort");
    return job.attempt;
  },
  async useFinishedJob() {
    previous?.emit("late");
    previous?.progress("late");
    await previous?.checkpoint("late");
  },
};

const rules = { "max-failures": 2, "back-off": "none" };
await work({ topic: "cases", group: "cases", rules }, async (job) => {
  try {
    return await handlers[job.tag]?.(job);
  } finally {
    previous = job;
  }
});
console.log("shut down gracefully");
