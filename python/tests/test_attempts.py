"""The timeout of a task, and knowing that an attempt is the last."""

import asyncio
import time

import pytest

import leasemq
from leasemq.testing import inline


def test_an_attempt_fails_at_its_timeout_and_names_the_place(project, sender):
    project.write("""
        app.configure_tasks(back_off="none", concurrency=3)

        @app.task(name="waits", timeout=1, retries=1)
        async def waits():
            await asyncio.sleep(1000)

        @app.task(name="reports", timeout="1s", retries=1)
        def reports():
            while True: leasemq.current_job().progress(); time.sleep(0.01)

        @app.task(name="retries", timeout=1, retries=1)
        async def chooses_its_delay():
            try:
                await asyncio.Event().wait()
            except asyncio.CancelledError:
                raise leasemq.Retry(after=0.01)

        @app.task(name="quick", timeout="1h")
        def quick(): pass
    """)
    names = "waits", "reports", "retries", "quick"
    waits, reports, retries, quick = (sender.send("tasks", {}, tag=name) for name in names)
    project.drain()
    assert sender.status(quick).state == "done"
    source = (project.directory / "worker.py").read_text().splitlines()
    for job, text in ((waits, "asyncio.sleep"), (reports, "while True"), (retries, "asyncio.Event")):
        line = next(i for i, line in enumerate(source, 1) if text in line)
        status = sender.status(job)
        assert (status.state, status.attempt) == ("dead", 2)
        assert status.error == f"the attempt exceeded its timeout of 1s [at worker.py:{line}]"


@pytest.mark.parametrize("patch", ["", "import gevent.monkey; gevent.monkey.patch_all()"])
def test_a_task_that_hangs_beyond_its_timeout_is_killed_and_its_stack_is_kept(project, sender, capfd, patch):
    if patch:
        pytest.importorskip("gevent")
    project.write(f"""
        {patch}
        @app.task(name="hangs", timeout=1, retries=0)
        def hangs():
            time.sleep(1000)
    """)
    sent = sender.send("tasks", {}, tag="hangs")
    project.drain("--kill-after", "2s")
    with pytest.raises(leasemq.NotDone, match=r"the attempt exceeded its timeout of 1s \[at worker.py:11\]") as dead:
        sender.wait(sent)
    assert "in hangs\n    time.sleep(1000)\n" in dead.value.traceback
    assert "in hangs\n    time.sleep(1000)\n" in capfd.readouterr().err


@pytest.mark.parametrize("name", ["waits", "polls"])
def test_inline_applies_the_timeout(name):
    app = leasemq.App()

    @app.task(timeout=0.02, retries=1)
    async def waits():
        await asyncio.sleep(1000)

    @app.task(timeout=0.02, retries=1)
    def polls():
        while not leasemq.current_job().cancelled:
            time.sleep(0.005)

    task = waits if name == "waits" else polls
    with inline(app), pytest.raises(TimeoutError, match=r"exceeded its timeout of 0\.02s"):
        task.send().wait()
    with inline(app, raise_errors=False) as queue:
        task.send()
        queue.drain()
        assert [(dead.attempt, "exceeded its timeout" in dead.error) for dead in queue.dead] == [(2, True)]


@pytest.mark.parametrize("timeout", [0, -1, float("nan"), "soon", "400d"])
def test_a_wrong_timeout_is_refused(timeout):
    with pytest.raises(ValueError, match='task "slow": timeout must be'):
        leasemq.App().task(name="slow", timeout=timeout)(lambda: None)


LAST_ATTEMPTS = """
        app.configure_tasks(back_off="none", max_failures=3)

        def fail(job):
            if job.is_last_attempt:
                note(job.tag or "handler", job.attempt)
            raise ValueError

        app.task(name="own-limit", retries=1)(lambda: fail(leasemq.current_job()))
        app.task(name="group-limit")(lambda: fail(leasemq.current_job()))
        app.handler("t", group="g", back_off="none", max_failures=1)(fail)
"""


def test_only_the_last_attempt_knows_that_it_is_the_last(project, sender):
    def send(sender):
        sender.send("t", "x")
        sender.send_batch("tasks", [leasemq.Message({}, tag=name) for name in ("own-limit", "group-limit")])

    project.write(LAST_ATTEMPTS)
    send(sender)
    assert sorted(project.drain()) == ["group-limit 3", "handler 1", "own-limit 2"]

    app, notes = leasemq.App(), []
    exec("if True:" + LAST_ATTEMPTS, globals() | {"app": app, "note": lambda *words: notes.append(words)})
    with inline(app, raise_errors=False) as queue:
        send(app)
        queue.drain()
    assert sorted(notes) == [("group-limit", 3), ("handler", 1), ("own-limit", 2)]
