"""A worker whose processes are all frozen, as in a paused container, and resumed after its jobs were cancelled."""

import contextlib
import os
import signal
import sys
import time
import types
from pathlib import Path

import pytest
from conftest import wait_for

import leasemq
from leasemq._app import Batch
from leasemq._worker import freeze
from leasemq._worker.call import Attempt
from leasemq._worker.jobqueue import BatchQueue

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it finds the worker's processes in /proc")


def family(pid):
    """Returns a process and its descendants. The children of leasemq work have process groups of their own."""
    children = " ".join(path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/children"))
    return [pid, *(member for child in children.split() for member in family(int(child)))]


def is_stopped(pid):
    return all("(stopped)" in path.read_text() for path in Path(f"/proc/{pid}/task").glob("*/status"))


@contextlib.contextmanager
def frozen(worker, seconds):
    pids = family(worker.pid)
    try:
        for pid in pids:
            os.kill(pid, signal.SIGSTOP)
        wait_for(lambda: all(map(is_stopped, pids)), "the freeze")
        end = time.monotonic() + seconds
        yield
        time.sleep(max(end - time.monotonic(), 0))
    finally:
        for pid in reversed(pids):
            os.kill(pid, signal.SIGCONT)


def cancel_all(project):
    project.broker.run("message", "cancel", "--group", "g", "--tag", "old", "--yes")


@pytest.mark.parametrize(("kind", "concurrency", "starting"), [("def", 4, 4), ("async def", 100, 1)])
def test_no_cancelled_job_of_a_backlog_starts(project, sender, kind, concurrency, starting):
    project.group()
    project.write(f"""
        @app.handler("t", group="g", concurrency={concurrency})
        {kind} handle(job):
            note(job.tag)
            time.sleep(0.001)
    """)
    sender.send_batch("t", [leasemq.Message("x", tag="old")] * 10_000)
    worker = project.start()
    project.notes(500)
    with frozen(worker, 1):
        before = len(project.notes())
        cancel_all(project)
        sender.send("t", "x", tag="new")
    wait_for(lambda: "new" in project.notes(), "the new job")
    assert before < 9_000
    assert project.notes()[before:].count("old") <= starting  # their handlers had been called


@pytest.mark.parametrize("kind", ["def", "async def"])
def test_a_batch_that_became_due_starts_without_its_cancelled_jobs(project, sender, kind):
    project.group()
    project.write(f"""
        @app.batch_handler("t", group="g", size=100, wait=2)
        {kind} handle(jobs):
            note(*(job.tag for job in jobs), jobs[0].attempt)

        @app.handler("marker", group="g")
        def mark(job):
            note("marker")
    """)
    sender.send_batch("t", [leasemq.Message("x", tag=tag) for tag in ["old"] * 20 + ["wanted"]])
    sender.send("marker", "x")
    worker = project.start()
    project.notes(1)
    wait_for(lambda: project.broker.run("lease", "list", "--group", "g", "-o", "json").count('"t"') >= 21, "the leases")
    with frozen(worker, 2):
        if len(project.notes()) > 1:
            pytest.skip("the machine was too slow to freeze the worker before the batch was due")
        cancel_all(project)
    assert project.notes(2)[1:] == ["wanted 1"]


def test_jobs_start_beside_a_handler_that_keeps_the_gil(project, sender):
    project.group()
    project.write("""
        import ctypes

        @app.handler("t", group="g", concurrency=2)
        def handle(job):
            note(job.text())
            while job.text() == "busy" and "short" not in open("notes").read():
                ctypes.PyDLL(None).usleep(550_000)
    """)
    sender.send("t", "busy")
    project.start()
    project.notes(1)
    sender.send("t", "short")
    assert project.notes(2) == ["busy", "short"]


def test_the_gate_asks_again_after_a_second_freeze_and_never_for_a_throttled_process(monkeypatch):
    clock, syncs = types.SimpleNamespace(now=0.0, monotonic=lambda: clock.now), []
    monkeypatch.setattr(freeze, "time", clock)
    gate = freeze.FreezeGate(lambda: syncs.append(clock.now))
    for stop_seconds, is_open in [(0.35, True), (0.35, True), (0.6, False), (0.6, False)]:
        clock.now += stop_seconds
        assert gate.is_open() == is_open
    assert len(syncs) == 1
    gate.note_synced()
    assert (gate.is_open(), len(syncs)) == (False, 2)
    gate.note_synced()
    assert (gate.is_open(), len(syncs)) == (True, 2)


def test_the_held_jobs_of_a_failed_batch_still_run_one_by_one():
    queue = BatchQueue(Batch(size=10, wait_seconds=0))
    first, second, fresh = (object.__new__(Attempt) for _ in range(3))
    batches = queue.calls()
    queue.isolate([first, second])
    queue.put(fresh)
    held = [*next(batches), *next(batches), *next(batches)]
    queue.put_back(held)
    for expected in [first, second, fresh]:
        assert next(batches) == [expected]
