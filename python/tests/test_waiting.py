"""status, wait and cancel: naming a job, bad input, and the connection that the waits share."""

import asyncio
import math
import pickle
import socket
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest
from conftest import PATIENCE, wait_for
from test_cluster import exchange
from test_sender import read_frame, server
from test_wire import answer

import leasemq
from leasemq._sender import jobwire, tracking, wire

ECHO = "app.handler('t', group='g', concurrency=64, result=True)(lambda job: job.body)"
UNKNOWN_ID = "6553f100-0000000000000f80"


def blocking(sender, name, *arguments, **options):
    value = getattr(sender, name)(*arguments, **options)
    return list(value) if name == "follow" else value


def in_event_loop(sender, name, *arguments, **options):
    async def call():
        value = getattr(sender, "await_result" if name == "wait" else f"a{name}")(*arguments, **options)
        return [chunk async for chunk in value] if name == "follow" else await value

    return asyncio.run(call())


both_ways = pytest.mark.parametrize("call", [blocking, in_event_loop])
ALL_CALLS = ("status", "wait", "follow", "cancel")


def bind(broker, group="g", *flags):
    broker.run("group", "create", group, "--topic", "t", *flags)


def until_waiting(sender, count=1):
    """Returns when the broker has read count requests that wait, because it has answered a later request."""
    wait_for(lambda: len(sender._request_queue()._exchange._in_flight) >= count, "the waits to be sent")
    with pytest.raises(leasemq.Error):
        sender.status(UNKNOWN_ID)


@both_ways
def test_by_id_and_by_unique_key(project, sender, call):
    project.write(ECHO)
    sent = sender.send("t", "hello", unique_key="k")
    assert call(sender, "status", sent) == leasemq.JobStatus(sent.id, "t", "", "ready", False, 0, "", "")
    with pytest.raises(leasemq.WaitTimeout, match="it is ready, and no group reads the topic t"):
        call(sender, "wait", sent, timeout=0)
    with pytest.raises(TimeoutError):
        call(sender, "follow", sent, timeout="50ms")
    with pytest.raises(leasemq.Refused, match="no group reads the topic t yet, so the job was not cancelled"):
        call(sender, "cancel", sent)
    project.start()
    for name in ({"topic": "t", "unique_key": "k"}, {"job": sent}, {"job": sent.id, "topic": "t", "group": "g"}):
        assert call(sender, "wait", **name, timeout=PATIENCE) == leasemq.Result(sent.id, b"hello")
        assert call(sender, "follow", **name) == []
        assert call(sender, "cancel", **name) is False
        status = call(sender, "status", **name)
        assert (status.state, status.ended, status.group) == ("done", True, "g") and status.attempt in (1, None)


@both_ways
@pytest.mark.parametrize(("delay", "state"), [(0, "ready"), ("1h", "delayed")])
def test_cancel_ends_a_wait(broker, sender, call, delay, state):
    sent = sender.send("t", "x", delay=delay, unique_key="k")
    bind(broker)
    assert call(sender, "status", sent).state == state
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(call, sender, "wait", sent, timeout=PATIENCE)
        until_waiting(sender)
        assert call(sender, "cancel", topic="t", unique_key="k") is True
        error = pickle.loads(pickle.dumps(waiting.exception()))
    text = f"the job {sent.id} is cancelled: a client or an operator withdrew it"
    assert (type(error), error.state, str(error)) == (leasemq.NotDone, "cancelled", text)
    assert call(sender, "cancel", sent) is True


def test_a_wait_keeps_its_job_when_another_takes_the_unique_key(broker, sender):
    broker.run("topic", "create", "t", "--unique-until", "ended")
    bind(broker)
    first = sender.send("t", "first", unique_key="k")
    steps = tracking.wait(tracking.job_ref(None, "t", "k", ""), math.inf, PATIENCE)
    request = steps.send(sender._request_queue().call(next(steps)))
    assert sender.cancel(first)
    assert not sender.send("t", "second", unique_key="k").duplicate
    with pytest.raises(leasemq.NotDone, match=first.id):
        steps.send(sender._request_queue().call(request))


