// A client for the broker's HTTP API (docs/http-api.md).
// This file imports only modules of Node.js, so you can copy it into your project.

import { randomUUID } from "node:crypto";
import { buffer } from "node:stream/consumers";
import { setTimeout as sleep } from "node:timers/promises";

export interface SenderOptions {
  /** The address of the API, such as `http://127.0.0.1:7653`. For a cluster, list all nodes. */
  urls: readonly string[];
  user?: string;
  password?: string;
  /**
   * How long a call is repeated while it makes no progress. The default is one minute. Keep it below the time for which
   * the topic remembers unique keys, or a repeated send can store a second job.
   */
  retryForMs?: number;
  /** Is called before each repetition, with the reason. */
  onRetry?: (error: Error) => void;
}

export interface SendOptions {
  /** Sends with the same unique key store one job. The default is a random key, which covers this call's retries. */
  uniqueKey?: string;
  /** Further query parameters, such as `order_key`, `priority`, `delay` or `create`, but not `wait`. */
  parameters?: Record<string, string>;
}

export interface JobRef {
  topic: string;
  id: string;
  /** Is needed only if several groups read the topic. */
  group?: string;
  /** The path that the send has returned. It stays valid when a second group begins to read the topic. */
  path?: string;
}

export type OutputEvent =
  | { type: "output"; data: Buffer }
  /** A new attempt has started. Discard the output so far. */
  | { type: "restart" }
  /** The job has ended. If `incomplete` is true, the broker no longer had all of the output. */
  | { type: "end"; incomplete: boolean };

type Head = Pick<Response, "status" | "headers">;

type ErrorBody = Partial<Record<"code" | "message" | "id" | "ending" | "error" | "shard", string>>;

/** The API, or a proxy in front of it, has answered with an error. */
export class ApiError extends Error {
  override name = "ApiError";
  readonly status: number;
  /** The API's stable name for the error. It is empty if the answer came from a proxy. */
  readonly code: string;
  readonly retryAfterMs: number;
  /** The shard that the key belongs to, if the code is `wrong_shard`. */
  readonly shard: string;

  constructor(response: Response, { code = "", message = response.statusText, error, shard = "" }: ErrorBody) {
    super(`${response.status} ${message}${error ? `: ${error}` : ""}`);
    this.status = response.status;
    this.code = code;
    this.shard = shard;
    this.retryAfterMs = 1000 * Number(response.headers.get("Retry-After")) || 0;
  }
}

/** The job has ended without an ack. */
export class NotDone extends Error {
  override name = "NotDone";
  /** How the job has ended, such as `dead` or `cancelled`. */
  readonly ending: string;

  constructor({ id, ending = "ended", error }: ErrorBody) {
    super(`the job ${id} is ${ending}${error ? `: ${error}` : ""}`);
    this.ending = ending;
  }
}

/** A request got no complete answer. For a send, the job may or may not be stored. */
export class ConnectionError extends Error {
  override name = "ConnectionError";
}

const RETRY_STATUSES = [429, 502, 503, 504];
const FIRST_BACK_OFF_MS = 100;
const MAX_BACK_OFF_MS = 5_000;
const RESULT_WAIT = "30s";
const MAX_SILENCE_MS = 45_000; // longer than RESULT_WAIT, and than the 15 s between the comments of an idle stream

/** Sends jobs and follows them. Each call is repeated, at the next node, after an outage or a broken connection. */
export class Sender {
  readonly #options: SenderOptions;
  readonly #urls: URL[];
  #node = 0;

  constructor(options: SenderOptions) {
    this.#options = options;
    this.#urls = options.urls.map((url) => new URL(url.endsWith("/") ? url : `${url}/`));
    if (this.#urls.length === 0 || this.#urls.some((url) => !/^https?:$/.test(url.protocol))) {
      throw new TypeError(`the API's address must be like http://127.0.0.1:7653, not "${options.urls}"`);
    }
  }

