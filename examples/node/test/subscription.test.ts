// Tests that the retries, priorities and schedules of a subscription take effect in a real broker.

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { Sender } from "../src/leasemq-http.ts";
import { Broker, type Program } from "./harness.ts";

describe("a subscription", () => {
  const broker = new Broker();
  let sender: Sender;
  let worker: Program;

  const send = (tag: string, priority = "normal") => sender.send("mail", priority, { parameters: { tag, priority } });

  before(async () => {
    await broker.start();
    sender = new Sender({ urls: [broker.url] });
    worker = await broker.work(process.execPath, "test/stating-worker.ts");
    await worker.prints(/^tick /m); // the topic and the schedules exist now
  });
  after(() => broker.stop());

  test("limits the retries of a tag", async () => {
    await assert.rejects(sender.result(await send("fail")), { ending: "dead", message: /Error: attempt 3\b/ });
  });

  test("creates its topic with priorities", async () => {
    await broker.run(["leasemq", "group", "pause", "mailer"]).succeeds();
    const last = await send("order", "low");
    await send("order", "high");
    await broker.run(["leasemq", "group", "resume", "mailer"]).succeeds();
    await sender.result(last);
    assert.equal(await worker.prints(/^order (\w+)/m), "high");
  });

  test("puts its schedules, whose jobs have a tick", async () => {
    await worker.prints(/^tick now \d{4}-.+\.000Z$/m);
    const list = await broker.run(["leasemq", "schedule", "list", "-o", "json"]).succeeds();
    const [often, yearly] = JSON.parse(list);
    assert.deepEqual([often.topic, often.every_ms, often.priority, often.skip_if_open], ["mail", 1000, "low", true]);
    assert.deepEqual([yearly.topic, yearly.cron, yearly.zone], ["mail", "30 2 1 1 *", "Europe/Berlin"]);
  });
});
