// Runs the example's two programs as the README says.

import assert from "node:assert/strict";
import { once } from "node:events";
import { writeFile } from "node:fs/promises";
import { createServer, type IncomingMessage, request, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { buffer } from "node:stream/consumers";
import { after, before, describe, type TestContext, test } from "node:test";
import { Sender } from "../src/leasemq-http.ts";
import { Broker } from "./harness.ts";

const SEND = [process.execPath, "src/send.ts"];

describe("with the Node.js worker", () => {
  const broker = new Broker();
  before(async () => {
    await broker.start();
    await broker.work("npm", "start");
  });
  after(() => broker.stop());

  test("the sender prints a job's output and result", async () => {
    const sender = broker.run(["npm", "run", "--silent", "send", "--", "grüß", "dich"]);
    assert.equal(await sender.succeeds(), 'GRÜSS DICH \nresult: {"words":2}\n');
  });

  test("the sender reports a dead job with the place of its error", async () => {
    const sender = broker.run([...SEND, " "]);
    assert.equal(await sender.exited, 1);
    assert.match(sender.stderr, /is dead: Reject: the text has no words \[at src\/worker\.ts:10\]\n$/);
  });

  test("Ctrl-C cancels the job", async () => {
    const sender = broker.run([...SEND, "on ".repeat(10_000)]);
    await sender.prints(/ON/);
    sender.child.kill("SIGINT");
    assert.equal(await sender.exited, 1);
    assert.match(sender.stderr, /is cancelled: .+\n$/);
  });

  test("the sender repeats a failed send with the same key, and resumes a broken stream", async (t) => {
    const keys: unknown[] = [];
    const ids: string[] = [];
    const resumedAt: unknown[] = [];
    const proxy = await listen(t, async (incoming, outgoing) => {
      const isSend = incoming.method === "POST";
      const sends = isSend ? keys.push(incoming.headers["idempotency-key"]) : 0;
      if (sends === 1) return outgoing.writeHead(503).end();
      const { method, headers } = incoming;
      const forwarded = incoming.pipe(request(broker.url + incoming.url, { method, headers }));
      const [answer] = (await once(forwarded, "response")) as [IncomingMessage];
      if (isSend) {
        const body = await buffer(answer);
        ids.push(JSON.parse(body.toString()).id);
        if (sends === 2) return outgoing.writeHead(504).end();
        if (sends === 3) return outgoing.destroy();
        return outgoing.writeHead(answer.statusCode ?? 0, answer.headers).end(body);
      }
      outgoing.writeHead(answer.statusCode ?? 0, answer.headers);
      const streams = incoming.url?.includes("/output") ? resumedAt.push(headers["last-event-id"]) : 0;
      if (streams !== 1) return answer.pipe(outgoing);
      // The first stream breaks within the event that follows the first output.
      let stream = "";
      for await (const chunk of answer) {
        stream += chunk;
        const start = /^.*?event: output.*?\n\n.{20}/s.exec(stream);
        if (start) {
          outgoing.write(start[0]);
          await sender.prints(/^ONE /);
          break;
        }
      }
      return outgoing.destroy();
    });

    const sender = broker.run([...SEND, "one two three"], { LEASEMQ_API_URL: proxy });
    assert.equal(await sender.succeeds(), 'ONE TWO THREE \nresult: {"words":3}\n');
    assert.ok(keys[0]);
    assert.deepEqual(keys, Array(4).fill(keys[0]));
    assert.deepEqual(ids, Array(3).fill(ids[0]), "the job was stored more than once");
    assert.deepEqual(resumedAt.map(Boolean), [false, true]);
  });

  test("the sender moves on from a node that is down", async (t) => {
    const down = await listen(t, (_, outgoing) => outgoing.destroy());
    const sender = broker.run([...SEND, "hi"], { LEASEMQ_API_URL: `${down},${broker.url}` });
    assert.equal(await sender.succeeds(), 'HI \nresult: {"words":1}\n');
  });

  test("concurrent calls do not return to a node that is down", async (t) => {
    let requests = 0;
    const down = await listen(t, (_, outgoing) => {
      requests++;
      outgoing.destroy();
    });
    const sender = new Sender({ urls: [down, broker.url] });
    const options = { parameters: { create: "true" } };
    await Promise.all([sender.send("unread", "one", options), sender.send("unread", "two", options)]);
    assert.equal(requests, 2);
  });

  test("the sender does not repeat a request that the API has refused", async () => {
    const sender = broker.run([...SEND, "hi"], { LEASEMQ_API_URL: `${broker.url}/misspelled` });
    assert.equal(await sender.exited, 1);
    assert.match(sender.stderr, /^404 .*\n$/);
  });
});

test("the result is found after a second group has begun to read the topic", async (t) => {
  const broker = new Broker();
  t.after(() => broker.stop());
  await broker.start();
  const leasemq = (command: string) => broker.run(["leasemq", ...command.split(" ")]).succeeds();
  await leasemq("topic create texts");
  await leasemq("group update shout --topic texts");

  const sender = new Sender({ urls: [broker.url] });
  const job = await sender.send("texts", "hello");
  await leasemq("group create audit --topic texts");
  await leasemq("work --topic texts --group shout --until-empty --result stdout -- cat");
  assert.equal(String(await sender.result(job)), "hello");
});

test("the sender prints the output of a Python worker while its job runs", async (t) => {
  const broker = new Broker();
  t.after(() => broker.stop());
  await broker.start();
  const proceed = `${broker.directory}/proceed`;
  const path = [`${process.cwd()}/test`, process.env.PYTHONPATH ?? "../../python/src"].join(":");
  const command = ["python3", "-B", "-m", "leasemq", "python_worker:app", "--close-grace", "0"];
  const worker = broker.run(command, { PYTHONPATH: path });
  await worker.prints(/a process is ready/);

  const sender = broker.run([...SEND, proceed]);
  await sender.prints(/^before /);
  await writeFile(proceed, "");
  assert.equal(await sender.succeeds(), "before after\nresult: from Python\n");
});

/** Serves HTTP on a free loopback port until the test ends, and returns the URL. */
async function listen(t: TestContext, serve: (incoming: IncomingMessage, outgoing: ServerResponse) => unknown) {
  const server = createServer(serve).listen(0, "127.0.0.1");
  t.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}`;
}
