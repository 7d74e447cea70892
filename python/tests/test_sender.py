import asyncio
import contextlib
import itertools
import json
import os
import pickle
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import datetime, timedelta

import pytest
from conftest import PATIENCE, stored, wait_for

import leasemq
from leasemq import Message
from leasemq._sender import wire
from leasemq.testing import Broker


def bodies(broker, topic="t"):
    return [message["body"] for message in stored(broker, topic)]


def test_fields_reach_the_go_client(broker, sender):
    keys = {"key": "k\n", "order_key": "ö", "unique_key": "u", "tag": "paid"}
    sent = sender.send("t", {"text": "é"}, properties={"a": "b"}, start_within=3600, **keys)
    again = sender.send("t", "other", unique_key="u")
    assert (again.id, again.duplicate, sent.duplicate) == (sent.id, True, False)
    (message,) = stored(broker, "t")
    assert message.items() >= (keys | {"id": sent.id, "queue": sent.queue, "body": '{"text":"é"}'}).items()
    assert "3600000" in str(message) and "'a'" in str(message["properties"])


def test_priorities(broker, sender):
    broker.run("topic", "create", "t", "--priorities")
    sender.send("t", "low", priority="low", properties={"a": "b"}, start_within=3600)
    sender.send_batch("t", ["normal", Message("high", priority="high")])
    asyncio.run(sender.asend("t", "high", priority="high"))
    assert bodies(broker) == ["high", "high", "normal", "low"]
    with pytest.raises(ValueError, match="'high', 'normal' or 'low', not 'urgent'"):
        sender.send("t", "x", priority="urgent")
    broker.run("topic", "create", "plain")
    with pytest.raises(leasemq.Refused, match="the topic has no priorities"):
        sender.send("plain", "x", priority="high")


def test_a_send_replaces_a_delayed_job(broker, sender):
    first = sender.send("t", "first", unique_key="k", delay="1h")
    second = asyncio.run(sender.asend("t", "second", unique_key="k", delay="1h", replace=True))
    assert [sender.status(job).state for job in (first, second)] == ["cancelled", "delayed"]
    assert not sender.send("t", "last", unique_key="k", replace=True).duplicate
    assert wait_for(lambda: bodies(broker), "the job") == ["last"]
    with pytest.raises(ValueError, match="replace needs a unique_key"):
        sender.send("t", "x", replace=True)


def test_a_broker_before_0_12_is_refused_at_once(broker, monkeypatch):
    # The broker chooses the newest version that it is offered, and 0.11 has only version 1.
    hello_request = wire.hello_request
    monkeypatch.setattr(wire, "hello_request", lambda *arguments: b"\1\1" + hello_request(*arguments)[2:])
    with leasemq.Sender(broker.addr, timeout="10m") as sender:
        for call in (lambda: sender.send("t", "x"), lambda: sender.status(topic="t", unique_key="k")):
            with pytest.raises(leasemq.Refused, match=r"0\.12 or later: upgrade the broker") as error:
                call()
            assert error.value.status == "UNSUPPORTED"


def test_delay(broker, sender):
    sender.send("t", "later", delay=3600)
    sender.send("t", "soon", delay=0.05)
    assert wait_for(lambda: bodies(broker), "the message with the short delay") == ["soon"]


@pytest.mark.parametrize("segment", ["1MiB", "32MiB"])
def test_large_batches_keep_their_order(segment):
    sender = leasemq.Sender(timeout=PATIENCE)
    with Broker(sender, flags=["--segment-size", segment], timeout=PATIENCE) as broker:
        broker.run("topic", "create", "t", "--queues", "1")
        results = sender.send_batch("t", [*range(10_000), *[bytes(50_000)] * 200])
        assert [sent.offset for sent in results] == list(range(10_200))
        assert sender.send_batch("t", []) == []


