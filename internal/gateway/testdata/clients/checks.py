"""Checks the gateway with the official Python client. run.py starts this program."""

import contextlib
import os
import queue
import subprocess
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor

import rocketmq as mq
from rocketmq.v5.util import Misc

# Otherwise the client finds its own address by connecting a UDP socket to a public one.
Misc._Misc__LOCAL_IP = "127.0.0.1"

CONFIG = mq.ClientConfiguration(sys.argv[1], mq.Credentials("KEY", "SECRET"), request_timeout=30)
LEASE_S = 600
PATIENCE_S = 120


def started(client):
    client.startup()
    return client


def producer_of(topic, checker=None):
    return started(mq.Producer(CONFIG, (topic,), checker, tls_enable=True))


def consumer_of(topic, tags="*"):
    subscription = {topic: mq.FilterExpression(tags)}
    return started(mq.SimpleConsumer(CONFIG, topic, subscription, await_duration=1, tls_enable=True))


def message(topic, body, **fields):
    m = mq.Message()
    m.topic, m.body = topic, body if isinstance(body, bytes) else str(body).encode()
    for name, value in fields.items():
        setattr(m, name, value)
    return m


def take(consumer, count, ack=True):
    got, end = [], time.monotonic() + PATIENCE_S
    while len(got) < count:
        assert time.monotonic() < end, f"received {len(got)} of {count} messages"
        for m in consumer.receive(min(32, count - len(got)), LEASE_S):
            got.append(m)
            end = time.monotonic() + PATIENCE_S
            if ack:
                consumer.ack(m)
    return got


def numbers(messages):
    return sorted(int(m.body) for m in messages)


def expect_nothing(consumer):
    assert [m.body for m in consumer.receive(32, LEASE_S)] == []


def exact(topic):
    producer, consumer, sent = producer_of(topic), consumer_of(topic), {}
    for i in range(1000):
        m = message(topic, bytes((i + j) % 256 for j in range(1 + i)), tag=f"t{i}", keys=f"k{i}")
        m.keys = "second"
        m.add_property("city", f"Zürich {i}")
        sent[producer.send(m).message_id] = m
    for got in take(consumer, 1000):
        m = sent.pop(got.message_id)
        properties = dict(got.properties)
        assert int(properties.pop("leasemq-fencing-token")) > 0
        assert (got.body, got.tag, set(got.keys), properties) == (m.body, m.tag, m.keys, m.properties)
        assert got.delivery_attempt == 1 and not got.corrupted
    expect_nothing(consumer)
    consumer.shutdown()
    producer.shutdown()


def tags(topic):
    producer, consumer = producer_of(topic), consumer_of(topic, "A")
    for i in range(100):
        producer.send(message(topic, i, tag="AB"[i % 2]))
    assert numbers(take(consumer, 50)) == list(range(0, 100, 2))
    expect_nothing(consumer)

    # A consumer with another tag is refused until the command in the refusal has been run.
    wider = consumer_of(topic, "A || B")
    producer.send(message(topic, 100, tag="B"))
    try:
        wider.receive(1, LEASE_S)
    except Exception as error:
        assert "to widen the filter" in str(error), error
        subprocess.run(str(error).split("run: ")[1].split(), check=True, capture_output=True)
    else:
        raise AssertionError("the added tag was ignored")
    assert numbers(take(wider, 1)) == [100]


def priority(topic):
    producer = producer_of(topic)
    for n in 0, 5, 9:
        producer.send(message(topic, n, priority=n))
    consumer = consumer_of(topic)
    assert [take(consumer, 1)[0].priority for _ in range(3)] == [9, 5, 0]


def invisible(topic):
    producer, consumer = producer_of(topic), consumer_of(topic)
    for i in range(2):
        producer.send(message(topic, i))
    shortened, extended = take(consumer, 2, ack=False)
    for _ in range(2):
        consumer.change_invisible_duration(extended, 2 * LEASE_S)
    began = time.monotonic()
    consumer.change_invisible_duration(shortened, 3)
    (again,) = take(consumer, 1)
    assert (again.message_id, again.delivery_attempt) == (shortened.message_id, 2)
    assert time.monotonic() - began > 2.9
    try:
        consumer.ack(shortened)
    except Exception as error:
        assert "40013" in str(error), error
    else:
        raise AssertionError("a late ack was accepted")
    consumer.ack(extended)
    expect_nothing(consumer)


def delay(topic):
    producer, consumer, due = producer_of(topic), consumer_of(topic), int(time.time()) + 5
    recalled = producer.send(message(topic, -1, delivery_timestamp=due + 3600))
    assert producer.recall_message(topic, recalled.recall_handle) == recalled.message_id
    for i in range(20):
        producer.send(message(topic, i, delivery_timestamp=due))
    got = take(consumer, 1)
    assert time.time() >= due
    assert numbers(got + take(consumer, 19)) == list(range(20))
    expect_nothing(consumer)


