// Checks the gateway with the official Node.js client. run.py starts this program.
const assert = require('node:assert/strict');
const { exec } = require('node:child_process');
const { once } = require('node:events');
const { setTimeout: sleep } = require('node:timers/promises');
const { promisify } = require('node:util');
const { Worker, isMainThread, parentPort, workerData } = require('node:worker_threads');
const mq = require('rocketmq-client-nodejs');
const { TransactionResolution } = require('rocketmq-client-nodejs/proto/apache/rocketmq/v2/definition_pb');

const config = {
  endpoints: process.argv[2],
  namespace: '',
  requestTimeout: 30_000,
  logger: { debug() {}, info() {}, warn() {}, error() {} }, // the default one complains when a client shuts down
  sessionCredentials: { accessKey: 'KEY', accessSecret: 'SECRET' },
};
const leaseMs = 600_000;
const patienceMs = 120_000;

const shell = promisify(exec);
const range = (from, to, step = 1) => Array.from({ length: Math.ceil((to - from) / step) }, (_, i) => from + i * step);
const number = m => Number(m.body.toString());
const numbers = messages => messages.map(number).sort((a, b) => a - b);
const message = (topic, n, fields) => ({ topic, body: Buffer.from(String(n)), ...fields });

async function started(client) {
  await client.startup();
  return client;
}

const producerOf = (topic, checker) => started(new mq.Producer({ ...config, topic, checker }));
const subscription = (topic, tags) => ({ ...config, consumerGroup: topic, subscriptions: new Map([[topic, tags]]) });
const consumerOf = (topic, tags = '*') =>
  started(new mq.SimpleConsumer({ ...subscription(topic, tags), awaitDuration: 1000 }));

async function take(consumer, count, ack = true) {
  const got = [];
  for (let end = Date.now() + patienceMs; got.length < count;) {
    assert(Date.now() < end, `received ${got.length} of ${count} messages`);
    for (const m of await consumer.receive(Math.min(32, count - got.length), leaseMs)) {
      got.push(m);
      end = Date.now() + patienceMs;
      if (ack) await consumer.ack(m);
    }
  }
  return got;
}

async function expectNothing(consumer) {
  assert.deepEqual(numbers(await consumer.receive(32, leaseMs)), []);
}

async function exact(topic) {
  const producer = await producerOf(topic), consumer = await consumerOf(topic), sent = new Map();
  for (const i of range(0, 1000)) {
    const m = {
      topic, body: Buffer.from(range(i, 2 * i + 1)), tag: `t${i}`, keys: [`k${i}`, 'second'],
      properties: new Map([['city', `Zürich ${i}`]]),
    };
    sent.set((await producer.send(m)).messageId, m);
  }
  for (const got of await take(consumer, 1000)) {
    const { body, tag, keys, properties } = got;
    assert(BigInt(properties.get('leasemq-fencing-token')) > 0);
    properties.delete('leasemq-fencing-token');
    assert.deepEqual({ topic: got.topic, body, tag, keys, properties }, sent.get(got.messageId));
    assert(got.deliveryAttempt === 1 && !got.corrupted);
    sent.delete(got.messageId);
  }
  await expectNothing(consumer);
  await consumer.shutdown();
  await producer.shutdown();
}

// Each worker thread has its own counter for message ids, so two of them produce the same ids.
async function threads(topic) {
  const argv = [config.endpoints];
  const workers = [0, 100].map(from => new Worker(__filename, { argv, workerData: { topic, from } }));
  const answers = () => Promise.all(workers.map(async worker => (await once(worker, 'message'))[0]));
  await answers();
  for (const worker of workers) worker.postMessage('go');
  const ids = (await answers()).flat(), consumer = await consumerOf(topic), got = await take(consumer, 200);
  assert.deepEqual(got.sort((a, b) => number(a) - number(b)).map(m => [number(m), m.messageId]), [...ids.entries()]);
  await expectNothing(consumer);
  const shared = ids.find((id, i) => ids.indexOf(id) < i) ?? ids[0];
  const { stdout } = await shell(`leasemq message show --topic ${topic} --unique-key ${shared} -o json`);
  assert.equal(stdout.match(/"unique_key"/g).length, ids.filter(id => id === shared).length);
  console.log(`200 messages had ${new Set(ids).size} ids`);
}