def test_threads_and_tasks_share_a_sender(broker, sender):
    async def send_many(topic):
        return await asyncio.gather(sender.asend_batch(topic, [0, 1]), *(sender.asend(topic, i) for i in range(2, 200)))

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(lambda topic: asyncio.run(send_many(topic)), "abab"))
    for topic in "ab":
        assert sorted(map(int, bodies(broker, topic))) == sorted([*range(200)] * 2)


@pytest.mark.parametrize(
    ("topic", "message", "says"),
    [
        ("no spaces", Message(""), "topic name"),
        ("t", Message(bytes((4 << 20) + 1)), "the limit is 4194304"),
        ("t", Message("", key="é" * 128), "key has 256 bytes"),
        ("t", Message("", key=7), "key must be a str"),
        ("t", Message("", properties={str(i): "" for i in range(65)}), "65 properties"),
        ("t", Message("", properties={"a": "x" * 9000, "b": "x" * 9000}), "the limit is 16384"),
        ("t", Message("", start_within=-1), "between 0 and 365 days"),
        ("t", Message("", delay=float("nan")), "between 0 and 365 days"),
        ("t", Message("", delay=366 * 86400), "at most 365 days"),
        ("t", Message("", delay=datetime(2030, 1, 1)), "time zone"),
        ("t", Message(object()), "body must be .* not JSON serializable"),
        ("t", Message(float("nan")), "body cannot be encoded"),
        ("t", Message("", delay="10"), "delay must be seconds, a timedelta or a text"),
        ("t", Message("", delay="10M"), "delay must be .*, not '10M'"),
        ("t", Message("", start_within="-1s"), "start_within must be .*, not '-1s'"),
        ("t", Message("", delay=[1]), "delay must be .*, not list"),
        ("t", Message("", start_within=datetime(2030, 1, 1)), "start_within must be .*, not datetime"),
        ("t", Message("", properties="a=b"), "properties must be a dict"),
        (b"t", Message(""), "topic must be a str"),
    ],
)
def test_invalid_messages_are_refused_before_anything_is_sent(topic, message, says):
    with socket.create_server(("127.0.0.1", 0)) as server:
        with pytest.raises((ValueError, TypeError), match=says):
            leasemq.Sender(f"127.0.0.1:{server.getsockname()[1]}").send_batch(topic, ["valid", message])
        server.setblocking(False)
        with pytest.raises(BlockingIOError):
            server.accept()


def test_invalid_arguments():
    with pytest.raises(ValueError, match="is not like") as error:
        leasemq.Sender("leasemq://ada:secret@host:7650/")
    assert "secret" not in str(error.value)
    with pytest.raises(TypeError, match="list of messages"):
        leasemq.Sender().send_batch("t", "text")


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("addr", 7650),
        ("addr", ("host", 7650)),
        ("addr", []),
        ("timeout", None),
        ("timeout", "soon"),
        ("password", 1234),
        ("ca", True),
        ("tls", "no"),
    ],
)
def test_a_wrong_setting_is_named(name, value):
    with pytest.raises((TypeError, ValueError), match=f"^{name} "):
        leasemq.Sender(**{name: value})


def test_other_argument_types_work(broker):
    with leasemq.Sender([broker.addr, broker.addr], timeout=timedelta(minutes=2), tls="false") as sender:
        sender.send("t", "later", delay="10m")
        sender.send("t", "now", delay="0s", start_within="1h30m")
    (message,) = stored(broker, "t")
    assert message["body"] == "now" and "5400000" in str(message)
    assert [leasemq.Postpone(delay).delay_ms for delay in ("1.5s", "1d 1ms", "1w")] == [1500, 86_400_001, 604_800_000]


def test_a_batch_reports_each_result(broker, sender):
    far = datetime.now().astimezone().replace(year=2999, day=1)
    with pytest.raises(leasemq.BatchError, match="1 of 3 messages failed") as error:
        sender.send_batch("t", ["a", Message("b", delay=far), "c"])
    first, second, third = pickle.loads(pickle.dumps(error.value)).results
    assert (type(first), second.status, type(third)) == (leasemq.Sent, "INVALID", leasemq.Sent)
    assert bodies(broker) == ["a", "c"]


