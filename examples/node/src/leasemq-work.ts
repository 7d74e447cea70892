// The worker's side of the protocol of `leasemq work --persistent` (docs/reference/work-protocol.md).
// This file imports only modules of Node.js, so you can copy it into your project.

import { connect, type Socket } from "node:net";
import { relative } from "node:path";
import { fileURLToPath } from "node:url";
import { inspect } from "node:util";

/** One attempt at a job. Its methods do nothing once the handler has finished. */
export interface Job {
  /** The message id, which is the same in every attempt. */
  readonly id: string;
  readonly body: Buffer;
  readonly tag: string;
  readonly key: string;
  readonly orderKey: string;
  readonly uniqueKey: string;
  /** The properties that are valid UTF-8. */
  readonly properties: Readonly<Record<string, string>>;
  /** The time for which a schedule sent the job. Other jobs have none. */
  readonly tick: Date | undefined;
  /** The number of deliveries, including this one. */
  readonly attempt: number;
  /** The number of earlier attempts that failed. */
  readonly failures: number;
  /** The fencing token, which is higher for each attempt. */
  readonly token: bigint;
  /** The last checkpoint of an earlier attempt, or an empty buffer. */
  readonly saved: Buffer;
  /** Aborts when the job has to stop. The process is killed if the handler outlasts that by `--kill-after`. */
  readonly signal: AbortSignal;
  /** Appends to the attempt's live output, which holds up to 1 MiB. */
  emit(output: string | Uint8Array): void;
  /** Shows a note in `leasemq lease list`, and restarts `--progress-timeout`. */
  progress(note: string): void;
  /** Durably saves up to 1,024 bytes for the next attempt. Rejects if they were not saved. */
  checkpoint(state: string | Uint8Array): Promise<void>;
}

/**
 * Handles one job. Returning acks the job, unless its signal has aborted. Throwing fails the attempt.
 * The return value is the job's result: a string or bytes are stored unchanged, and other values as JSON.
 */
export type Handler = (job: Job) => unknown;

export interface Subscription {
  topic: string;
  group: string;
  /** The number of jobs that this process handles at the same time. The default is 1. */
  concurrency?: number;
  /** The flags of `leasemq group create` for the group, such as `{ "max-failures": 3 }`. */
  rules?: Record<string, string | number | boolean>;
  /** Limits the retries of jobs by their tag, from 0 to 253. With `{ welcome: 2 }`, such a job is dead at its third failure. */
  retries?: Record<string, number>;
  /** Creates a missing topic with priorities, so that senders can set the parameter `priority`. */
  priorities?: boolean;
  /** The schedules that send jobs to the topic. They are created or replaced at the start, and never deleted. */
  schedules?: Schedule[];
}

/** Makes the broker send a job at each tick of a cron expression or of an interval. The default zone is UTC. */
export type Schedule = {
  /** Identifies the schedule in the whole broker. */
  name: string;
  tag?: string;
  body?: string;
  priority?: "high" | "normal" | "low";
  /** Skips a tick while the job of the previous one is open. Without this field, the schedule keeps its setting. */
  skipIfOpen?: boolean;
} & ({ cron: string; zone?: string; everyMs?: never } | { everyMs: number; cron?: never; zone?: never });

/** Thrown by a handler to make the job dead at once, because a retry cannot succeed. */
export class Reject extends Error {
  override name = "Reject";
}

/** Thrown by a handler to have the job delivered again after a delay. No failure is counted. */
export class Postpone extends Error {
  override name = "Postpone";
  readonly delayMs: number;

  constructor(delayMs: number) {
    if (!(delayMs >= 0 && delayMs <= Number.MAX_SAFE_INTEGER)) throw new RangeError(`invalid delay: ${delayMs} ms`);
    super(`postponed by ${delayMs} ms`);
    this.delayMs = Math.ceil(delayMs);
  }
}

/** Handles jobs until `leasemq work` shuts down gracefully. Exits the process if `leasemq work` dies. */
export async function work(subscription: Subscription, handler: Handler): Promise<void> {
  // Launchers such as npm close the descriptors 3 and 4, but the socket works everywhere.
  const path = process.env.LEASEMQ_WORK_SOCKET;
  if (!path || !process.env.LEASEMQ_WORK_PROTOCOL) {
    console.error("This program is a leasemq worker. Run it with: leasemq work --persistent -- npm start");
    process.exit(2);
  }
  const socket = connect(path).setEncoding("utf8");
  const attempts = new Map<number, Attempt>();
  socket.write(encode(readyLine(subscription)));

  for await (const line of readLines(socket)) {
    switch (line.type) {
      case "job": {
        const attempt = new Attempt(socket, line);
        attempts.set(line.job, attempt);
        void attempt.run(handler).finally(() => attempts.delete(line.job));
        break;
      }
      case "cancel":
        attempts.get(line.job)?.cancel(line.cause);
        break;
      case "saved":
        attempts.get(line.job)?.confirmCheckpoint(line.error);
        break;
      case "stop":
        return;
    }
  }
  process.exit(1); // other workers are about to get the running jobs
}

const MAX_ERROR_BYTES = 255;
const MAX_CHECKPOINT_BYTES = 1024;
const MAX_TRACEBACK_BYTES = 8192;

type BytesField = "body" | "checkpoint" | "tag" | "key" | "order_key" | "unique_key";

interface JobLine extends Partial<Record<BytesField | `${BytesField}_base64`, string>> {
  type: "job";
  job: number;
  id: string;
  attempt: number;
  failures?: number;
  token: string;
  tick?: string;
  properties?: Record<string, string>;
}

type IncomingLine =
  | JobLine
  | { type: "cancel"; job: number; cause: string }
  | { type: "saved"; job: number; error?: string }
  | { type: "stop" };