async function sendFromThread({ topic, from }) {
  const producer = await producerOf(topic), ids = [];
  parentPort.postMessage('ready');
  await once(parentPort, 'message');
  for (const i of range(from, from + 100)) ids.push((await producer.send(message(topic, i))).messageId);
  parentPort.postMessage(ids);
}

async function tags(topic) {
  const producer = await producerOf(topic), consumer = await consumerOf(topic, 'A');
  for (const i of range(0, 100)) await producer.send(message(topic, i, { tag: 'AB'[i % 2] }));
  assert.deepEqual(numbers(await take(consumer, 50)), range(0, 100, 2));
  await expectNothing(consumer);
  await assert.rejects((await consumerOf(topic, 'A || B')).receive(1, leaseMs), /to widen the filter/);
}

async function priority(topic) {
  const producer = await producerOf(topic), consumer = await consumerOf(topic);
  for (const n of [0, 5, 9]) await producer.send(message(topic, n, { priority: n }));
  for (const n of [9, 5, 0]) assert.equal((await take(consumer, 1))[0].priority, n);
}

async function invisible(topic) {
  const producer = await producerOf(topic), consumer = await consumerOf(topic);
  for (const i of range(0, 2)) await producer.send(message(topic, i));
  const [shortened, extended] = await take(consumer, 2, false);
  await consumer.changeInvisibleDuration(extended, 2 * leaseMs);
  await consumer.changeInvisibleDuration(extended, 2 * leaseMs);
  const began = Date.now();
  await consumer.changeInvisibleDuration(shortened, 3000);
  const [again] = await take(consumer, 1);
  assert.deepEqual([again.messageId, again.deliveryAttempt], [shortened.messageId, 2]);
  assert(Date.now() - began > 2900);
  await assert.rejects(consumer.ack(shortened), { code: 40013 });
  await consumer.ack(extended);
  await expectNothing(consumer);
}

async function delay(topic) {
  const producer = await producerOf(topic), consumer = await consumerOf(topic), due = new Date(Date.now() + 5000);
  const recalled = await producer.send(message(topic, -1, { delay: 3_600_000 }));
  assert.equal((await producer.recallMessage(topic, recalled.recallHandle)).messageId, recalled.messageId);
  for (const i of range(0, 20)) await producer.send(message(topic, i, { deliveryTimestamp: due }));
  const got = await take(consumer, 1);
  assert(Date.now() >= due);
  assert.deepEqual(numbers([...got, ...await take(consumer, 19)]), range(0, 20));
  await expectNothing(consumer);
}

async function fifo(topic) {
  const producer = await producerOf(topic), consumer = await consumerOf(topic);
  for (const i of range(0, 50)) await producer.send(message(topic, i, { messageGroup: `g${i % 5}` }));
  const first = await take(consumer, 5, false);
  assert.deepEqual(numbers(first), range(0, 5));
  await expectNothing(consumer);
  for (const m of first) await consumer.ack(m);
  const rest = await take(consumer, 45);
  for (const g of range(0, 5)) {
    assert.deepEqual(rest.filter(m => m.messageGroup === `g${g}`).map(number), range(5 + g, 50, 5));
  }
}

async function push(topic) {
  const producer = await producerOf(topic), done = [];
  const consume = m => {
    if (number(m) % 9 === 0 && m.deliveryAttempt === 1) return mq.ConsumeResult.FAILURE;
    done.push([number(m), m.deliveryAttempt]);
    return mq.ConsumeResult.SUCCESS;
  };
  await started(new mq.PushConsumer({ ...subscription(topic, '*'), messageListener: { consume } }));
  for (const i of range(0, 500)) await producer.send(message(topic, i));
  for (const end = Date.now() + patienceMs; done.length < 500 && Date.now() < end;) await sleep(100);
  await expectNothing(await consumerOf(topic));
  assert.deepEqual(done.sort((a, b) => a[0] - b[0]), range(0, 500).map(i => [i, i % 9 ? 1 : 2]));
}

