"""Hooks, and the state that an application sets up for its handlers."""

import re

import pytest
from conftest import PATIENCE, both_kinds

import leasemq


@both_kinds
def test_around_job(project, sender, kind, wait):
    project.group("--max-failures", "1")
    project.write(f"""
        import threading
        local = threading.local()

        @app.around_job
        def outer(job):
            local.job = job
            try:
                yield
            finally:
                note(job.text(), "left")

        @app.around_job
        {kind} inner(job):
            if job.text() == "before":
                raise OSError("no connection")
            try:
                yield
            except KeyError:
                raise leasemq.Reject("translated") from None
            except IndexError:
                pass
            if job.text() == "after":
                raise OSError("no commit")

        @app.handler("t", group="g")
        {kind} handle(job):
            note(local.job.text(), "ran")
            match job.text():
                case "translate": raise KeyError
                case "suppress": raise IndexError
    """)
    ran = ["after", "done", "suppress", "translate"]
    sender.send_batch("t", ["before", *ran])
    assert sorted(project.drain()) == sorted(
        ["before left", *(f"{job} {what}" for job in ran for what in ("ran", "left"))]
    )
    dead = project.dead()
    assert all(error in dead for error in ("no connection", "no commit", "translated"))
    assert "IndexError" not in dead


def test_around_job_ends_after_a_decorated_async_handler(project, sender):
    project.write("""
        @app.around_job
        def in_thread(job):
            yield
            note("def")

        @app.around_job
        async def in_task(job):
            yield
            note("async def")

        async def handle(job):
            note("ran")

        app.handler("t", group="g", concurrency=2)(lambda job: handle(job))
    """)
    sender.send("t", "x")
    assert project.drain() == ["ran", "async def", "def"]


@pytest.mark.parametrize("handler", ["query", "aquery", "lambda job: aquery(job)"])
def test_a_single_handler_runs_in_the_thread_of_the_hooks(project, sender, handler):
    project.group("--max-failures", "1")
    project.write(f"""
        import sqlite3

        @app.on_startup
        def connect():
            global db
            db = sqlite3.connect(":memory:")

        def query(job):
            note(*db.execute("select 1").fetchone())

        async def aquery(job):
            query(job)

        app.handler("t", group="g")({handler})
        app.on_shutdown(lambda: query(None))
    """)
    sender.send_batch("t", ["a", "b"])
    assert project.drain() == ["1", "1", "1"]


def test_the_event_loop_runs_beside_a_single_def_handler(project, sender):
    project.group("--max-failures", "1")
    project.write("""
        @app.on_startup
        async def start():
            global loop
            loop = asyncio.get_running_loop()

        @app.on_shutdown
        async def stop():
            note(asyncio.get_running_loop() is loop)

        @app.handler("t", group="g")
        def handle(job):
            note(asyncio.run_coroutine_threadsafe(asyncio.sleep(0, "shared loop"), loop).result())
            note(asyncio.run(asyncio.sleep(0, "own loop")))
    """)
    sender.send("t", "x")
    assert project.drain() == ["shared loop", "own loop", "True"]


@both_kinds
def test_all_handlers_inherit_the_context_of_the_hooks(project, sender, kind, wait):
    project.write(f"""
        import contextvars, decimal
        region = contextvars.ContextVar("region", default="lost")

        @app.on_startup
        {kind} start():
            decimal.getcontext().rounding = decimal.ROUND_HALF_UP
            region.set("eu")

        def handle(job):
            note(decimal.Decimal("0.5").quantize(1), region.get())
            decimal.getcontext().rounding = decimal.ROUND_DOWN  # must not reach the other handler

        async def ahandle(job):
            handle(job)

        app.handler("t", group="g", concurrency=2)(handle)
        app.handler("t", group="h")(ahandle)
    """)
    sender.send("t", "x")
    assert project.drain() == ["1 eu", "1 eu"]


def test_on_thread_start_runs_in_each_handler_thread(project, sender):
    project.group("--max-failures", "1")
    project.write("""
        import sqlite3, threading
        local, all_threads = threading.local(), threading.Barrier(3)

        @app.on_thread_start
        def connect():
            note("connect")
            local.db = sqlite3.connect(":memory:")

        @app.handler("t", group="g", concurrency=3)
        def handle(job):
            all_threads.wait()
            note(*local.db.execute("select 1").fetchone())
    """)
    sender.send_batch("t", range(3))
    assert project.drain() == ["connect"] * 3 + ["1"] * 3


@pytest.mark.parametrize(
    "configure",
    [
        'logging.config.dictConfig({"version": 1})',
        'app.on_startup(lambda: logging.config.dictConfig({"version": 1}))',
        'logging.getLogger("leasemq").addFilter(lambda record: record.request_id)',
    ],
    ids=["dictConfig", "dictConfig in a hook", "broken filter"],
)
def test_tracebacks_survive_the_logging_configuration(project, sender, capfd, configure):
    project.group("--max-failures", "1")
    project.write(f"""
        import logging.config
        {configure}

        @app.handler("t", group="g")
        def divide(job):
            1 / 0
    """)
    sender.send("t", "x")
    project.drain()
    assert re.search(r"Traceback[^\0]*in divide", capfd.readouterr().err)
    assert "ZeroDivisionError" in project.dead()


@pytest.mark.parametrize(("patch", "concurrency"), [("patch()", 1), ("patch()", 3), ("app.on_startup(patch)", 3)])
def test_def_handlers_run_under_gevent(project, sender, patch, concurrency):
    project.group("--max-failures", "1")
    project.write(f"""
        def patch():
            global together
            import gevent.monkey, threading
            gevent.monkey.patch_all()
            together = threading.Barrier({concurrency})

        {patch}
        app.on_shutdown(lambda: note("stop"))

        @app.handler("t", group="g", concurrency={concurrency})
        def handle(job):
            together.wait()
            job.checkpoint("half")
            note(job.saved, app.send("u", "y").duplicate)
    """)
    sender.send_batch("t", range(3))
    assert project.drain() == ["b'half' False"] * 3 + ["stop"]


def test_async_handlers_are_refused_under_gevent(project, capfd):
    project.write("""
        import gevent.monkey
        gevent.monkey.patch_all()

        @app.handler("t", group="g")
        async def handle(job):
            pass
    """)
    assert project.start().wait(PATIENCE) == 2
    assert "the async def handler of the topic t cannot run after gevent" in capfd.readouterr().err


def test_wrong_hooks_and_signatures():
    app = leasemq.App()

    async def coroutine():
        pass

    for register, function, says in [
        (app.around_job, lambda job: None, "must be a generator"),
        (app.around_job, lambda: (yield), r"is called with \(job\), but it takes \(\)"),
        (app.on_startup, lambda: (yield), "on_startup hook cannot be a generator"),
        (app.on_startup, None, "must be a function, not NoneType"),
        (app.on_shutdown, lambda app: None, r"is called with \(\), but it takes \(app\)"),
        (app.on_thread_start, coroutine, "must be a def"),
        (app.handler("t", group="g"), lambda item, count: None, r"is called with \(job\)"),
    ]:
        with pytest.raises(TypeError, match=says):
            register(function)