type OutgoingLine = { type: string; [field: string]: unknown };

class Attempt {
  readonly #socket: Socket;
  readonly #line: JobLine;
  readonly #abort = new AbortController();
  readonly #checkpoints: { resolve: () => void; reject: (error: Error) => void }[] = []; // unanswered, oldest first
  #finished = false;

  constructor(socket: Socket, line: JobLine) {
    this.#socket = socket;
    this.#line = line;
  }

  /** Calls the handler, and reports exactly one outcome. */
  async run(handler: Handler): Promise<void> {
    let outcome: OutgoingLine;
    try {
      const result = await handler(this.#job());
      this.#abort.signal.throwIfAborted(); // the handler may have returned before its work was complete
      outcome = { type: "done", ...resultFields(result) };
    } catch (error) {
      outcome =
        error instanceof Postpone
          ? { type: "postpone", delay_ms: error.delayMs }
          : { type: error instanceof Reject ? "reject" : "fail", ...errorFields(error) };
    }
    this.#send(outcome);
    this.#finished = true;
  }

  cancel(cause: string): void {
    this.#abort.abort(new Error(`the job has to stop: ${cause}`, { cause }));
  }

  confirmCheckpoint(error: string | undefined): void {
    const oldest = this.#checkpoints.shift();
    if (error) oldest?.reject(new Error(`the checkpoint was not saved: ${error}`));
    else oldest?.resolve();
  }

  #job(): Job {
    const line = this.#line;
    const bytes = (field: BytesField) => {
      const base64 = line[`${field}_base64`];
      return base64 ? Buffer.from(base64, "base64") : Buffer.from(line[field] ?? "");
    };
    return {
      id: line.id,
      body: bytes("body"),
      tag: bytes("tag").toString(),
      key: bytes("key").toString(),
      orderKey: bytes("order_key").toString(),
      uniqueKey: bytes("unique_key").toString(),
      properties: line.properties ?? {},
      tick: line.tick ? new Date(line.tick) : undefined,
      attempt: line.attempt,
      failures: line.failures ?? 0,
      token: BigInt(line.token),
      saved: bytes("checkpoint"),
      signal: this.#abort.signal,
      emit: (output) => this.#send({ type: "output", ...dataField("data", output) }),
      progress: (note) => this.#send({ type: "progress", note: note.slice(0, MAX_ERROR_BYTES) }),
      checkpoint: (state) => this.#checkpoint(state),
    };
  }

  async #checkpoint(state: string | Uint8Array): Promise<void> {
    if (this.#finished) return;
    if (Buffer.byteLength(state) > MAX_CHECKPOINT_BYTES) {
      throw new RangeError(`a checkpoint has at most ${MAX_CHECKPOINT_BYTES} bytes`);
    }
    this.#send({ type: "checkpoint", ...dataField("data", state) });
    await new Promise<void>((resolve, reject) => this.#checkpoints.push({ resolve, reject }));
  }

  #send({ type, ...fields }: OutgoingLine): void {
    // A line after the outcome, for example from a forgotten timer, would be a protocol error.
    if (!this.#finished) this.#socket.write(encode({ type, job: this.#line.job, ...fields }));
  }
}

function readyLine({ schedules = [], ...subscription }: Subscription): OutgoingLine {
  return {
    type: "ready",
    subscriptions: [subscription],
    schedules: schedules.map(({ everyMs, skipIfOpen, ...schedule }) => ({
      ...schedule,
      topic: subscription.topic,
      every_ms: everyMs,
      skip_if_open: skipIfOpen,
    })),
  };
}

function encode(line: OutgoingLine): string {
  return `${JSON.stringify(line)}\n`;
}

/** Yields the lines of `leasemq work` until the connection ends or breaks. */
async function* readLines(socket: Socket): AsyncGenerator<IncomingLine> {
  let partial = "";
  try {
    for await (const chunk of socket as AsyncIterable<string>) {
      const lines = chunk.split("\n");
      lines[0] = partial + lines[0];
      partial = lines.pop() ?? "";
      for (const line of lines) yield JSON.parse(line);
    }
  } catch (error) {
    console.error("The connection to leasemq work has failed:", error);
  }
}

function dataField(name: string, data: string | Uint8Array): Record<string, string> {
  return typeof data === "string" ? { [name]: data } : { [`${name}_base64`]: Buffer.from(data).toString("base64") };
}

function resultFields(result: unknown): Record<string, string> {
  if (result === undefined) return {};
  try {
    return dataField(
      "result",
      typeof result === "string" || result instanceof Uint8Array ? result : JSON.stringify(result),
    );
  } catch (error) {
    return { result_error: `the result is not JSON: ${error}` }; // the work is done, so the job must not run again
  }
}

function errorFields(error: unknown): Record<string, unknown> {
  if (!(error instanceof Error)) return { error: inspect(error).slice(0, MAX_ERROR_BYTES) };
  return {
    error: String(error).slice(0, MAX_ERROR_BYTES),
    traceback: inspect(error).slice(-MAX_TRACEBACK_BYTES), // unlike the stack, this ends with the error's cause
    ...placeOf(error),
  };
}

/** Returns the innermost frame of the application, by which the broker groups errors. */
function placeOf(error: Error): { file?: string; line?: number } {
  const frames = String(error.stack).matchAll(/^ +at (?:.*\(|async )?((?:file:\/\/)?\/.*):(\d+):\d+\)?$/gm);
  for (const [, path = "", line] of frames) {
    if (path.includes("/node_modules/")) continue;
    return { file: relative(process.cwd(), path.startsWith("file:") ? fileURLToPath(path) : path), line: Number(line) };
  }
  return {};
}