@contextlib.contextmanager
def server(handle):
    """Calls handle for one connection after the other, and yields the address."""

    def serve():
        with contextlib.suppress(OSError):
            while True:
                with listener.accept()[0] as connection, contextlib.suppress(OSError):
                    handle(connection)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        threading.Thread(target=serve, daemon=True).start()
        yield f"127.0.0.1:{listener.getsockname()[1]}"


def read_frame(connection):
    header = connection.recv(24, socket.MSG_WAITALL)
    if len(header) < 24:
        raise ConnectionError
    return header + connection.recv(wire.parse_header(header).body_bytes, socket.MSG_WAITALL)


def forward_until_send(client, upstream):
    """Returns the first SEND of a client without forwarding it."""
    while (request := read_frame(client))[3] != wire.SEND:
        upstream.sendall(request)
        client.sendall(read_frame(upstream))
    return request


def lossy_proxy(broker, loses_answer):
    """Passes every request to the broker, but drops the connection instead of some answers to SEND."""

    def handle(client):
        with socket.create_connection(broker.addr.split(":")) as upstream:
            while True:
                upstream.sendall(read_frame(client))
                answer = read_frame(upstream)
                if answer[3] == wire.SEND and loses_answer():
                    return
                client.sendall(answer)

    return server(handle)


def test_a_message_is_stored_once_when_answers_are_lost(broker):
    losses = [True, True, False, True, False]
    with lossy_proxy(broker, lambda: losses.pop(0)) as addr, leasemq.Sender(addr, timeout=PATIENCE) as sender:
        ids = [sent.id for sent in [*sender.send_batch("t", ["a", "b"]), sender.send("t", "c")]]
    assert not losses
    assert sorted(message["id"] for message in stored(broker, "t")) == ids


def test_the_broker_forgets_only_answered_messages(broker):
    losses = itertools.cycle([True, False])
    with lossy_proxy(broker, lambda: next(losses)) as addr, leasemq.Sender(addr, timeout=PATIENCE) as sender:
        for _ in range(5):
            sender.send_batch("t", range(100))
    stats = json.loads(broker.run("stats", "-o", "json"))
    assert (stats["messages"], stats["sends_repeated"]) == (500, 500)
    assert stats["producer_sequences"] < 100 + 16


def test_outcome_is_unknown_if_no_answer_arrives(broker):
    with lossy_proxy(broker, lambda: True) as addr, pytest.raises(leasemq.OutcomeUnknown):
        leasemq.Sender(addr, timeout=5).send("t", "x")
    assert bodies(broker) == ["x"]


def test_a_request_on_an_abandoned_connection_cannot_overtake_later_ones(broker):
    delayed = []

    def handle(client):
        upstream = stack.enter_context(socket.create_connection(broker.addr.split(":")))
        request = forward_until_send(client, upstream)
        if b"overtaken" in request:
            delayed.append((upstream, request))
        else:
            upstream.sendall(request)
            client.sendall(read_frame(upstream))

    with contextlib.ExitStack() as stack, server(handle) as addr, leasemq.Sender(addr, timeout=5) as sender:
        with pytest.raises(leasemq.OutcomeUnknown):
            sender.send("t", "overtaken")
        sender.send("t", "later")
        for upstream, request in delayed:
            with contextlib.suppress(ConnectionError):
                upstream.sendall(request)
                read_frame(upstream)
    assert bodies(broker) == ["later"]


def test_unavailable_if_nothing_was_sent():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        addr = f"127.0.0.1:{closed.getsockname()[1]}"
        with pytest.raises(leasemq.Unavailable, match=addr):
            leasemq.Sender(addr, timeout=0.2).send("t", "x")


