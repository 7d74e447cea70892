"""One table of outcomes, which must hold both for testing.inline and for a real broker with a worker process."""

import asyncio
import subprocess
import sys
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import outcomes_app as a
import pytest
from conftest import PATIENCE, wait_for

import leasemq
from leasemq.testing import Broker, inline

NOW = datetime(2026, 12, 27, 1, 30, tzinfo=UTC)
RECEIPT = a.Receipt(7, NOW, Decimal("1.10"), b"\xfb\xff")


@pytest.fixture(scope="module", params=["inline", "broker"])
def backend(request):
    """Yields a function that returns when all ready jobs have been started."""
    if request.param == "inline":
        with inline(a.app, raise_errors=False) as queue:
            yield queue.drain
        return
    with Broker(a.app, timeout=PATIENCE) as broker:
        command = [sys.executable, "-m", "leasemq", "outcomes_app:app"]
        with subprocess.Popen(command, cwd=Path(__file__).parent, env=broker.env) as worker:
            try:
                yield lambda: None
            finally:
                worker.terminate()


def outcome(wait):
    try:
        return wait()
    except (leasemq.Error, ValueError) as error:
        return f"{type(error).__name__}: {error}"


# The call, the final state, the number of attempts, and the result or a part of the waiter's error.
TABLE = {
    "typed result": (lambda: a.deliver.send(7, at=NOW), "done", 1, RECEIPT),
    "async def": (lambda: a.adeliver.send(7, NOW), "done", 1, RECEIPT),
    "async def behind a def decorator": (lambda: a.decorated.send(), "done", 1, "decorated"),
    "topic of async tasks": (lambda: a.own_tag.send(), "done", 1, "outcomes_app.own_tag"),
    "no result": (lambda: a.act.send("return None"), "done", 1, None),
    "false result": (lambda: a.act.send("return 0"), "done", 1, 0),
    "hooks of a def": (lambda: a.hooks.send(), "done", 1, ["startup", "around"]),
    "hooks of an async def": (lambda: a.ahooks.send(), "done", 1, ["startup", "around", "async around"]),
    "a hook suppresses the error": (lambda: a.act.send("raise Suppressed"), "done", 1, None),
    "fails, then succeeds": (lambda: a.act.send("return 8 // job.failures"), "done", 2, 8),
    "retries=2": (lambda: a.act.send("1 / 0"), "dead", 3, "ZeroDivisionError: division by zero [at outcomes_app.py:"),
    "retries=0": (lambda: a.once.send(), "dead", 1, "is dead: KeyError: 'once'"),
    "the group's limit": (lambda: a.unlimited.send(), "dead", 4, "is dead: KeyError: 'unlimited'"),
    "the group's lower limit": (lambda: a.generous.send(), "dead", 4, "is dead: KeyError: 'generous'"),
    "the limit of the default profile": (lambda: a.by_profile["jobs"].send(), "dead", 25, "ZeroDivisionError"),
    "the limit of another profile": (lambda: a.by_profile["events"].send(), "dead", 16, "ZeroDivisionError"),
    "sys.exit": (lambda: a.act.send("raise SystemExit(3)"), "dead", 3, "SystemExit: 3"),
    "Retry is counted": (lambda: a.act.send("raise Retry('busy', after=0)"), "dead", 3, "is dead: Retry: busy"),
    "Retry shows its cause": (lambda: a.act.send("raise Retry(after=0) from OSError(5)"), "dead", 3, "OSError: 5"),
    "Retry replaces the back-off": (lambda: a.slow_back_off.send(), "done", 2, 1),
    "Postpone is not counted": (lambda: a.postponed.send(), "done", 3, 0),
    "Reject": (lambda: a.act.send("raise Reject('no such hook')"), "dead", 1, "is dead: no such hook"),
    "Duplicate": (lambda: a.act.send("raise Duplicate(result='first')"), "done", 1, "first"),
    "checkpoint": (lambda: a.resume.send(), "done", 3, "xx"),
    "no JSON form": (lambda: a.act.send("return object()"), "done", 1, "its result was discarded: Unable to"),
    "infinite result": (lambda: a.act.send("return [1e999]"), "done", 1, "its result was discarded: Out of range"),
    "large result": (lambda: a.act.send("return 'x' * (256 << 10)"), "done", 1, "the limit is 262144"),
    "missing result": (lambda: a.mistyped.send(None), "done", 1, "but has no result"),
    "mistyped result": (lambda: a.mistyped.send("x"), "done", 1, "does not fit the return annotation"),
    "a task waits for a task": (lambda: a.parent.send(), "done", 1, "outcomes_app.own_tag"),
}