  /** Stores one job. After an error the job may still be stored, so send it again only with the same unique key. */
  async send(topic: string, body: string | Uint8Array, options: SendOptions = {}): Promise<JobRef> {
    const key = options.uniqueKey ?? randomUUID();
    const query = new URLSearchParams(options.parameters);
    // Without this mark, a random key would belong to one shard, and the others would refuse it.
    if (options.uniqueKey === undefined) query.append("property", `leasemq-generated-key=${key}`);
    const path = `v1/topics/${encodeURIComponent(topic)}/messages?${query}`;
    const headers = { "Idempotency-Key": keyHeader(key) };
    const answer = await this.#call(path, { method: "POST", headers, body });
    const { id } = JSON.parse(answer.body.toString());
    return { topic, id, path: answer.headers.get("Location")?.match(/v1\/topics\/.*/)?.[0] };
  }

  /** Yields the job's output as it arrives, until the job has ended. A broken stream resumes where it stopped. */
  async *follow(job: JobRef): AsyncGenerator<OutputEvent> {
    let lastEventId = "";
    let backOff = this.#newBackOff();
    for (;;) {
      try {
        const headers: Record<string, string> = lastEventId ? { "Last-Event-ID": lastEventId } : {};
        const { chunks } = await this.#open(jobPath(job, "output"), { headers });
        for await (const { event, data = "{}", id } of readEvents(chunks)) {
          backOff = this.#newBackOff();
          lastEventId = id ?? lastEventId;
          const fields = JSON.parse(data);
          if (event === "output") {
            const base64 = fields.text_base64;
            yield { type: event, data: base64 ? Buffer.from(base64, "base64") : Buffer.from(fields.text) };
          } else if (event === "restart") {
            yield { type: event };
          } else if (event === "end") {
            yield { type: event, incomplete: fields.output_incomplete === true };
            return;
          }
        }
        throw new ConnectionError("the output stream was closed before the job had ended");
      } catch (error) {
        await backOff(error);
      }
    }
  }

  /**
   * Waits for the job, and returns its result if it has one. Throws NotDone if the job is dead or cancelled, and an
   * ApiError with the code `result_lost` if the job is done but its result was discarded.
   */
  async result(job: JobRef): Promise<Buffer | undefined> {
    for (;;) {
      const { status, body } = await this.#call(jobPath(job, "result", { wait: RESULT_WAIT }), {});
      if (status !== 202) return status === 204 ? undefined : body;
    }
  }

  /** Cancels the job unless it has ended, and stops its handler. */
  async cancel(job: JobRef): Promise<void> {
    await this.#call(jobPath(job, "cancel"), { method: "POST" });
  }

  /** Repeats a request until its whole answer has arrived. */
  async #call(path: string, init: RequestInit): Promise<Head & { body: Buffer }> {
    const backOff = this.#newBackOff();
    for (;;) {
      try {
        const { chunks, ...head } = await this.#open(path, init);
        return { ...head, body: await buffer(chunks) };
      } catch (error) {
        await backOff(error);
      }
    }
  }

  /** Makes one request. The caller must iterate over the chunks of the answer. */
  async #open(path: string, init: RequestInit): Promise<Head & { chunks: AsyncIterable<Uint8Array> }> {
    const { user, password = "" } = this.#options;
    const url = new URL(path, this.#urls[this.#node]);
    const abort = new AbortController();
    const request = new Request(url, init);
    if (user) request.headers.set("Authorization", `Basic ${Buffer.from(`${user}:${password}`).toString("base64")}`);

    // Without a limit, a node that has frozen or lost power would block the call for many minutes.
    async function receive<T>(read: Promise<T>): Promise<T> {
      const timer = setTimeout(() => abort.abort(new Error("no answer in time")), MAX_SILENCE_MS);
      try {
        return await read;
      } catch (error) {
        const { cause = error } = error as Error; // the message of fetch itself is only "fetch failed"
        throw new ConnectionError(`${url.origin}: ${cause}`, { cause });
      } finally {
        clearTimeout(timer);
      }
    }

    async function* chunks(): AsyncGenerator<Uint8Array> {
      const reader = response.body?.getReader();
      try {
        while (reader) {
          const { done, value } = await receive(reader.read());
          if (done) return;
          yield value;
        }
      } finally {
        abort.abort(); // closes the connection if the caller has stopped early
      }
    }

    const response = await receive(fetch(request, { signal: abort.signal }));
    if (response.ok) return { status: response.status, headers: response.headers, chunks: chunks() };
    const text = await receive(response.text());
    const body: ErrorBody = response.headers.get("Content-Type")?.startsWith("application/json")
      ? JSON.parse(text)
      : {};
    throw body.code === "job_not_done" ? new NotDone(body) : new ApiError(response, body);
  }

  /** Returns a function that waits before the next try, or throws its argument if there must be none. */
  #newBackOff(): (error: unknown) => Promise<void> {
    let delayMs = FIRST_BACK_OFF_MS;
    let deadline: number | undefined;
    let node = this.#node;
    return async (error) => {
      const isBusy = error instanceof ApiError && RETRY_STATUSES.includes(error.status);
      if (!isBusy && !(error instanceof ConnectionError)) throw error;
      deadline ??= performance.now() + (this.#options.retryForMs ?? 60_000);
      const waitMs = Math.max(delayMs * (0.5 + Math.random() / 2), isBusy ? error.retryAfterMs : 0);
      if (performance.now() + waitMs > deadline) throw error;
      this.#options.onRetry?.(error);
      if (this.#node === node) this.#node = (node + 1) % this.#urls.length; // another call may have moved on already
      delayMs = Math.min(2 * delayMs, MAX_BACK_OFF_MS);
      await sleep(waitMs);
      node = this.#node;
    };
  }
}

