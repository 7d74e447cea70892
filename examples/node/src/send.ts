// Sends a text to the topic "texts", prints the job's output as it arrives, and then its result. Ctrl-C cancels the job.

import { Sender } from "./leasemq-http.ts";

async function main(text: string): Promise<void> {
  const sender = new Sender({
    urls: (process.env.LEASEMQ_API_URL ?? "http://127.0.0.1:7653").split(","),
    user: process.env.LEASEMQ_USER,
    password: process.env.LEASEMQ_PASSWORD,
    onRetry: (error) => console.error(`[trying again after: ${error.message}]`),
  });
  const job = await sender.send("texts", text, { parameters: { create: "true" } });
  process.on("SIGINT", () => {
    sender.cancel(job).catch(fail);
    // A later Ctrl-C ends the program. That must wait, because npm passes the first one on a second time.
    setTimeout(() => process.removeAllListeners("SIGINT"), 1000).unref();
  });
  console.error(`sent the job ${job.id}`);

  for await (const event of sender.follow(job)) {
    if (event.type === "output") process.stdout.write(event.data);
    if (event.type === "restart") console.log("\n[a new attempt has started]");
    if (event.type === "end") console.log(event.incomplete ? "\n[some output is missing]" : "");
  }
  console.log(`result: ${(await sender.result(job)) ?? "none"}`);
}

function fail(error: Error): never {
  console.error(error.message);
  process.exit(1);
}

if (process.argv.length < 3) fail(new Error("usage: npm run send -- TEXT"));
await main(process.argv.slice(2).join(" ")).catch(fail);