@pytest.mark.parametrize("case", TABLE)
def test_the_outcome_of_a_task(backend, case):
    send, state, attempts, expected = TABLE[case]
    job = send()
    got = outcome(lambda: job.wait(PATIENCE))
    assert expected in got if isinstance(expected, str) else got == expected
    assert outcome(lambda: asyncio.run(job.await_result(PATIENCE))) == got
    assert (job.status().state, job.status().attempt) == (state, attempts)


def test_a_reader_gets_the_output_of_the_last_attempt(backend):
    job, text = a.act.send("job.emit(f'attempt {job.attempt}'); 1 / job.failures"), ""
    for chunk in job.follow(PATIENCE):
        text = chunk.text if chunk.restarted else text + chunk.text
    assert text == "attempt 2"


@pytest.mark.parametrize("extra", [0, 1])
def test_a_reader_learns_that_output_was_cut_at_1_mib(backend, extra):
    job, chunks = a.act.send(f"job.emit(bytes((1 << 20) + {extra})); return 1"), []

    async def read():
        async for chunk in job.afollow(PATIENCE):
            chunks.append(chunk)

    assert str(outcome(lambda: asyncio.run(read()))).startswith("OutputLost" if extra else "None")
    assert sum(len(chunk.data) for chunk in chunks) == 1 << 20
    assert [chunk.cut for chunk in chunks] == [False] * (len(chunks) - 1) + [bool(extra)]
    assert job.wait() == 1


def test_a_unique_key_belongs_to_its_task(backend):
    first, again = (a.deliver.options(unique_key="k").send(hook, NOW) for hook in (7, 8))
    other = a.act.options(unique_key="k").send("return job.unique_key")
    assert (first.duplicate, again.duplicate, other.duplicate, again.id) == (False, True, False, first.id)
    assert (a.deliver.job(again.id).wait(PATIENCE), other.wait(PATIENCE)) == (RECEIPT, "outcomes_app.act:k")
    assert a.app.wait(topic="tasks", unique_key="outcomes_app.act:k").id == other.id


def test_a_delayed_job_does_not_run_and_can_be_cancelled(backend):
    job = a.act.options(delay="1h").send("return 1")
    backend()
    assert job.status().state == "delayed"
    with pytest.raises(leasemq.WaitTimeout, match="is delayed"):
        job.wait(0.01)
    assert job.cancel()
    with pytest.raises(leasemq.NotDone, match="is cancelled"):
        job.wait(PATIENCE)


def test_a_running_job_can_be_cancelled(backend):
    job = a.act.send("app.cancel(job.id)\nwhile True: job.progress(); time.sleep(0.01)")
    with pytest.raises(leasemq.NotDone, match="is cancelled"):
        job.wait(PATIENCE)


@pytest.mark.parametrize(("tag", "body"), [("new", {}), ("outcomes_app.act", {"code": "return 1", "new": 1})])
def test_a_job_that_the_worker_cannot_run_is_postponed_despite_its_hooks(backend, tag, body):
    sent = a.app.send("tasks", body, tag=tag)
    backend()

    def is_postponed():  # a broker keeps the job of an unknown task ready, and tells only its waiters why
        is_retrying = a.app.status(sent).state == "retrying"
        return is_retrying or "unknown task" in outcome(lambda: a.app.wait(sent, timeout=0.1))

    wait_for(is_postponed, "the postponement")
    assert a.app.cancel(sent)


def test_handlers_and_batches(backend):
    good, bad, rejected = a.app.send_batch("numbers", [4, 0, -1])
    assert a.app.wait(good, timeout=PATIENCE).json() == 0.25
    assert "ZeroDivisionError" in outcome(lambda: a.app.wait(bad, timeout=PATIENCE))
    assert "is dead: negative" in outcome(lambda: a.app.wait(rejected, timeout=PATIENCE))
    assert [a.app.status(job).attempt for job in (good, bad, rejected)] == [1, 2, 1]
    with pytest.raises(leasemq.JobNotFound):
        a.app.status("00000001-00000000ffffffff")


def test_a_task_is_awaited_in_its_own_group_if_several_read_the_topic(backend):
    first = a.audited.send()
    for group in ("audited", "audit"):
        wait_for(lambda: outcome(lambda: a.app.status(first.id, group=group).state) in ("ready", "done"), group)  # noqa: B023
    assert a.audited.send().wait(PATIENCE) == asyncio.run(first.await_result(PATIENCE)) == 5
