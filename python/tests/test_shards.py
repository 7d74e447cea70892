"""A Sender over several shards."""

import asyncio
import dataclasses
import json
import pickle
import socket
from contextlib import ExitStack, suppress

import pytest
from conftest import PATIENCE, ROOT, wait_for

import leasemq
from leasemq._sender.shards import Router
from leasemq.testing import Broker, inline

VECTORS = json.loads((ROOT / "protocol/testdata/shards.json").read_text())


@pytest.fixture
def brokers():
    with ExitStack() as stack:
        shards = {name: stack.enter_context(Broker(flags=["--shard", name], timeout=PATIENCE)) for name in "abc"}
        shards["a"].run("shard", "set", listed(shards))
        yield shards


def listed(brokers):
    return ",".join(f"{name}={broker.addr}" for name, broker in brokers.items())


def key_of(shard):
    keys = map(str, range(100))
    return next(key for key in keys if Router("abc").divide([leasemq.Message(1, key=key)], {})[0].shard == shard)


def test_the_rule_follows_the_vectors():
    assert VECTORS
    for vector in VECTORS:
        keys = {name: vector[name] for name in ("order_key", "key", "unique_key") if name in vector}
        (part,) = Router(vector["shards"]).divide([leasemq.Message(1, **keys)], {})
        assert part.shard == vector["shard"], vector


@pytest.mark.parametrize("shards", ["", "h:1", "a=", "=h", "a=h,", "a=h,a=i", "a b=h", "u:secret=@h", {}, {"a": []}])
def test_a_malformed_list_is_refused_without_its_password(shards):
    with pytest.raises(ValueError) as error:
        leasemq.Sender(shards=shards)
    assert "secret" not in str(error.value)


def test_python_and_the_command_store_each_job_once(brokers):
    with leasemq.App(shards=listed(brokers), timeout=PATIENCE) as app:

        @app.remote_task("charge", topic="t")
        def charge(order: int) -> None: ...

        messages = [charge.options(unique_key=str(n)).message(n) for n in range(100)]
        for kind in ("order_key", "key"):
            messages += [leasemq.Message(n, unique_key=f"{kind}{n}", **{kind: f"é{n}"}) for n in range(100)]
        sent = app.send_batch("t", messages)
        assert {s.shard for s in sent} == set(brokers) and not any(s.duplicate for s in sent)
        assert [(s.id, s.shard) for s in asyncio.run(app.asend_batch("t", messages))] == [(s.id, s.shard) for s in sent]
    lines = "".join(json.dumps({k: getattr(m, k) for k in ("order_key", "key", "unique_key")}) + "\n" for m in messages)
    command = ["send", "--topic", "t", "--format", "jsonl", "-o", "json", "--shards", listed(brokers)]
    assert json.loads(brokers["a"].run(*command, input=lines))["duplicates"] == len(messages)


def test_each_refused_message_names_its_shard(brokers):
    with leasemq.Sender(brokers["a"].addr, timeout=PATIENCE) as sender:
        sender.send("t", 1, unique_key=key_of("a"))
        with pytest.raises(leasemq.BatchError) as batch:
            sender.send_batch("t", [leasemq.Message(1, unique_key=key_of(name)) for name in "abc"])
    duplicate, *refused = batch.value.results
    assert duplicate.duplicate
    for error, name in zip(refused, "bc", strict=True):
        assert error.status == "INVALID" and f"the key belongs to shard {name};" in str(error)


def test_swapped_addresses_store_nothing(brokers):
    swapped = listed(brokers | {"a": brokers["b"], "b": brokers["a"]})
    with (
        leasemq.Sender(shards=swapped) as sender,
        pytest.raises(leasemq.Unavailable, match="shard a leads to shard 'b'"),
    ):
        sender.send("t", 1, key=key_of("a"))
    with pytest.raises(leasemq.Error, match='shard a leads to shard "b"'):
        brokers["a"].run("send", "--topic", "t", "--shards", swapped, "hello")
    assert all(json.loads(broker.run("topic", "list", "-o", "json")) == [] for broker in brokers.values())


def test_a_broker_without_a_name_is_accepted(broker):
    with leasemq.Sender(shards={"a": broker.addr}, timeout=PATIENCE) as sender:
        assert sender.send("t", 1).shard == "a"


@pytest.mark.parametrize("is_async", [False, True])
def test_only_the_keys_of_a_shard_that_is_down_fail(brokers, is_async):
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        shards = {name: broker.addr for name, broker in brokers.items()} | {"b": str(refusing.getsockname()[1])}
        with leasemq.Sender(shards=shards, timeout=PATIENCE) as sender:
            send = (lambda *args: asyncio.run(sender.asend_batch(*args))) if is_async else sender.send_batch
            assert "b" not in {send("t", [n])[0].shard for n in range(30)}
            sender.shard("b").close()
            sender.shard("b")._timeout = 0.1
            with pytest.raises(leasemq.BatchError) as error:
                send("t", [leasemq.Message(1, key=key_of(name)) for name in "bca"] + [2])
            down, c, a, keyless = error.value.results
            assert isinstance(down, leasemq.Unavailable) and keyless.shard != "b"
            assert (down.shard, c.shard, a.shard) == ("b", "c", "a")
            assert [sender.status(job).state for job in (a, a.id, c.id)] == ["ready"] * 3
            sender.send("t", 1, unique_key=key_of("b"), order_key=key_of("a"))
            sender._timeout = 0.5
            with pytest.raises(leasemq.Unavailable):  # that shard may have its own job with the key
                sender.status(topic="t", unique_key=key_of("b"))
            with pytest.raises(leasemq.Unavailable):  # the job may be on that shard
                sender.status(topic="t", unique_key="unknown")


