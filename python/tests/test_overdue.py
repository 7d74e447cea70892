"""A job that ignores its cancellation or timeout costs the other jobs of its process no work."""

import pytest
from conftest import PATIENCE, wait_for

PRELUDE = """
    from leasemq import step
    app.configure_tasks(concurrency=3, back_off="none")
    app.on_startup(lambda: note("start"))

    from leasemq._worker.interrupter import Interrupter
    add = Interrupter.add
    Interrupter.add = lambda *arguments: (add(*arguments), open("interrupted", "w").close())

    def call(name):
        "Blocks in C until the test answers."
        os.mkfifo(name)
        note("call", name)
        with open(name) as answer:
            return answer.read()

    @app.task(name="other")
    def other():
        call("other")

    @app.task(name="next")
    def following():
        note("next")
"""


def answer(project, name):
    (project.directory / name).write_text("")


def start_beside_another_job(project, sender, read_stderr, source, cancel=True):
    """Returns the worker when the task "stopped" is overdue, and the task "other" is still in its call."""
    project.write(PRELUDE + source)
    sender.send("tasks", {}, tag="other")
    worker = project.start("--kill-after", "100ms", "--until-empty")
    project.notes(2)
    stopped = sender.send("tasks", {}, tag="stopped")
    project.notes(3)
    if cancel:
        sender.cancel(stopped)
    wait_for(lambda: "has not stopped" in read_stderr(), "the end of --kill-after")
    return worker


@pytest.mark.parametrize(
    ("options", "function", "blocks"),
    [
        ("", "def", "work()"),
        ("timeout=0.3", "def", "work()"),
        ("steps=True", "def", "step.options(timeout=0.3, retries=0).run('work', work)"),
        ("steps=True", "def", "step.parallel({1: lambda: step.run('work', work)})"),
        ("", "async def", "await asyncio.to_thread(work)"),
        ("", "async def", "work()"),
    ],
    ids=["cancelled", "task timeout", "step timeout", "branch", "to_thread", "blocked event loop"],
)
def test_the_process_goes_on_and_the_stopped_job_does_not(project, sender, read_stderr, options, function, blocks):
    source = f"""
    def work():
        try:
            call("stopped")
            note("went on")
        except leasemq.Cancelled:
            note("cancelled")
            raise

    @app.task(name="stopped", retries=0, {options})
    {function} stopped():
        {blocks}
        note("went on")
    """
    worker = start_beside_another_job(project, sender, read_stderr, source, cancel="timeout" not in options + blocks)
    wait_for((project.directory / "interrupted").exists, "the line interrupt")
    sender.send("tasks", {}, tag="next")
    answer(project, "stopped")
    project.notes(5)
    answer(project, "other")
    assert worker.wait(PATIENCE) == 0
    assert project.notes() == ["start", "call other", "call stopped", "cancelled", "next"]


def test_the_process_is_replaced_when_only_the_stopped_job_remains(project, sender, read_stderr):
    source = """
    @app.task(name="stopped")
    def stopped():
        call("stopped")
    """
    worker = start_beside_another_job(project, sender, read_stderr, source)
    sender.send("tasks", {}, tag="next")
    answer(project, "other")
    assert worker.wait(PATIENCE) == 0
    assert project.notes() == ["start", "call other", "call stopped", "start", "next"]


def test_a_greenlet_is_interrupted_and_the_others_go_on(project, sender):
    pytest.importorskip("gevent")
    project.write("""
        import gevent.monkey; gevent.monkey.patch_all()
        app.on_startup(lambda: note("start"))

        @app.handler("t", group="g", concurrency=2)
        def handle(job):
            note("running")
            try:
                while not os.path.exists(job.text()):
                    time.sleep(0.01)
                raise leasemq.Duplicate
            finally:
                note(job.text())
    """)
    stopped, _ = sender.send("t", "stopped"), sender.send("t", "other")
    worker = project.start("--kill-after", "100ms", "--until-empty")
    project.notes(3)
    sender.cancel(stopped)
    project.notes(4)
    (project.directory / "other").touch()
    assert worker.wait(PATIENCE) == 0
    assert project.notes() == ["start", "running", "running", "stopped", "other"]


def test_jobs_that_wait_behind_a_stopped_batch_are_released(project, sender):
    project.write("""
        app.on_startup(lambda: note("start"))

        @app.batch_handler("t", group="g", size=3, wait=0)
        def handle(jobs):
            note(*(job.text() for job in jobs))
            if jobs[0].text() == "stopped":
                time.sleep(3600)
    """)
    stopped = sender.send("t", "stopped")
    worker = project.start("--kill-after", "100ms", "--max-kill-wait", "1h", "--until-empty")
    project.notes(2)
    waiting = sender.send("t", "waiting")
    wait_for(lambda: sender.status(waiting).state == "leased", "the second job")
    sender.cancel(stopped)
    assert worker.wait(PATIENCE) == 0
    assert project.notes() == ["start", "stopped", "start", "waiting"]
