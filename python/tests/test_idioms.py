"""Task groups, lazy annotations, process pools and background tasks in handlers."""

import json

import pytest
from conftest import both_kinds

import leasemq


@both_kinds
def test_an_exception_in_a_task_group_keeps_its_meaning(project, sender, kind, wait):
    project.group("--max-failures", "2")
    project.write(f"""
        from leasemq import Duplicate, Postpone, Reject

        async def throw(error):
            raise error

        async def run(errors):
            async with asyncio.TaskGroup() as outer, asyncio.TaskGroup() as inner:
                for error in errors:
                    inner.create_task(throw(error))

        @app.around_job
        def watch(job):
            try:
                yield
            except Exception as error:
                note(job.key, job.failures, type(error).__name__)
                raise

        @app.handler("t", group="g", concurrency=2)
        {kind} handle(job):
            if job.key != "postpone" or job.attempt == 1:
                {wait or "asyncio.run"}(run(eval(job.text())))
    """)
    bodies = {
        "reject": "[Reject('no such account')]",
        "reject+error": "[OSError('beside'), Reject('invalid')]",
        "duplicate": "[Duplicate()]",
        "duplicate+error": "[Duplicate(), KeyError('first'), OSError('second')]",
        "postpone": "[Postpone(0)]",
    }
    sent = {key: sender.send("t", body, key=key) for key, body in bodies.items()}
    assert sorted(project.drain()) == [
        "duplicate 0 Duplicate",
        "duplicate+error 0 ExceptionGroup",
        "duplicate+error 1 ExceptionGroup",
        "postpone 0 Postpone",
        "reject 0 Reject",
        "reject+error 0 Reject",
    ]
    errors = [sender.status(job).error.partition(" [at worker.py:")[0] for job in sent.values()]
    assert errors == ["no such account", "invalid", "", "KeyError: 'first'", ""]
    for key, other in (("reject+error", "OSError: beside"), ("duplicate+error", "OSError: second")):
        assert other in project.broker.run("message", "show", sent[key].id)


def test_an_annotation_need_not_exist_at_run_time():
    source = """
from typing import TYPE_CHECKING
if TYPE_CHECKING:
    from leasemq import Job

@app.handler("t", group="g")
def handle(job: Job) -> Missing: ...

@app.around_job
def hook(job: Job):
    yield

@app.on_startup
def start() -> Missing: ...
"""
    exec(source, {"app": leasemq.App()})
    with pytest.raises(TypeError, match=r"called with \(job\), but it takes \(job: Job, other"):
        exec("@app.handler('t', group='g')\ndef handle(job: Job, other): ...", {"app": leasemq.App()})


def test_a_job_can_be_passed_to_a_process_pool(project, sender):
    project.write("""
        from concurrent.futures import ProcessPoolExecutor

        def describe(job):
            try:
                job.checkpoint("would be lost")
            except RuntimeError as error:
                return [job.id, job.json(), job.properties, str(error)]

        @app.handler("t", group="g", result=True, max_failures=1)
        def handle(job):
            with ProcessPoolExecutor(1) as pool:
                return pool.submit(describe, job).result()
    """)
    sent = sender.send("t", {"n": 1}, properties={"p": "v"})
    project.drain()
    *fields, error = json.loads(sender.wait(sent).data)
    assert fields == [sent.id, {"n": 1}, {"p": "v"}]
    assert "a copy of a job cannot" in error


@both_kinds
def test_remaining_tasks_are_cancelled_after_the_shutdown_hooks(project, sender, kind, wait):
    project.write(f"""
        async def tick():
            try:
                await asyncio.Event().wait()
            finally:
                await asyncio.sleep(0)
                note("task")

        async def stream():
            try:
                yield
            finally:
                await asyncio.sleep(0)
                note("generator")

        @app.on_startup
        async def start():
            app.kept = asyncio.create_task(tick()), stream()
            await anext(app.kept[1])

        app.on_shutdown(lambda: note("hook"))

        @app.handler("t", group="g")
        {kind} handle(job): ...
    """)
    sender.send("t", "x")
    assert project.drain() == ["hook", "task", "generator"]
