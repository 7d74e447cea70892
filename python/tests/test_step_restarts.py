"""testing.inline starts a job again after a saved step, which only a job with a mistake can tell."""

import asyncio
import contextvars
import sys
import threading
import types
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from unittest.mock import Mock

import pytest
from conftest import PATIENCE, code_blocks

import leasemq
from leasemq import step
from leasemq.testing import inline

with_and_without = pytest.mark.parametrize("restarts", [True, False])


@pytest.fixture
def manual(monkeypatch):
    orders, *_, assigns, compensates = code_blocks("docs/steps.md", "python")
    monkeypatch.setitem(sys.modules, "manual", module := types.ModuleType("manual"))
    exec(orders + assigns + compensates, vars(module))
    return module


@pytest.mark.parametrize(("options", "tokens"), [({}, 0), ({"restarts": False}, 1200)])
def test_a_variable_that_a_step_assigns_is_lost(manual, capsys, options, tokens):
    with inline(manual.app, **options):
        manual.answer.send().wait()
    assert capsys.readouterr().out == f"billing {tokens}\n"


def test_a_retry_goes_on_after_a_compensation_under_except_exception(manual, capsys):
    manual.format_label = Mock(side_effect=[OSError, *["label"] * 3])
    with inline(manual.app, raise_errors=False):
        manual.deliver.send(1).wait()
    assert [line.split()[0] for line in capsys.readouterr().out.splitlines()] == ["reserve", "release", "ship"]


def test_a_variable_of_the_last_step_is_lost_too():
    app = leasemq.App()

    @app.task(steps=True)
    def count() -> list[int]:
        found = []
        step.run("find", found.append, 1)
        return found

    with inline(app):
        assert count.send().wait() == []


def test_only_the_first_hundred_values_restart_a_job():
    app, starts = leasemq.App(), Mock()

    @app.task(steps=True, retries=0)
    def long() -> int:
        starts()
        return sum(step.run(f"{n}", int, 1) for n in range(120))

    with inline(app):
        assert long.send().wait() == 120
    assert starts.call_count == 101


@with_and_without
def test_a_restart_changes_nothing_for_a_correct_job(restarts):
    app, calls = leasemq.App(), []

    def work(name: str, failures: int = 0) -> str:
        calls.append((name, leasemq.current_job().attempt))
        leasemq.current_job().emit(name)
        if [called for called, _ in calls].count(name) <= failures:
            raise OSError(name)
        return name

    @app.task
    def child() -> None:
        work("child")

    @app.task(step_retries=1, retries=0)
    def parent(dies: bool) -> str:
        leasemq.current_job().emit("<")
        step.run("a", work, "a")
        step.send("child", child.message())
        step.run("b", work, "b", 1)
        with suppress(step.Failed):
            step.run("c", work, "c", 2)
        last = step.run("d", work, "d")
        leasemq.current_job().emit(">")
        if dies:
            raise leasemq.Reject("the end")
        return last

    with inline(app, restarts=restarts) as queue:
        job = parent.send(False)
        queue.drain()
        assert (job.wait(), job.status().attempt, len(queue.sent(child))) == ("d", 3, 1)
        assert calls == [("a", 1), ("b", 1), ("child", 1), ("b", 2), ("c", 2), ("c", 3), ("d", 3)]
        assert b"".join(chunk.data for chunk in job.follow()) == b"<abd>"
        parent.send(True)
        queue.drain()
        assert [(dead.attempt, dead.error.partition(" [")[0]) for dead in queue.dead] == [(1, "the end")]


@with_and_without
def test_a_restart_lets_no_other_job_overtake(restarts):
    app, calls = leasemq.App(), []

    @app.task(steps=True)
    def twice(name: str) -> None:
        for n in 1, 2:
            step.run(f"{n}", calls.append, name)

    with inline(app, restarts=restarts) as queue:
        twice.send("a"), twice.send("b")
        queue.drain()
    assert calls == ["a", "a", "b", "b"]


def test_a_restart_does_not_hide_that_the_job_has_cancelled_a_step():
    app = leasemq.App()

    @app.task(steps=True)
    async def cancels() -> None:
        async def charge() -> None:
            charging.cancel()
            with suppress(asyncio.CancelledError):
                await asyncio.Event().wait()

        await (charging := asyncio.create_task(step.arun("charge", charge)))
        await step.arun("release", int)

    with inline(app), pytest.raises(leasemq.Error, match="the job has cancelled step 'charge'"):
        cancels.send().wait()


def in_pool(branches):
    with ThreadPoolExecutor() as pool:
        futures = {key: pool.submit(contextvars.copy_context().run, branch) for key, branch in branches.items()}
        return {key: future.result() for key, future in futures.items()}


async def with_gather(branches):
    return dict(zip(branches, await asyncio.gather(*(branch() for branch in branches.values())), strict=True))


async def with_task_group(branches):
    async with asyncio.TaskGroup() as group:
        tasks = {key: group.create_task(branch()) for key, branch in branches.items()}
    return {key: task.result() for key, task in tasks.items()}


@pytest.mark.parametrize("join", [step.parallel, in_pool, step.aparallel, with_gather, with_task_group])
def test_functions_that_wait_for_each_other_run_once(join):
    """The only function of the slow branch ends after the last one of the fast branch has begun."""
    app, calls = leasemq.App(), Counter()
    has_begun, may_end = threading.Event(), threading.Event()

    def work(name: str) -> str:
        calls[name] += 1
        if name == "slow":
            has_begun.set()
        elif name == "last":
            may_end.set()
        assert (may_end if name == "slow" else has_begun).wait(PATIENCE)
        return name

    def branch(names):
        return [step.run(name, work, name) for name in names]

    async def async_branch(names):
        return [await step.arun(name, work, name) for name in names]

    names = {"fast": ["first", "second", "last"], "slow": ["slow"]}

    def job():
        calls["start"] += 1
        return join({key: partial(branch, each) for key, each in names.items()})

    async def async_job():
        calls["start"] += 1
        return await join({key: partial(async_branch, each) for key, each in names.items()})

    task = app.task(name="job", steps=True, retries=0)(job if join in (step.parallel, in_pool) else async_job)
    with inline(app):
        assert task.send().wait() == names
    assert calls == {"first": 1, "second": 1, "last": 1, "slow": 1, "start": 2}
