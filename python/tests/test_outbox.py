"""leasemq.outbox on SQLite, and the agreement of its rows and tables with the leasemq command."""

import asyncio
import json
import socket
import sqlite3
import subprocess
import sys
import uuid
from contextlib import closing
from dataclasses import replace
from datetime import UTC, datetime

import pytest
from conftest import PATIENCE, stored

import leasemq
from leasemq import Message, outbox
from leasemq._sender import search, wire
from leasemq.testing import inline

app = leasemq.App()


@app.task(name="ship")
def ship(order: int) -> int:
    return order


MESSAGES = [
    Message({"a": "é🚚\0\udc80"}, tag="t", key="\udcff", order_key="é", start_within="1h", priority="high"),
    Message(b"\xff\0", unique_key="own", properties={"a": "", "b": "\udcfe"}),
    Message("\x01" * ((1 << 20) + 1)),
    Message("null", delay=datetime(2020, 1, 1, 1, 1, 1, 5000, tzinfo=UTC)),
    Message(b"", delay=0.001),
]


@pytest.fixture
def database():
    with closing(sqlite3.connect(":memory:")) as connection:
        for statement in outbox.schema("sqlite"):
            connection.execute(statement)
        yield connection


def test_only_a_committed_job_runs(database):
    with inline(app) as queue:
        outbox.add(database.cursor(), ship.message(1))
        database.rollback()
        key = outbox.add(database.cursor(), ship.message(2))
        database.commit()
        assert queue.sent(ship) == []
        assert [outbox.relay(database.cursor(), app) for _ in range(2)] == [1, 0]
        assert queue.sent(ship) == [{"order": 2}]
        assert app.wait(topic=ship.topic, unique_key=key).json() == 2


def test_relay_sends_what_a_direct_send_would(database):
    with inline(app) as queue:
        keys = [outbox.add(database, message, topic="outbox") for message in MESSAGES]
        outbox.relay(database.cursor(), app)
        for message, key in zip(MESSAGES, keys, strict=True):
            generated = replace(message, unique_key=key, properties={"leasemq-generated-key": key})
            app.send_batch("direct", [message if message.unique_key else generated])
        assert queue.sent("outbox") == queue.sent("direct") and keys[1] == "own"


def test_the_command_reads_a_row_as_a_direct_send(broker, sender):
    broker.run("topic", "create", "rows", "--priorities")
    rows = "\n".join(outbox.row(message, topic="rows")["message"] for message in MESSAGES)
    broker.run("send", "--topic", "rows", "--format", "jsonl", input=rows)
    sender.send_batch("direct", MESSAGES)

    def contents(topic):
        names = ("body", "tag", "key", "order_key", "unique_key", "properties")
        parts = [{k: v for k, v in m.items() if k.removesuffix("_base64") in names} for m in stored(broker, topic)]
        return sorted(json.dumps(part, sort_keys=True) for part in parts if set(part) - {"body"} or part.get("body"))

    assert len(direct := contents("direct")) == len(MESSAGES) - 1  # the last one may still be delayed
    assert contents("rows") == direct


@pytest.mark.parametrize("kind", ["postgres", "mysql", "mariadb"])
def test_the_schema_is_that_of_the_command(broker, kind):
    assert ";\n\n".join(outbox.schema(kind)) + ";\n" == broker.run("outbox", "schema", "--database", kind)


def test_hooks_run_once_and_add_the_trace_context(database):
    sdk = pytest.importorskip("opentelemetry.sdk.trace")
    from leasemq.otel import instrument

    traced, provider, calls = leasemq.App(), sdk.TracerProvider(), []
    instrument(traced, tracer_provider=provider)

    @traced.around_send
    def count(sending):
        yield calls.append(sending.topic)

    @traced.task(name="noop")
    def noop() -> None: ...

    with inline(traced) as queue:
        with provider.get_tracer("test").start_as_current_span("request") as span:
            outbox.add(database, replace(noop.message(), key="k"))
        outbox.relay(database.cursor(), traced)
        assert f"{span.get_span_context().trace_id:032x}" in queue.sent("tasks")[0].properties["traceparent"]
    assert calls == ["tasks"]


def test_an_invalid_message_is_not_inserted(database):
    class AsyncCursor:
        async def execute(self, statement, parameters): ...

    for cursor, message, options, error in [
        (database, Message(b"x" * 5_000_000), {"topic": "t"}, "the limit is"),
        (database, Message(b""), {"topic": "a b"}, "topic name"),
        (database, Message(b""), {}, "needs topic="),
        (database, "body", {"topic": "t"}, "not str"),
        (AsyncCursor(), ship.message(1), {}, "outbox.row"),
    ]:
        with pytest.raises((TypeError, ValueError), match=error):
            outbox.add(cursor, message, **options)
    assert database.execute("SELECT * FROM leasemq_outbox").fetchall() == []


def test_relay_marks_an_invalid_row_and_continues(database):
    for text in ("{", "[]", '{"boddy": 1}', '{"tag": "ship", "body": {"order": 7}, "priority": "normal"}'):
        database.execute("INSERT INTO leasemq_outbox (topic, message) VALUES ('tasks', ?)", [text])
    with inline(app) as queue:
        assert outbox.relay(database.cursor(), app) == 1
        assert queue.sent(ship) == [{"order": 7}]
    errors = [error for (error,) in database.execute("SELECT error FROM leasemq_outbox")]
    assert len(errors) == 3 and all(errors) and "boddy" in errors[2]