/** Sends each job to a random shard (docs/shards.md), or to the one that the refusal of its key names. */
export class ShardedSender {
  readonly #senders: Map<string, Sender>;

  /** `shards` has the addresses of each shard's API by its name, such as `{ a: ["http://host1:7653"] }`. */
  constructor(shards: Record<string, readonly string[]>, options: Omit<SenderOptions, "urls"> = {}) {
    this.#senders = new Map(Object.entries(shards).map(([name, urls]) => [name, new Sender({ ...options, urls })]));
  }

  /** Returns the sender of one shard, which can follow, wait for and cancel the jobs that are on it. */
  shard(name: string): Sender {
    const sender = this.#senders.get(name);
    if (!sender) throw new RangeError(`the sender's list has no shard "${name}"`);
    return sender;
  }

  /** Is like Sender.send, but also returns the job's shard. */
  async send(topic: string, body: string | Uint8Array, options: SendOptions = {}): Promise<JobRef & { shard: string }> {
    const sendTo = async (shard: string) => ({ ...(await this.shard(shard).send(topic, body, options)), shard });
    const names = [...this.#senders.keys()];
    try {
      return await sendTo(names[Math.floor(Math.random() * names.length)] ?? "");
    } catch (error) {
      if (error instanceof ApiError && this.#senders.has(error.shard)) return sendTo(error.shard);
      throw error;
    }
  }
}

function keyHeader(key: string): string {
  // A header loses the spaces and the quotes around its value, unless it is a quoted string.
  const text = /^["\s]|\s$/.test(key) ? `"${key.replace(/["\\]/g, "\\$&")}"` : key;
  // fetch sends each character of a header as one byte, and other senders encode their keys in UTF-8.
  return Buffer.from(text).toString("latin1");
}

function jobPath({ topic, id, group, path }: JobRef, route: string, parameters: Record<string, string> = {}): string {
  const query = new URLSearchParams(group ? { ...parameters, group } : parameters);
  const message = path ?? `v1/topics/${encodeURIComponent(topic)}/messages/${encodeURIComponent(id)}`;
  return `${message}/${route}?${query}`;
}

/**
 * Yields the fields of each complete server-sent event. A comment is an event without fields.
 * This is not a general parser: the API ends lines with "\n", and sends one line of data per event.
 */
async function* readEvents(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<Partial<Record<string, string>>> {
  const decoder = new TextDecoder();
  let partial = "";
  for await (const chunk of chunks) {
    const events = (partial + decoder.decode(chunk, { stream: true })).split("\n\n");
    partial = events.pop() ?? "";
    for (const event of events) {
      const fields = event.matchAll(/(?:^|\n)(\w+): ?([^\n]*)/g);
      yield Object.fromEntries(Array.from(fields, ([, name, value]) => [name, value]));
    }
  }
}