// Sends two messages of one message group, and returns the body and the attempt of a push consumer's first runs.
async function runsOf(topic, bodies, count, options, fails = () => false) {
  const producer = await producerOf(topic), runs = [];
  for (const body of bodies) await producer.send({ topic, body: Buffer.from(body), messageGroup: 'g' });
  const consume = m => {
    runs.push([m.body.toString(), m.deliveryAttempt]);
    return fails(m.body.toString()) ? mq.ConsumeResult.FAILURE : mq.ConsumeResult.SUCCESS;
  };
  await started(new mq.PushConsumer({ ...subscription(topic, '*'), ...options, messageListener: { consume } }));
  for (const end = Date.now() + patienceMs; runs.length < count && Date.now() < end;) await sleep(100);
  return runs;
}

async function fiforetry(topic) {
  const began = Date.now(), runs = await runsOf(topic, ['failing', 'next'], 6, {}, body => body === 'failing');
  assert.deepEqual(runs, [...range(1, 6).map(attempt => ['failing', attempt]), ['next', 1]]);
  assert(Date.now() - began >= 4 * 2000, 'the retries did not wait for the back-off');
}

async function loseReply(topic, marker) {
  const faulty = { endpoints: process.env.FAULTY_ENDPOINT, requestTimeout: 10_000 };
  assert.deepEqual((await runsOf(topic, [marker, 'next'], 2, faulty)).map(([body]) => body), [marker, 'next']);
}

const broken = topic => loseReply(topic, 'break this reply');
const stalled = topic => loseReply(topic, 'stall this reply');

async function transaction(topic) {
  const check = async m => (number(m) % 2 ? TransactionResolution.ROLLBACK : TransactionResolution.COMMIT);
  const producer = await producerOf(topic, { check }), consumer = await consumerOf(topic);
  for (const i of [11, 10, ...range(0, 10)]) { // the first two are left to the checker
    const t = producer.beginTransaction();
    await producer.send(message(topic, i), t);
    if (i < 10) await (i % 2 ? t.rollback() : t.commit());
  }
  assert.deepEqual(numbers(await take(consumer, 6)), range(0, 12, 2));
  await expectNothing(consumer);
}

async function restart(topic) {
  const producer = await producerOf(topic, { check: async () => TransactionResolution.COMMIT });
  const consumer = await consumerOf(topic), confirmed = [];
  for (const i of range(0, 10)) await producer.send(message(topic, i));
  const held = await take(consumer, 10, false), end = Date.now() + patienceMs;
  let restarted = false;
  once(process.stdin, 'data').then(() => { restarted = true; });
  for (let i = 10; !restarted || confirmed.length < 300; i++) {
    assert(Date.now() < end, 'the sends did not resume');
    if (i === 100) {
      await producer.send(message(topic, -1), producer.beginTransaction()); // left to the checker
      confirmed.push(-1);
      console.log('restart');
    }
    await producer.send(message(topic, i)).then(() => confirmed.push(i), () => {});
    await sleep(10);
  }
  const got = new Set(numbers(held));
  while (!confirmed.every(n => got.has(n))) {
    assert(Date.now() < end + patienceMs, `lost ${confirmed.filter(n => !got.has(n))}`);
    // A receive fails until the consumer has reconnected.
    for (const n of numbers(await consumer.receive(32, leaseMs).catch(() => sleep(200, [])))) {
      assert(!got.has(n), `message ${n} came twice`);
      got.add(n);
    }
  }
  for (const m of held) await consumer.ack(m);
}

const run = check => check(`node-${check.name}`).then(
  () => { console.log('ok', check.name); return true; },
  error => { console.log('FAIL', check.name, error); return false; });

async function main() {
  const checks = [exact, threads, tags, priority, invisible, delay, fifo, push, fiforetry, broken, transaction];
  if (process.env.LONG === '1') checks.push(stalled);
  const passed = await Promise.all(checks.map(run));
  passed.push(await run(restart));
  process.exit(passed.every(Boolean) ? 0 : 1);
}

if (isMainThread) main();
else sendFromThread(workerData);
