"""An interruption changes neither the saved steps of a job nor its end."""

import asyncio
import itertools
import os
import random
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
import random_jobs
from conftest import PATIENCE

import leasemq
from leasemq import step
from leasemq._inline.steps import InlineSteps
from leasemq.testing import Broker, inline

IS_LONG = os.environ.get("LEASEMQ_LONG_TESTS") == "1"
SEEDS = range(60 if IS_LONG else 8)
both_forms = pytest.mark.parametrize("task", [random_jobs.in_threads, random_jobs.in_tasks], ids=["threads", "tasks"])


def end_of(job, queue=None):
    """Returns the result or the death of a job, and its saved steps."""
    while queue and not job.status().ended:
        queue.drain(delayed=True)
    try:
        end = job.wait(PATIENCE)
    except leasemq.NotDone as dead:
        end = dead.error.partition(";")[0].partition(" [at ")[0]  # without the advice and the place
    return end, sorted((step.name, step.state, step.value, step.error) for step in job.steps())


@pytest.fixture
def crashes(monkeypatch):
    """Returns a list. Each step line decrements its first number, and at 0, that line and the attempt are lost."""
    countdown, serve = [], InlineSteps._serve

    def serve_or_crash(self, line, children):
        if countdown:
            countdown[0] -= 1
            if countdown[0] < 0:
                countdown.clear()
                self.has_crashed = self._job.attempt
        if getattr(self, "has_crashed", None) is self._job.attempt:
            self.runs.running.clear()
            self._pause = {}
            return self._stop("postponed", "the worker has crashed")
        return serve(self, line, children)

    monkeypatch.setattr(InlineSteps, "_serve", serve_or_crash)
    random_jobs.happened.clear()
    return countdown


@both_forms
@pytest.mark.parametrize("seed", SEEDS)
def test_a_crash_at_any_line_of_a_step_changes_nothing(crashes, task, seed):
    nodes = random_jobs.build(seed)
    with inline(random_jobs.app) as queue:
        expected = end_of(task.send(nodes, False), queue)
    with inline(random_jobs.app, restarts=False) as queue:  # so each crash is the only interruption
        assert end_of(task.send(nodes, True), queue) == expected
        for num_lines in itertools.count(step=1 if IS_LONG else 7):
            crashes.append(num_lines)
            assert end_of(task.send(nodes, False), queue) == expected
            if crashes:
                break


def test_a_worker_that_is_interrupted_at_every_step_agrees_with_inline():
    programs = [random_jobs.build(seed) for seed in SEEDS]
    random_jobs.happened.clear()
    with inline(random_jobs.app) as queue:
        expected = [end_of(random_jobs.in_tasks.send(nodes, False), queue) for nodes in programs]
    with Broker(random_jobs.app, timeout=PATIENCE) as broker:
        env = broker.env | {"PYTHONPATH": os.pathsep.join(sys.path)}
        command = [sys.executable, "-m", "leasemq", "random_jobs:app"]
        with subprocess.Popen(command, cwd=Path(__file__).parent, env=env) as worker:
            try:
                for task, interrupts in itertools.product(
                    (random_jobs.in_threads, random_jobs.in_tasks), (False, True)
                ):
                    jobs = [task.send(nodes, interrupts) for nodes in programs]
                    assert [end_of(job) for job in jobs] == expected
            finally:
                worker.terminate()


async def in_task_group(*branches):
    async with asyncio.TaskGroup() as group:
        for branch in branches:
            group.create_task(branch)


async def beside(own, *branches):
    async with asyncio.TaskGroup() as group:
        for branch in branches:
            group.create_task(branch)
        await own


@pytest.mark.parametrize("join", [asyncio.gather, in_task_group, beside])
@pytest.mark.parametrize("seed", SEEDS)
def test_a_job_with_its_own_tasks_undoes_every_booking_or_is_refused(crashes, join, seed):
    app, choices, bookings = leasemq.App(), random.Random(seed), set()
    pauses = [[choices.choice([0, 0, 5, 30, 60]) for _ in range(choices.randint(1, 2))] for _ in range(3)]

    async def pause(turns: int) -> None:
        for _ in range(turns):
            await asyncio.sleep(0)

    async def book(item: str) -> str:
        bookings.add(item)
        await pause(10)
        return item

    async def undo(item: str) -> None:
        await pause(30)
        bookings.discard(item)

    async def pay() -> None:
        await pause(40)
        raise leasemq.Reject("declined")

    @app.task(name="trip", steps=True)
    async def trip() -> None:
        booked = []

        async def branch(number: int) -> None:
            for i, turns in enumerate(pauses[number]):
                await pause(turns)
                booked.append(await step.arun(f"book {number}.{i}", book, f"{number}.{i}"))

        with suppress(step.Failed):
            await join(step.arun("pay", pay), *map(branch, range(3)))
        for item in booked.copy():
            await step.arun(f"undo {item}", undo, item)

    for num_lines in itertools.count():
        bookings.clear()
        crashes.append(num_lines)
        with inline(app, raise_errors=False, restarts=False) as queue:
            end, steps = end_of(trip.send(), queue)
        if not crashes:  # only step.parallel also repeats a function whose save a crash has prevented
            bookings.intersection_update(value for _, _, value, _ in steps)
        assert "use step.parallel" in end if end else bookings == set()
        if crashes:
            break


async def declined() -> None:
    raise leasemq.Reject("declined")


async def let_all_end() -> None:
    await asyncio.gather(step.arun("pay", declined), step.arun("book", int), return_exceptions=True)


async def catch_in_a_task_group() -> None:
    async def pay() -> None:
        with suppress(step.Failed):
            await step.arun("pay", declined)

    await in_task_group(pay(), step.arun("book", int))


async def catch_beside_the_task_of_a_library() -> None:
    keep_alive = asyncio.create_task(asyncio.Event().wait())
    with suppress(step.Failed):
        await step.arun("pay", declined)
    assert not keep_alive.done()


@pytest.mark.parametrize("fail", [let_all_end, catch_in_a_task_group, catch_beside_the_task_of_a_library])
def test_a_deployment_can_remove_a_step_if_a_failure_has_cut_no_task_short(fail):
    app, is_deployed = leasemq.App(), False

    @app.task(name="trip", steps=True)
    async def trip() -> str:
        if not is_deployed:
            await step.arun("removed", int)
        await fail()
        await step.asleep("nap", "1h")
        return "done"

    with inline(app, raise_errors=False) as queue:
        job = trip.send()
        queue.drain()
        is_deployed = True
        assert end_of(job, queue)[0] == "done"


def test_a_job_is_refused_if_its_task_group_has_cancelled_its_own_replay():
    app, is_replay = leasemq.App(), False

    async def pay() -> None:
        if not is_replay:
            await booked.wait()
        await step.arun("pay", declined)

    @app.task(name="trip", steps=True)
    async def trip() -> None:
        with suppress(step.Failed):
            async with asyncio.TaskGroup() as group:
                group.create_task(pay())
                await asyncio.sleep(3600 if is_replay else 0)
                await step.arun("book", int)
                booked.set()
        await step.asleep("nap", "1h")

    booked = asyncio.Event()
    with inline(app, raise_errors=False) as queue:
        job = trip.send()
        queue.drain()
        is_replay = True
        assert "a replay has not reached step 'book'" in end_of(job, queue)[0]