@pytest.mark.parametrize("name", ALL_CALLS)
def test_invalid_arguments(name):
    call = getattr(leasemq.Sender(), name)  # no request is made, not even by an iterator
    for arguments, says in [
        ({"job": "17"}, "'17' is not a message id"),
        ({"job": "00000000-0000000000000000"}, "is not a message id"),
        ({"job": 17}, "job must be a message id or the result of send, not int"),
        ({}, "name the job"),
        ({"unique_key": "k"}, "name the job"),
        ({"job": UNKNOWN_ID, "topic": "t", "unique_key": "k"}, "name the job"),
        ({"topic": "t", "unique_key": "k" * 256}, "unique_key has 256 bytes"),
        ({"job": UNKNOWN_ID, "group": "a b"}, "group name"),
        *(({"job": UNKNOWN_ID, "timeout": timeout}, "timeout") for timeout in (-1, float("nan"), "soon")),
    ]:
        with pytest.raises((ValueError, TypeError), match=says):
            call(**arguments)


@both_ways
def test_jobs_that_cannot_be_found(broker, sender, call):
    sent = sender.send("t", "x")
    for name in ALL_CALLS:
        with pytest.raises(leasemq.JobNotFound, match=f"there is no job {UNKNOWN_ID}"):
            call(sender, name, UNKNOWN_ID)
        with pytest.raises(leasemq.JobNotFound, match="does not remember the unique key 'k'"):
            call(sender, name, topic="t", unique_key="k")
    bind(broker, "a")
    bind(broker, "b")
    bind(broker, "reader", "--assigned")
    for name in ("status", "wait", "follow"):
        for group, says in {"": "several groups|groups read", "reader": "assigned", "none": "GROUP_NOT_FOUND"}.items():
            with pytest.raises(leasemq.Refused, match=says):
                call(sender, name, sent, group=group)
    assert call(sender, "cancel", sent, group="a")
    assert [call(sender, "status", sent, group=group).state for group in "ab"] == ["cancelled", "ready"]


def test_rights(broker, sender):
    def as_admin(*arguments, input=b""):
        env = broker.env | {"LEASEMQ_USER": "ada", "LEASEMQ_PASSWORD": "secret"}
        subprocess.run([env["LEASEMQ_BINARY"], *arguments], input=input, env=env, check=True)

    sent = sender.send("t", "x")
    bind(broker)
    broker.run("user", "add", "ada", "--yes", "--password-file", "-", input="secret")
    rights = ["--allow", "look topic:t", "--allow", "look group:g"]
    as_admin("user", "add", "web", *rights, "--limit", "requests=5", "--password-file", "-", input=b"other")
    with (
        leasemq.Sender(broker.addr, user="web", password="other", timeout=PATIENCE) as web,
        ThreadPoolExecutor() as pool,
    ):
        assert {web.status(sent).state for _ in range(8)} == {"ready"}  # throttled requests are repeated
        with pytest.raises(leasemq.Refused, match="NOT_ALLOWED"):
            web.cancel(sent)
        waiting = pool.submit(web.wait, sent, timeout=PATIENCE)
        until_waiting(web)
        as_admin("user", "update", "web", "--allow", "look topic:t")
        as_admin("message", "cancel", sent.id)
        assert waiting.exception().status == "NOT_ALLOWED"
    with pytest.raises(leasemq.Refused, match="LOGIN_REQUIRED"):
        sender.wait(sent)


def test_many_waits_share_a_connection_through_a_restart(project, broker):
    async def scenario(sender):
        sent = await sender.asend_batch("t", range(1000))
        abandoned, *waits = (asyncio.create_task(sender.await_result(job, timeout=PATIENCE)) for job in sent)
        statuses = await asyncio.gather(*(sender.astatus(job) for job in sent[:20]))
        assert {status.state for status in statuses} == {"ready"}
        assert await asyncio.gather(*(sender.acancel(job) for job in extra)) == [True] * len(extra)
        abandoned.cancel()
        broker.restart()
        project.start()
        assert [result.json() for result in await asyncio.gather(*waits)] == list(range(1, 1000))

    project.write(ECHO)
    with leasemq.Sender(broker.addr, timeout=PATIENCE) as sender:
        extra = sender.send_batch("t", range(20))
        bind(broker)
        asyncio.run(scenario(sender))