def test_fail_fast_does_not_wait_for_a_shard_that_is_down(brokers):
    with leasemq.Sender(shards=listed(brokers), timeout=600, fail_fast=True) as sender:
        brokers["b"].kill()
        for _ in range(3):
            with pytest.raises(leasemq.Unavailable):
                sender.send("t", 1, key=key_of("b"))
        assert sender.send("t", 1, key=key_of("a")).shard == "a"
        brokers["b"].restart()

        def is_back():
            with suppress(leasemq.Unavailable):
                return sender.send("t", 1, key=key_of("b"))

        wait_for(is_back, "the shard")


@pytest.mark.parametrize("is_async", [False, True])
def test_messages_without_a_key_avoid_a_shard_that_has_returned_empty(brokers, caplog, is_async):
    with (
        Broker(flags=["--shard", "b"], timeout=PATIENCE) as empty,
        leasemq.Sender(shards=listed(brokers | {"b": empty}), timeout=PATIENCE) as sender,
    ):
        send = (lambda *args: asyncio.run(sender.asend(*args))) if is_async else sender.send
        assert {send("t", n).shard for n in range(60)} == {"a", "c"}
        with pytest.raises(leasemq.Refused, match="leasemq shard set"):
            sender.send("t", 1, key=key_of("b"))
        assert caplog.text.count("shard b has no list") == 1
        empty.run("shard", "set", listed(brokers | {"b": empty}))
        wait_for(lambda: send("t", 1).shard == "b", "a message for the shard")


def test_a_sender_names_a_shard_with_another_list(brokers, caplog):
    brokers["b"].run("shard", "set", "--force", listed({"b": brokers["b"]}))
    with leasemq.Sender(shards=listed(brokers), timeout=PATIENCE) as sender:
        sender.send_batch("t", [leasemq.Message(1, key=key_of(name)) for name in "abc"])
    assert caplog.messages == ["shard b has the list b instead of a,b,c; run leasemq shard check"]


def test_a_message_that_may_be_stored_goes_to_no_other_shard():
    router, results = Router("abc"), {}
    (part,) = router.divide([leasemq.Message(1), leasemq.Message(2)], results)
    again = router.record(part, [leasemq.OutcomeUnknown(), leasemq.Unavailable()], results)
    assert again.indexes == [1] and again.shard != part.shard


WORKER = """
import leasemq

app = leasemq.App(shards=%r, timeout=60)

@app.task(steps=True)
def approve(order: int) -> str:
    return leasemq.step.wait("answer", str)
"""


def test_another_process_finds_a_job_on_its_shard(brokers, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    source = WORKER % listed(brokers)
    (tmp_path / "worker.py").write_text(source)
    own, other = {"__name__": "worker"}, {"__name__": "worker"}
    exec(source, own)
    exec(source, other)
    with own["app"], other["app"] as app:
        approve, jobs = other["approve"], []
        for name in "ab":  # c has neither the topic nor the group
            brokers[name].work("worker:app")
        for n in range(24):
            shard = "ab"[n % 2]
            sent = own["approve"].options(unique_key=f"o{n}", order_key=key_of(shard)).send(n)
            assert sent.shard == shard
            jobs.append(
                [approve.job(sent.id), approve.job(unique_key=f"o{n}"), approve.job(sent.id, shard=shard)][n % 3]
            )
            assert app.status(sent.id).id == sent.id
            assert jobs[n].cancel() if n % 4 == 3 else jobs[n].signal("answer", f"yes {n}")
        for name in "ab":
            brokers[name].work("worker:app")
        for n, job in enumerate(jobs):
            if n % 4 == 3:
                assert job.status().state == "cancelled"
            else:
                assert job.wait(PATIENCE) == f"yes {n}" and job.steps() and job.shard == "ab"[n % 2]
                assert asyncio.run(app.await_result(topic="tasks", unique_key=f"{approve.name}:o{n}")).id == job.id
        with pytest.raises(leasemq.JobNotFound):
            approve.job(unique_key="unknown").status()
        with pytest.raises(ValueError, match="no shard 'd'"):
            approve.job(jobs[0].id, shard="d").status()


def test_a_test_needs_no_shards():
    app = leasemq.App(shards="a=a.invalid,b=b.invalid")
    app.shard = app._shards = app._router = app._routes = "an attribute of the application"

    @app.task
    def double(n: int) -> int:
        return 2 * n

    with inline(app):
        job = double.send(2)
        assert double.job(job.id, shard=job.shard).wait() == 4
    with Broker(app, timeout=PATIENCE):
        assert double.send(2).status().state == "ready"


def test_a_result_has_a_fifth_field_only_with_shards():
    sent = leasemq.Sent("id", 1, 2)
    assert dataclasses.astuple(sent) == ("id", 1, 2, False) and sent.shard == ""
    assert dataclasses.asdict(sent) == {"id": "id", "queue": 1, "offset": 2, "duplicate": False}

    router, results = Router("abc"), {}
    [part] = router.divide([leasemq.Message(1, key=key_of("b"))], results)
    router.record(part, [sent], results)
    routed = pickle.loads(pickle.dumps(results[0]))
    assert isinstance(routed, leasemq.Sent) and dataclasses.astuple(routed) == ("id", 1, 2, False, "b")
    assert routed.shard == "b"