def test_a_row_stays_while_the_broker_is_down(database, broker):
    outbox.add(database, ship.message(1))
    broker.kill()
    with leasemq.Sender(broker.addr, timeout=0.1) as sender, pytest.raises(leasemq.Unavailable):
        outbox.relay(database.cursor(), sender)
    assert database.execute("SELECT error FROM leasemq_outbox").fetchall() == [("",)]


@pytest.mark.parametrize("own_key", [None, "own", "a:b", "k" * 250], ids=["token", "own", "colon", "longest"])
def test_a_task_finds_only_its_own_job_by_the_result_of_add(database, own_key):
    other = leasemq.App().remote_task("other")(lambda: None)
    with inline(app, other._sender):
        key = outbox.add(database, ship.options(unique_key=own_key).message(7))
        with pytest.raises(leasemq.JobNotFound):
            ship.job(unique_key=key).wait()
        outbox.relay(database.cursor(), app)
        assert ship.job(unique_key=key).wait() == 7
        with pytest.raises(leasemq.JobNotFound):
            other.job(unique_key=key[:200]).wait()


def test_a_call_looks_for_a_job_whose_row_has_not_been_sent(database, broker, sender, monkeypatch):
    broker.run("topic", "create", "tasks")
    broker.run("group", "create", "tasks", "--topic", "tasks")
    with leasemq.App(broker.addr, timeout=PATIENCE) as caller:
        remote = caller.remote_task("ship")(lambda: None)

        def add(unique_key=None):
            return outbox.add(database, remote.options(unique_key=unique_key).message())

        def relay_instead_of_pausing(pause):
            assert outbox.relay(database.cursor(), sender) == 1
            return 0

        monkeypatch.setattr(caller, "_seconds_of", relay_instead_of_pausing, raising=False)
        assert remote.job(unique_key=add()).signal("approved", True)
        assert asyncio.run(remote.job(unique_key=add("a")).acancel())
        assert caller.cancel(topic="tasks", unique_key=add())
        assert caller.cancel(topic="tasks", unique_key=outbox.add(database, Message("", unique_key="c"), topic="tasks"))
        add("b")
        with pytest.raises(leasemq.WaitTimeout):
            remote.job(unique_key="b").wait(1)


class Paused(Exception):
    """A call has begun to wait for a missing job."""


@pytest.mark.parametrize("sign", ["none", "the import", "a relay"])
def test_a_missing_key_is_reported_at_once_unless_an_outbox_may_be_in_use(broker, monkeypatch, sign):
    def pause(_):
        raise Paused

    host, port = broker.addr.split(":")
    with leasemq.App(broker.addr, timeout=PATIENCE) as caller, socket.create_connection((host, int(port))) as relay:
        monkeypatch.setattr(caller, "_seconds_of", pause, raising=False)
        if sign != "the import":
            monkeypatch.setattr(search, "uses_outbox", False)
        if sign == "a relay":
            relay.sendall(wire.frame(wire.HELLO, 0, 1, wire.hello_request(0, "leasemq outbox relay")))
            relay.recv(1)
        remote, token = caller.remote_task("ship")(lambda: None), str(uuid.uuid4())
        for call in (
            remote.job(unique_key="own").wait,
            remote.job(unique_key=token).cancel,
            lambda: asyncio.run(remote.job(unique_key=token).await_result()),
            lambda: remote.job(unique_key=token).signal("approved", True),
            lambda: caller.wait(topic="tasks", unique_key=token),
        ):
            with pytest.raises(leasemq.JobNotFound if sign == "none" else Paused):
                call()


def test_only_an_explicit_import_counts_as_a_use_of_the_outbox():
    pytest.importorskip("django.tasks")
    show = "print(leasemq._sender.search.uses_outbox)"
    program = f"import leasemq.testing, leasemq.django._backend; {show}; import leasemq.outbox; {show}"
    assert subprocess.check_output([sys.executable, "-c", program], text=True).split() == ["False", "True"]


def test_a_job_that_was_rolled_back_is_not_found(database, broker, monkeypatch):
    with leasemq.App(broker.addr, timeout=PATIENCE) as caller:
        remote = caller.remote_task("ship")(lambda: None)
        key = outbox.add(database, remote.message())
        with pytest.raises(leasemq.JobNotFound):
            remote.job(unique_key=key).wait(0.1)
        monkeypatch.setattr(search, "WAIT_SECONDS", 0.1)
        with pytest.raises(leasemq.JobNotFound):
            caller.wait(topic="tasks", unique_key=key)


def test_rows_with_a_zero_token_become_separate_jobs(database):
    row = outbox.row(ship.message(1)) | {"token": "00000000-0000-0000-0000-000000000000"}
    database.executemany(
        "INSERT INTO leasemq_outbox (token, topic, message) VALUES (:token, :topic, :message)", [row] * 5
    )
    with inline(app) as queue:
        outbox.relay(database.cursor(), app)
        assert len(queue.sent(ship)) == 5


def test_the_outbox_refuses_to_replace():
    with pytest.raises(ValueError, match="cannot replace a job"):
        outbox.row(leasemq.Message("x", unique_key="k", replace=True), topic="t")