@pytest.mark.parametrize(
    "send",
    [leasemq.Sender.send, lambda *arguments: asyncio.run(leasemq.Sender.asend(*arguments))],
    ids=["send", "asend"],
)
def test_a_stuck_name_lookup_does_not_outlast_the_timeout(monkeypatch, send):
    released, returned = threading.Event(), threading.Event()

    def look_up(*_):
        released.wait(PATIENCE)
        returned.set()
        raise socket.gaierror

    monkeypatch.setattr(socket, "getaddrinfo", look_up)
    with leasemq.Sender("localhost", timeout=0.2) as sender:
        for _ in range(2):
            with pytest.raises(leasemq.Unavailable, match="timed out"):
                send(sender, "t", "x")
    assert not returned.is_set()
    released.set()


def test_an_answer_that_never_ends_does_not_outlast_the_timeout(broker):
    stop, gave_up = threading.Event(), threading.Event()

    def trickle(client):
        with socket.create_connection(broker.addr.split(":")) as upstream:
            request_id = wire.parse_header(forward_until_send(client, upstream)[:24]).request_id
        for byte in wire.frame(wire.SEND, 0, request_id, bytes(20 * PATIENCE))[:-1]:
            client.sendall(bytes([byte]))
            if stop.wait(0.05):
                return
        gave_up.set()

    with server(trickle) as addr, pytest.raises(leasemq.OutcomeUnknown):
        leasemq.Sender(addr, timeout=5).send("t", "x")
    assert not gave_up.is_set()
    stop.set()


def test_another_kind_of_server_is_reported():
    def handle(client):
        if b"\n" in client.recv(1024):  # an HTTP server answers only a whole line
            client.sendall(b"HTTP/1.1 400 Bad Request\r\n\r\n")

    with server(handle) as addr, pytest.raises(leasemq.Unavailable, match=r"not a leasemq broker: .* in HTTP"):
        leasemq.Sender(addr, timeout=PATIENCE).send("t", "x")


def test_nothing_is_lost_or_doubled_when_the_broker_is_killed(broker, sender):
    sent, stop = [], threading.Event()

    def send_until_stopped(name):
        while not stop.is_set():
            sent.append(sender.send("t", name).id)

    with ThreadPoolExecutor(4) as pool:
        threads = [pool.submit(send_until_stopped, str(i)) for i in range(4)]
        try:
            for _ in range(3):
                broker.restart()
                before = len(sent)
                wait_for(lambda before=before: len(sent) > before + 50, "more sends")
        finally:
            stop.set()
        for thread in threads:
            thread.result()
    assert sorted(message["id"] for message in stored(broker, "t")) == sorted(sent)


def test_a_cancelled_send_does_not_disturb_others(broker, sender):
    async def scenario():
        broker.kill()
        cancelled, other = (asyncio.create_task(sender.asend("t", body)) for body in ("cancelled", "other"))
        await asyncio.sleep(0)
        cancelled.cancel()
        await asyncio.wait([cancelled])
        broker.restart()
        await other

    asyncio.run(scenario())
    assert bodies(broker) == ["other"]


@pytest.mark.parametrize("fork", ["os.fork", "ctypes.PyDLL(None).fork"], ids=["with hooks", "in C"])
def test_fork(broker, fork):
    program = f"""
import ctypes, os, signal, sys, threading, time, leasemq
sys.setswitchinterval(1000)  # threads give up the GIL only when they block
sender = leasemq.Sender(timeout={PATIENCE})
sender.send("t", "before")
# If a thread waits for the GIL during a fork in C, the child's interpreter hangs, so the sender's thread must be idle.
(thread,) = set(threading.enumerate()) - {{threading.main_thread()}}
while (frame := sys._current_frames().get(thread.ident)) and frame.f_code.co_name != "wait":
    time.sleep(0.001)
# The interpreter keeps pointers into the stack of a waiting thread, and a fork in C does not clear
# them. A larger size keeps the child's thread from reusing that stack.
threading.stack_size(32 << 20)
child = {fork}()
signal.alarm({PATIENCE})
sender.send_batch("t", ["parent" if child else "child"] * 2)
if child:
    assert os.wait()[1] == 0
    sender.send("t", "after")
else:
    sender.close()
    os._exit(0)
"""
    subprocess.run([sys.executable, "-c", program], env=broker.env, check=True, timeout=PATIENCE)
    assert sorted(bodies(broker)) == ["after", "before", "child", "child", "parent", "parent"]


