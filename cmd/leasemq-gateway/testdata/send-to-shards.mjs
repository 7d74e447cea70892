// Sends one job for each line "ORDER_KEY BODY" of the input through the Node.js example, and answers with a line.

import { createInterface } from "node:readline";
import { ShardedSender } from "../../../examples/node/src/leasemq-http.ts";

const sender = new ShardedSender(JSON.parse(process.argv[2]));
for await (const line of createInterface({ input: process.stdin })) {
  const [key, body] = line.split(" ");
  const job = await sender.send("orders", body, { parameters: key ? { order_key: key } : {} });
  console.log(job.shard);
}