def fifo(topic):
    producer, consumer = producer_of(topic), consumer_of(topic)
    for i in range(50):
        producer.send(message(topic, i, message_group=f"g{i % 5}"))
    first = take(consumer, 5, ack=False)
    assert numbers(first) == list(range(5))
    expect_nothing(consumer)
    for m in first:
        consumer.ack(m)
    rest = take(consumer, 45)
    for g in range(5):
        assert [int(m.body) for m in rest if m.message_group == f"g{g}"] == list(range(5 + g, 50, 5))


def push(topic):
    producer, done = producer_of(topic), queue.Queue()

    class Listener(mq.MessageListener):
        def consume(self, message):
            if int(message.body) % 9 == 0 and message.delivery_attempt == 1:
                return mq.ConsumeResult.FAILURE
            done.put((int(message.body), message.delivery_attempt))
            return mq.ConsumeResult.SUCCESS

    started(mq.PushConsumer(CONFIG, topic, Listener(), {topic: mq.FilterExpression()}, tls_enable=True))
    for i in range(500):
        producer.send(message(topic, i))
    assert sorted(done.get(timeout=PATIENCE_S) for _ in range(500)) == [(i, 1 if i % 9 else 2) for i in range(500)]
    expect_nothing(consumer_of(topic))
    assert done.empty()


def listen(topic, succeeds, config=CONFIG):
    """Starts a push consumer, and returns a queue with the body and the attempt of each run."""
    runs = queue.Queue()

    class Listener(mq.MessageListener):
        def consume(self, message):
            runs.put((message.body, message.delivery_attempt))
            return mq.ConsumeResult.SUCCESS if succeeds(message.body) else mq.ConsumeResult.FAILURE

    started(mq.PushConsumer(config, topic, Listener(), {topic: mq.FilterExpression()}, tls_enable=config is CONFIG))
    return runs


def fiforetry(topic):
    producer, runs = producer_of(topic), listen(topic, lambda body: body == b"next")
    began = time.monotonic()
    for body in b"failing", b"next":
        producer.send(message(topic, body, message_group="g"))
    got = [runs.get(timeout=PATIENCE_S) for _ in range(6)]
    assert got == [(b"failing", attempt) for attempt in range(1, 6)] + [(b"next", 1)], got
    assert time.monotonic() - began >= 4 * 2


def lose_reply(topic, marker):
    producer = producer_of(topic)
    for body in marker, b"next":
        producer.send(message(topic, body, message_group="g"))
    faulty = mq.ClientConfiguration(os.environ["FAULTY_ENDPOINT"], mq.Credentials("KEY", "SECRET"), request_timeout=10)
    runs = listen(topic, lambda _: True, faulty)
    assert [runs.get(timeout=PATIENCE_S)[0] for _ in range(2)] == [marker, b"next"]


def broken(topic):
    lose_reply(topic, b"break this reply")


def stalled(topic):
    lose_reply(topic, b"stall this reply")


def transaction(topic):
    class Checker(mq.TransactionChecker):
        def check(self, message):
            return mq.TransactionResolution.ROLLBACK if int(message.body) % 2 else mq.TransactionResolution.COMMIT

    producer, consumer = producer_of(topic, Checker()), consumer_of(topic)
    for i in [11, 10, *range(10)]:  # the first two are left to the checker
        t = producer.begin_transaction()
        producer.send(message(topic, i), t)
        if i < 10:
            (t.rollback if i % 2 else t.commit)()
    assert numbers(take(consumer, 6)) == list(range(0, 12, 2))
    expect_nothing(consumer)


def restart(topic):
    producer, consumer, confirmed = producer_of(topic), consumer_of(topic), set()
    for i in range(10):
        producer.send(message(topic, i))
    held = take(consumer, 10, ack=False)
    with ThreadPoolExecutor() as pool:
        restarted, i, end = pool.submit(input), 10, time.monotonic() + PATIENCE_S
        while not restarted.done() or len(confirmed) < 300:
            assert time.monotonic() < end, "the sends did not resume"
            i += 1
            if i == 100:
                print("restart", flush=True)
            with contextlib.suppress(Exception):
                producer.send(message(topic, i))
                confirmed.add(i)
            time.sleep(0.01)
    got = set(numbers(held))
    while not confirmed <= got:
        assert time.monotonic() < end + PATIENCE_S, f"lost {confirmed - got}"
        try:
            messages = consumer.receive(32, LEASE_S)
        except Exception:  # the consumer has not reconnected yet
            time.sleep(0.2)
            continue
        for n in numbers(messages):
            assert n not in got, f"message {n} came twice"
            got.add(n)
    for m in held:
        consumer.ack(m)


def run(check):
    try:
        check("python-" + check.__name__)
    except Exception:
        sys.stdout.write(f"FAIL {check.__name__}\n{traceback.format_exc()}")
        return False
    sys.stdout.write(f"ok {check.__name__}\n")
    return True


concurrent = [exact, tags, priority, invisible, delay, fifo, push, fiforetry, broken, transaction]
if os.environ["LONG"] == "1":
    concurrent.append(stalled)
with ThreadPoolExecutor(len(concurrent)) as checks:
    passed = list(checks.map(run, concurrent))
passed.append(run(restart))
sys.stdout.flush()
os._exit(0 if all(passed) else 1)  # without waiting for the clients' threads