def test_greenlets_share_a_sender_that_is_older_than_the_patch(broker):
    program = f"""
import leasemq
sender = leasemq.Sender(timeout={PATIENCE})
import gevent.monkey
gevent.monkey.patch_all()
gevent.joinall([gevent.spawn(sender.send, "t", i) for i in range(3)], raise_error=True)
"""
    subprocess.run([sys.executable, "-c", program], env=broker.env, check=True, timeout=PATIENCE)
    assert sorted(bodies(broker)) == ["0", "1", "2"]


def test_a_sender_works_if_gevent_has_patched_sockets_but_not_threads(broker):
    program = f"""
import gevent.monkey
gevent.monkey.patch_all(thread=False, select=False)  # as importing grequests does
import leasemq
leasemq.Sender(timeout={PATIENCE}).send("t", "sent")
"""
    subprocess.run([sys.executable, "-c", program], env=broker.env, check=True, timeout=PATIENCE)
    assert bodies(broker) == ["sent"]


@pytest.mark.parametrize("password", ["plain", "I\u00adX\u00a0\u2168", "key \U0001f511\u00a0", "\u05d0\u05d1\u00a01"])
def test_login(broker, sender, password):
    sender.send("t", "before there are users")
    broker.run("user", "add", "ada", "--yes", "--password-file", "-", input=password)
    with leasemq.Sender(broker.addr, user="ada", password=password, timeout=PATIENCE) as ada:
        ada.send("t", "x")
    with pytest.raises(leasemq.Refused, match=r"LOGIN_REQUIRED.*LEASEMQ_USER"):
        sender.send("t", "x")


def test_rights_limits_and_wrong_passwords(broker, tmp_path, monkeypatch):
    broker.run("user", "add", "ada", "--yes", "--password-file", "-", input="secret")
    (tmp_path / "password").write_text("secret\n")
    monkeypatch.setenv("LEASEMQ_USER", "ada")
    monkeypatch.setenv("LEASEMQ_PASSWORD_FILE", str(tmp_path / "password"))
    add = ["user", "add", "shop", "--allow", "send topic:t", "--limit", "requests=5", "--password-file", "-"]
    binary = broker.env["LEASEMQ_BINARY"]
    subprocess.run([binary, *add, "--addr", broker.addr], input=b"other", check=True, env=os.environ)
    leasemq.Sender(broker.addr, timeout=PATIENCE).send("t", "as ada")

    shop = leasemq.Sender(broker.addr, user="shop", password="other", timeout=PATIENCE)
    assert len({shop.send("t", i).id for i in range(10)}) == 10  # throttled sends are repeated
    for sender, status in [
        (shop, "NOT_ALLOWED"),
        (leasemq.Sender(broker.addr, user="shop", timeout=PATIENCE), "LOGIN_REQUIRED"),  # ada's password is not tried
        (leasemq.Sender(broker.addr, password="wrong", timeout=PATIENCE), "LOGIN_FAILED"),
    ]:
        with pytest.raises(leasemq.Refused) as error:
            sender.send("u", "x")
        assert error.value.status == status


def test_without_a_broker_the_error_says_how_to_start_one():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{unused.getsockname()[1]}"
        with leasemq.Sender(address, timeout=0.5) as sender:
            for call in (lambda: sender.send("t", "x"), lambda: sender.status(topic="t", unique_key="k")):
                with pytest.raises(leasemq.Unavailable, match=f"leasemq broker --listen {address}$"):
                    call()
