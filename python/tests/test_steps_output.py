"""A reader ends with the output of every saved step, once and in order, and with none of a failed try."""

import runpy
import subprocess
import sys

import pytest
from conftest import PATIENCE, wait_for
from test_released import unpack_release

import leasemq
from leasemq.testing import inline

SOURCE = """
    import contextvars, threading
    from leasemq import step
    app.configure_tasks(concurrency=4, back_off="none")

    def say(text: str) -> None:
        leasemq.current_job().emit(text)

    def stammer(text: str) -> None:
        say(text)
        raise ConnectionError("the stream broke")

    @app.task
    def stock() -> int:
        return 3

    @app.task(steps=True)
    def resumed() -> None:
        say("Hello. ")
        step.run("look", say, "Let me look. ")
        step.call("tool", stock.message())
        step.run("answer", say, "It is in stock.")
        step.call("log", stock.message())

    @app.task(steps=True, retries=1)
    def fallback() -> None:
        step.run("greet", say, "Well. ")
        try:
            step.run("model", stammer, "The capital of")
        except step.Failed:
            step.run("fallback", say, "Paris.")

    @app.task(steps=True, retries=0)
    async def branches() -> None:
        began, failed = asyncio.Event(), asyncio.Event()

        async def good() -> None:
            say("one ")
            began.set()
            await failed.wait()
            await asyncio.to_thread(say, "two")

        async def bad() -> None:
            await began.wait()
            stammer("wrong ")

        async def catch() -> None:
            try:
                await step.arun("bad", bad)
            except step.Failed:
                failed.set()

        await step.aparallel({"good": lambda: step.arun("good", good), "bad": catch})
        await step.acall("tool", stock.message())

    @app.task(steps=True, retries=0)
    def outlasted() -> None:
        contexts = []

        def leak() -> None:
            contexts.append(contextvars.copy_context())
            stammer("The capital")

        try:
            step.run("model", leak)
        except step.Failed:
            for context in contexts:
                context.run(say, " of")
            step.run("fallback", say, "Paris.")

    def say_in_thread(text: str) -> None:
        thread = threading.Thread(target=leasemq.current_job().emit, args=(text,), context=contextvars.Context())
        thread.start()
        thread.join()

    @app.task(steps=True)
    def threaded() -> None:
        step.run("look", say_in_thread, "Let me look.")
        step.call("tool", stock.message())

    @app.task(steps=True)
    async def forwarded() -> None:
        tokens = asyncio.Queue()

        async def forward() -> None:
            while True:
                say(await tokens.get())
                tokens.task_done()

        async def ask(text: str) -> None:
            tokens.put_nowait(text)
            await tokens.join()

        forwarding = asyncio.create_task(forward())
        try:
            await step.arun("look", ask, "Let me look. ")
            await step.acall("tool", stock.message())
            await step.arun("answer", ask, "It is in stock.")
        finally:
            forwarding.cancel()

    @app.task(steps=True)
    def chatty() -> None:
        step.run("a", say, "x" * (1 << 20))
        step.run("b", say, "excess")
        step.call("tool", stock.message())
        step.run("c", say, "The next answer.")

    @app.task(steps=True)
    def ambiguous() -> None:
        both = threading.Barrier(2)

        def function() -> None:
            both.wait()
            say_in_thread("text")
            both.wait()

        step.parallel({"a": lambda: step.run("a", function), "b": lambda: step.run("b", function)})
        step.call("tool", stock.message())

    @app.task(steps=True)
    def approved(before: str, after: str) -> None:
        step.run("before", say, before)
        step.wait("go", bool)
        step.run("after", say, after)
"""
TEXTS = {
    "resumed": "Hello. Let me look. It is in stock.",
    "fallback": "Well. Paris.",
    "branches": "one two",
    "outlasted": "Paris.",
    "threaded": "Let me look.",
    "forwarded": "Let me look. It is in stock.",
}


def read(chunks, text=""):
    for chunk in chunks:
        text = chunk.text if chunk.restarted else text + chunk.text
    return text


def load(project, app="leasemq.App()"):
    project.write(SOURCE, app)
    return runpy.run_path(str(project.directory / "worker.py"), run_name="worker")


def load_for_broker(project, request):
    module = load(project, f"leasemq.App({project.broker.addr!r})")
    request.addfinalizer(module["app"].close)
    return module


def test_on_a_broker(project, sender, request):
    module = load_for_broker(project, request)
    jobs = {name: module[name].send() for name in TEXTS}
    project.start()
    assert {name: read(sender.follow(job.id, timeout=PATIENCE)) for name, job in jobs.items()} == TEXTS
    with pytest.raises(leasemq.OutputLost):
        read(sender.follow(module["ambiguous"].send().id, timeout=PATIENCE))


def test_in_a_test_queue(project):
    module = load(project)
    with inline(module["app"], raise_errors=False) as queue:
        jobs = {name: module[name].send() for name in TEXTS}
        queue.drain()
        assert {name: read(module["app"].follow(job.id)) for name, job in jobs.items()} == TEXTS
        with pytest.raises(leasemq.OutputLost):
            read(module["app"].follow(module["ambiguous"].send().id))


def test_a_job_that_has_exceeded_its_quota_still_streams_in_a_test_queue(project):
    module, chunks = load(project), []
    with inline(module["app"], restarts=False), pytest.raises(leasemq.OutputLost):
        chunks.extend(module["app"].follow(module["chatty"].send().id))
    assert read(chunks) == "The next answer."


def test_saved_output_survives_a_restart_of_the_broker(project, broker, sender, request):
    job = load_for_broker(project, request)["approved"].send("before ", "after")
    project.start()
    chunks = sender.follow(job.id, timeout=PATIENCE)
    text = next(chunks).text
    wait_until_suspended(sender, job)
    broker.restart()
    job.signal("go", True)
    assert read(chunks, text) == "before after"


def wait_until_suspended(sender, job):
    wait_for(lambda: sender.status(job.id).state == "suspended", "the suspension")


def test_a_reader_is_told_if_a_worker_of_0_12_has_lost_output(project, sender, request, tmp_path):
    """The package of 0.12 does not say which step its output belongs to."""
    approved = load_for_broker(project, request)["approved"]
    (release := tmp_path / "release").mkdir()
    unpack_release(release)
    lost, late, silent = approved.send("before ", ""), approved.send("", "after"), approved.send("", "")
    env = project.broker.env | {"PYTHONPATH": str(release / "python/src")}
    old = subprocess.Popen([sys.executable, "-m", "leasemq", "worker:app"], cwd=project.directory, env=env)
    project.workers.append(old)
    for job in lost, late, silent:
        wait_until_suspended(sender, job)
    old.terminate()
    assert old.wait(PATIENCE) == 0
    project.start()
    for job in lost, late, silent:
        job.signal("go", True)
    assert [read(sender.follow(job.id, timeout=PATIENCE)) for job in (late, silent)] == ["after", ""]
    with pytest.raises(leasemq.OutputLost):
        read(sender.follow(lost.id, timeout=PATIENCE))
