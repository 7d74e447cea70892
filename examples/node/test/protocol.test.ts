// Tests leasemq-work.ts and leasemq-http.ts against each other, through a real broker.

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { type JobRef, type OutputEvent, Sender } from "../src/leasemq-http.ts";
import { Broker, type Program } from "./harness.ts";

const WORKER = [process.execPath, "test/protocol-worker.ts"];

describe("the worker's protocol", () => {
  const broker = new Broker();
  let sender: Sender;
  let worker: Program;
  let pid: number;

  const send = (tag: string, body: string | Uint8Array = "x", parameters = {}) =>
    sender.send("cases", body, { parameters: { tag, create: "true", ...parameters } });
  const json = async (job: JobRef) => JSON.parse(String(await sender.result(job)));
  const assertSameProcess = async () => assert.equal(await json(await send("pid")), pid, worker.stderr);

  before(async () => {
    await broker.start();
    sender = new Sender({ urls: [broker.url] });
    worker = await broker.work(...WORKER);
    pid = await json(await send("pid"));
  });
  after(() => broker.stop());

  test("bytes stay bytes in the body, the output and the result", async () => {
    const body = Buffer.of(0xff, 0, 0xc3, 10, 10);
    const job = await send("echo", body);
    const output = [];
    for await (const event of sender.follow(job)) if (event.type === "output") output.push(event.data);
    assert.deepEqual(Buffer.concat(output), body);
    assert.deepEqual(await sender.result(job), body);
  });

  test("the handler gets the message's fields and a large body", async () => {
    const body = "€\u2028\r\n".repeat(200_000);
    const job = await send("describe", body, { key: "k", order_key: "tenant ä", property: "a=b" });
    const { id, key, orderKey, properties, attempt, token, body: length } = await json(job);
    const { "leasemq-generated-key": generatedKey, ...ownProperties } = properties;
    assert.ok(generatedKey);
    assert.deepEqual(
      [id, key, orderKey, ownProperties, attempt, token, length],
      [job.id, "k", "tenant ä", { a: "b" }, 1, "bigint", body.length],
    );
  });

  test("sends with the same unique key are one job", async () => {
    for (const uniqueKey of ["order €17", '"order €17"', " order \\17 "]) {
      const options = { uniqueKey, parameters: { tag: "describe" } };
      const job = await sender.send("cases", "x", options);
      assert.deepEqual(await sender.send("cases", "x", options), job);
      assert.equal((await json(job)).uniqueKey, uniqueKey);
    }
  });

  test("a job is done without a result, and with one that cannot be encoded", async () => {
    assert.equal(await sender.result(await send("nothing")), undefined);
    await assert.rejects(sender.result(await send("notJson")), {
      code: "result_lost",
      message: /the result is not JSON/,
    });
  });

  test("any exception fails the attempt, and the process goes on", async () => {
    const place = /TypeError: x+.* \[at test\/protocol-worker\.ts:\d+\]$/;
    await assert.rejects(sender.result(await send("throwLong")), { ending: "dead", message: place });
    await assert.rejects(sender.result(await send("throwNull")), { ending: "dead", message: /: null$/ });
    await assertSameProcess();
  });

  test("a postponed job counts no failure", async () => {
    assert.deepEqual(await json(await send("postpone")), [2, 0]);
  });

  test("a retry restarts the output, and gets the checkpoint", async () => {
    const job = await send("failOnce");
    const events: OutputEvent[] = [];
    for await (const event of sender.follow(job)) if (events.push(event) === 1) process.kill(pid, "SIGUSR2");
    assert.deepEqual(events, [
      { type: "output", data: Buffer.from("attempt 1") },
      { type: "restart" },
      { type: "output", data: Buffer.from("attempt 2") },
      { type: "end", incomplete: false },
    ]);
    assert.deepEqual(await json(job), [1, 0xff, 7]);
  });

  test("a cancellation stops the handler, and the process goes on", async () => {
    const job = await send("returnWhenStopped");
    for await (const event of sender.follow(job)) if (event.type === "output") await sender.cancel(job);
    await assert.rejects(sender.result(job), { ending: "cancelled" });
    await assertSameProcess();
  });

  test("a finished job's methods do nothing", async () => {
    await sender.result(await send("useFinishedJob"));
    await assertSameProcess();
  });

  test("a handler that returns because of a shutdown does not ack its job", async () => {
    const job = await send("returnWhenStopped");
    for await (const _ of sender.follow(job)) break;
    worker.child.kill("SIGTERM");
    assert.equal(await worker.succeeds(), "shut down gracefully\n");
    await broker.work(...WORKER);
    assert.equal(await json(job), 2);
  });
});