def test_a_wait_outlasts_an_outage_but_a_wrong_address_fails(project, broker):
    project.write(ECHO)
    with leasemq.Sender(broker.addr, timeout=PATIENCE) as sender, ThreadPoolExecutor() as pool:
        sent = sender.send("t", "hello")
        sender.status(sent)
        sender._timeout = 1
        waiting = pool.submit(sender.wait, sent)
        wait_for(lambda: sender._request_queue()._exchange._in_flight, "the wait to be sent")
        broker.kill()
        for call in (blocking, in_event_loop):
            with pytest.raises(leasemq.Unavailable, match=broker.addr):
                call(sender, "wait", sent)
        broker.restart()
        project.start()
        assert waiting.result(PATIENCE).text() == "hello"


def test_close_ends_a_wait(sender):
    sent = sender.send("t", "x")
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(sender.wait, sent, timeout=PATIENCE)
        until_waiting(sender)
        sender.close()
        assert str(waiting.exception()) == "the sender was closed"
    assert sender.status(sent).state == "ready"


def test_a_cancelled_wait_is_freed_at_once(sender):
    sent = sender.send("t", "x")

    async def give_up():
        task = asyncio.create_task(sender.await_result(sent))
        await asyncio.to_thread(until_waiting, sender)
        exchange = sender._request_queue()._exchange
        (request_id,) = exchange._in_flight
        task.cancel()
        return exchange, request_id

    exchange, request_id = asyncio.run(give_up())
    for _ in range(1000):  # these round trips take far less than the 20 s of the wait
        if request_id not in exchange._in_flight:
            return
        sender.status(sent)
    pytest.fail("the broker has not answered the wait")


def test_the_details_of_an_answer():
    ended = jobwire.parse_wait(answer("WAIT answer with details")[1])
    assert (ended.output_cut, ended.ran_seconds, ended.consumer) == (True, 1.5, "host-3:9921")
    assert ended.ended_at.timestamp() == 1_766_570_000
    watch = tracking._Watch(ended.job, 0, 0, follow=False)
    with pytest.raises(leasemq.WaitTimeout, match="it is ready, and the group inference is paused"):
        watch.check_deadline(watch.accept(answer("WAIT answer with a holdup")[1]))
    limited = watch.accept(answer("WAIT answer with HOLDUP_REASONS")[1])
    assert (limited.holdup, limited.holdup_cause) == ("", "rate")
    with pytest.raises(leasemq.WaitTimeout, match="it is ready, and the group inference is at its rate"):
        watch.check_deadline(limited)


def test_a_wait_leaves_a_frozen_leader(project, broker, sender):
    frozen = threading.Event()

    def node(client):
        with socket.create_connection(broker.addr.split(":")) as upstream:
            while (request := read_frame(client))[3] != wire.WAIT:
                client.sendall(exchange(upstream, request))
            frozen.set()
            while True:
                read_frame(client)

    project.write(ECHO)
    sent = sender.send("t", "hello")
    project.drain()
    with server(node) as addr:
        while not frozen.is_set():  # on a slow machine, the sender may skip the first node
            with leasemq.Sender(f"{addr},{broker.addr}", timeout=600) as waiter:
                assert waiter.wait(sent, timeout=PATIENCE).text() == "hello"


def test_fork_and_greenlets(project, broker, sender):
    project.write(ECHO)
    project.start()
    program = f"""
import os, leasemq
sender = leasemq.Sender(timeout={PATIENCE})
def call(text):
    assert sender.wait(sender.send("t", text)).text() == text
call("before")
if os.fork():
    call("parent")
    assert os.wait()[1] == 0
    call("after")
else:
    call("child")
"""
    green = "import gevent.monkey\ngevent.monkey.patch_all()\n" + program.partition("if os.fork")[0]
    green += "gevent.joinall([gevent.spawn(call, text) for text in 'abc'], raise_error=True)"
    for source in (program, green):
        subprocess.run([sys.executable, "-c", source], env=broker.env, check=True, timeout=PATIENCE)


def test_truncated_answers_are_protocol_errors():
    body = answer("WAIT answer")[1]
    for length in range(len(body)):
        with pytest.raises(wire.ProtocolError):
            jobwire.parse_wait(body[:length])
