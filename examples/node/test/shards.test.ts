// Sends to three real shards.

import assert from "node:assert/strict";
import { after, before, test } from "node:test";
import * as http from "../src/leasemq-http.ts";
import { Broker } from "./harness.ts";

const brokers = { a: new Broker(), b: new Broker(), c: new Broker() };
const shards = Object.entries(brokers);

before(async () => {
  await Promise.all(shards.map(([name, broker]) => broker.start("--shard", name)));
  const list = shards.map(([name, broker]) => `${name}=${broker.addr}`).join(",");
  await brokers.a.run(["leasemq", "shard", "set", list]).succeeds();
});
after(() => Promise.all(shards.map(([, broker]) => broker.stop())));

test("any shard stores a job without a key", async () => {
  const sender = new http.Sender({ urls: [brokers.a.url] });
  const sends = Array.from({ length: 60 }, () => sender.send("texts", "hello", { parameters: { create: "true" } }));
  assert.equal(new Set((await Promise.all(sends)).map((job) => job.id)).size, 60);
});

test("a job with a key is stored once, on the shard of that key", async () => {
  const sender = new http.ShardedSender(Object.fromEntries(shards.map(([name, broker]) => [name, [broker.url]])));
  const used = new Set<string>();
  for (let n = 0; n < 20; n++) {
    const options = { uniqueKey: `order-${n}`, parameters: { create: "true" } };
    const job = await sender.send("orders", "hello", options);
    assert.deepEqual(await sender.send("orders", "hello", options), job);
    const ordered = await sender.send("orders", "hello", { parameters: { create: "true", order_key: `order-${n}` } });
    assert.equal(ordered.shard, job.shard);
    used.add(job.shard);
  }
  assert.equal(used.size, shards.length);
});
