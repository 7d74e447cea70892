"""What only testing.inline does. test_outcomes.py has what it shares with a broker."""

import asyncio
import socket
import sqlite3
import subprocess
import time
from datetime import date, timedelta

import pytest

import leasemq
from leasemq.testing import inline


@pytest.fixture
def app(monkeypatch):
    for module, name in (
        (socket, "create_connection"),
        (socket, "getaddrinfo"),
        (subprocess, "Popen"),
        (time, "sleep"),
    ):
        monkeypatch.setattr(module, name, None)
    monkeypatch.setenv("LEASEMQ_BINARY", "/missing")
    return leasemq.App()


def test_a_hundred_tests_share_their_thread_and_need_no_binary(app):
    database = sqlite3.connect(":memory:")  # it refuses other threads

    @app.task
    def double(n: int, day: date) -> int:
        return database.execute("select 2 * ?", [n]).fetchone()[0]

    for n in range(100):
        with inline(app) as queue:
            job = double.options(priority="high").send(n, date(2026, 1, 2))
            assert queue.sent(double) == [{"n": n, "day": date(2026, 1, 2)}]
            assert (queue.sent("tasks")[0].priority, job.status().state) == ("high", "ready")
            queue.drain()
            assert (job.status().state, job.wait(), queue.dead) == ("done", 2 * n, [])
    database.close()


def test_replace_cancels_only_a_delayed_job(app):
    @app.task
    def echo(n: int) -> int:
        return n

    with inline(app) as queue:
        edit = echo.options(unique_key="k", replace=True)
        jobs = [edit.options(delay=delay).send(n) for n, delay in enumerate([0, "1h", "1h"])]
        queue.drain(delayed=True)
        assert [job.status().state for job in jobs] == ["done", "cancelled", "done"]
        assert echo.job(unique_key="k").wait() == 2


def test_an_unexpected_exception_reaches_the_test(app):
    @app.task(retries=1)
    def broken():
        raise KeyError("email")

    with inline(app) as queue:
        job = broken.send()
        for state in ("retrying", "dead"):
            with pytest.raises(KeyError, match="email") as raised:
                queue.drain()
            assert (raised.traceback[-1].name, job.status().state) == ("broken", state)
        assert queue.dead == [job.status()]
        app.send("tasks", {}, tag="misspelt")
        with pytest.raises(Exception, match='unknown task "misspelt"'):
            queue.drain()


def test_an_eager_queue_runs_jobs_at_once_but_not_within_each_other(app):
    ended = []

    @app.task
    async def count_down(n: int):
        if n:
            await count_down.asend(n - 1)
        ended.append(n)

    with inline(app, eager=True):
        count_down.send(2)
        count_down.options(delay=1).send(7)
        asyncio.run(count_down.asend(0))
        assert ended == [2, 1, 0, 0]


def test_delayed_and_postponed_jobs_wait_for_the_test(app):
    runs = []

    @app.task
    def poll():
        runs.append(leasemq.current_job().attempt)
        raise leasemq.Postpone(60)

    with inline(app) as queue:
        poll.options(delay="1h").send()
        queue.drain()
        assert (runs, queue.sent("tasks")[0].delay) == ([], 3600)
        queue.drain(delayed=True)
        queue.drain()
        queue.drain(delayed=True)
        assert runs == [1, 2]


@pytest.mark.parametrize(("retries", "attempts"), [(None, 25), (40, 41)])
def test_a_new_group_has_room_for_the_retries(app, retries, attempts):
    task = app.task(retries=retries)(lambda: 1 / 0)
    with inline(app, raise_errors=False) as queue:
        task.send()
        queue.drain()
        assert [job.attempt for job in queue.dead] == [attempts]


@pytest.mark.parametrize(
    ("tag", "dead"),
    [
        ("os.system\n", []),
        ("once", [(137, 'task "once": cannot decode the arguments: new: unknown name')]),
    ],
)
def test_after_an_hour_of_postponements_only_a_job_of_an_unknown_task_still_waits(app, caplog, monkeypatch, tag, dead):
    monkeypatch.setattr(time, "monotonic", lambda: 0)
    app.task(name="once", retries=0)(lambda: None)
    app.configure_tasks(max_failures=2)
    with inline(app, raise_errors=False) as queue:
        app.send("tasks", {"new": 1}, tag=tag)
        for _ in range(135):
            queue.drain(delayed=True)
        assert (queue.dead, caplog.text.count("postponed job")) == ([], 1)
        queue.drain(delayed=True)
        assert [(job.attempt, job.error) for job in queue.dead] == dead


def test_what_could_never_end_is_an_error(app):
    @app.task
    def forever():
        raise leasemq.Postpone(0)

    with inline(app) as queue:
        with pytest.raises(leasemq.WaitTimeout, match="no app under test reads the topic other"):
            app.wait(app.send("other", "x"))
        forever.send()
        with pytest.raises(leasemq.Error, match="has run 1000 times"):
            queue.drain()


def test_async_tasks_and_hooks_run_in_the_loop_of_the_test(app):
    loops = []

    @app.on_startup
    @app.on_shutdown
    async def hook():
        loops.append(asyncio.get_running_loop())

    @app.task
    async def echo(n: int) -> int:
        await hook()
        await asyncio.sleep(0)
        return n

    async def test():
        async with inline(app) as queue:
            job = await echo.asend(1)
            assert await asyncio.gather(job.await_result(), job.await_result()) == [1, 1]
            job = await echo.asend(2)
            with pytest.raises(leasemq.Error, match="adrain"):
                queue.drain()
            await queue.adrain()
            assert (await job.astatus()).state == "done"
        assert loops == [asyncio.get_running_loop()] * 4

    asyncio.run(test())
    loops.clear()
    with inline(app):
        assert echo.send(3).wait() == 3
    assert loops == loops[:1] * 3


def test_a_second_app_can_stand_in_for_a_remote_task(app):
    @app.remote_task("images.resize", topic="images")
    def resize(width: int = 80) -> int:
        raise NotImplementedError

    fake = leasemq.App()
    fake.task(name="images.resize", topic="images")(lambda width: width // 2)
    with inline(app, fake):
        assert resize.send().wait() == 40


@pytest.mark.parametrize("delay", [-0.5, timedelta(days=-400), "-1h30m"])
def test_a_negative_delay_means_now(app, delay):
    outcomes = [leasemq.Postpone(delay), leasemq.Retry(after=delay)]

    @app.task
    def late() -> int:
        if outcomes:
            raise outcomes.pop()
        return leasemq.current_job().attempt

    with inline(app):
        assert late.options(delay=delay).send().wait() == 3


@pytest.mark.parametrize(
    ("until", "taken_after_start", "taken_after_end"),
    [("window", True, True), ("ended", True, False), ("started", False, False)],
)
@pytest.mark.parametrize("own", [False, True])
def test_unique_until_frees_a_key(app, until, taken_after_start, taken_after_end, own):
    app.configure_tasks(unique_until="started" if own else until)

    @app.task(unique_until=until if own else None)
    def sync(key: str) -> None:
        if key == "open":
            raise leasemq.Postpone("1h")

    def duplicates():
        return [sync.options(unique_key=key).send(key).duplicate for key in ("open", "done")]

    with inline(app) as queue:
        assert duplicates() == [False, False]
        assert duplicates() == [True, True]
        queue.drain()
        assert duplicates() == [taken_after_start, taken_after_end]
