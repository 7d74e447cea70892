"""Job.book and Booking.correct, on a broker and in testing.inline."""

import asyncio
import pickle

import pytest
from conftest import PATIENCE, code_blocks, wait_for

import leasemq
from leasemq import step
from leasemq.testing import inline

both_forms = pytest.mark.parametrize(("kind", "book"), [("def", "job.book"), ("async def", "await job.abook")])


def raise_budget(project):
    project.broker.run("group", "update", "g", "--budget", "1000/h")


def use_twenty_units(project, sender):
    """Creates the group with a budget that still lets a job start, but no longer covers 90 units."""
    project.write('app.handler("t", group="g", budget="100/h", max_failures=1)(lambda job: job.book(20))')
    project.group("--budget", "100/h", "--max-failures", "1")
    sender.send("t", "")
    project.drain()


def test_a_handler_states_its_budgets(project, capfd):
    project.write('app.handler("t", group="g", budget="90000/m", key_budget="20000/m")(print)')
    project.drain()
    flags = ["--profile", "jobs", "--budget", "90000/m", "--key-budget", "20000/m"]
    project.broker.run("group", "create", "h", *flags)
    assert project.rules("g") == project.rules("h")
    assert 90000 in project.rules("g").values()
    project.write('app.handler("t", group="g", budget=90000)(print)')
    assert project.start().wait(PATIENCE) == 1
    assert "period" in capfd.readouterr().err


@both_forms
def test_a_correction_frees_units_and_a_booking_above_the_budget_fails(project, sender, kind, book):
    project.write(f"""
        @app.handler("t", group="g", budget="100/h", max_failures=1)
        {kind} handle(job):
            try:
                {book}(101)
            except leasemq.BookingTooLarge as error:
                note(error)
            ({book}(90)).correct(1)
    """)
    for count in 1, 2:  # the second job needs the correction that ended the first one
        sender.send("t", "")
        assert (
            project.drain()
            == ["a booking of 101 units exceeds the whole budget of the job's group, which is 100/h"] * count
        )
    assert project.dead().strip() == "[]"


@both_forms
def test_a_wait_counts_as_progress_and_ends_with_a_cancellation(project, sender, kind, book):
    use_twenty_units(project, sender)
    project.write(f"""
        import threading

        @app.handler("t", group="g")
        {kind} handle(job):
            threading.Timer(2.5, note, ["waiting"]).start()
            try:
                {book}(90)
            except BaseException:
                note(job.cancelled, job._link.cause)
                raise
    """)
    sent = sender.send("t", "")
    project.start("--progress-timeout", "1s")
    assert project.notes(1) == ["waiting"]
    sender.cancel(sent)
    assert project.notes(2) == ["waiting", "True cancelled"]


def test_concurrent_bookings_leave_the_loop_free_and_a_cancelled_one_gives_up_its_place(project, sender):
    project.write("""
        @app.handler("t", group="g", budget="100/h", max_failures=1)
        async def handle(job):
            try:
                job.book(1)
            except leasemq.Error as error:
                note(error)
            note(*(booking.units for booking in await asyncio.gather(job.abook(10), job.abook(20))))
            try:
                await asyncio.wait_for(job.abook(90), 0.1)
            except TimeoutError:
                note((await job.abook(70)).units)
    """)
    sender.send("t", "")
    assert project.drain() == ["job.book would block the event loop: use await job.abook(...)", "10 20", "70"]


@pytest.mark.parametrize(
    "source",
    [
        """
        @app.task(topic="g", name="job", timeout=2, retries=0)
        def run():
            call()
        """,
        """
        @app.task(topic="g", name="job", steps=True)
        def run():
            step.options(timeout=2, retries=0).run("call", call)
        """,
        """
        @app.task(topic="g", name="job", steps=True)
        async def run():
            await step.options(timeout=2, retries=0).arun("call", acall)
        """,
        """
        @app.task(topic="g", name="job", timeout=2, retries=0)
        async def run():
            await collect(acall)
        """,
        """
        @app.task(topic="g", name="job", steps=True)
        async def run():
            await step.options(timeout=2, retries=0).arun("call", collect, acall)
        """,
        """
        @app.task(topic="g", name="job", steps=True)
        async def run():
            await collect(lambda: step.options(timeout=2, retries=0).arun("call", acall))
        """,
    ],
    ids=["task", "step", "async step", "swallowed in a task", "swallowed in a step", "swallowed around a step"],
)
def test_the_end_of_its_lease_postpones_a_job_that_waits_for_its_first_booking(project, sender, source):
    use_twenty_units(project, sender)
    project.broker.run("group", "update", "g", "--invisible", "2s", "--max-total", "4s")
    project.write(
        """
        from leasemq import step

        def call():
            try:
                note("booked", leasemq.current_job().book(90).units)
            except Exception as error:
                note("caught", error)
            finally:
                note("left")

        async def acall():
            async with asyncio.TaskGroup() as group:
                group.create_task(asyncio.to_thread(call))

        async def collect(function):
            await asyncio.gather(function(), return_exceptions=True)
        """
        + source
    )
    sent = sender.send("g", {}, tag="job")
    project.start()
    assert project.notes(1) == ["left"]
    wait_until_not_leased(sender, sent)
    raise_budget(project)
    sender.wait(sent, timeout=PATIENCE)
    assert project.notes() == ["left", "booked 90", "left"]


def test_a_wait_does_not_count_for_the_timeouts_of_tasks_and_steps(project, sender):
    project.write("""
        import threading
        from leasemq import step

        def call():
            leasemq.current_job().book(1)
            threading.Timer(3, note, ["waiting"]).start()
            leasemq.current_job().book(100)

        async def acall():
            await leasemq.current_job().abook(1)
            threading.Timer(3, note, ["waiting"]).start()
            await leasemq.current_job().abook(100)

        @app.task(topic="g", name="task", timeout=2, retries=0)
        def task():
            call()

        @app.task(topic="g", name="step", steps=True)
        def with_step():
            step.options(timeout=2, retries=0).run("call", call)

        @app.task(topic="g", name="async", steps=True, timeout=2)
        async def with_async_step():
            await step.options(timeout=2, retries=0).arun("call", acall)
    """)
    project.group("--key-budget", "100/h")
    jobs = [sender.send("g", {}, tag=tag, order_key=tag) for tag in ("task", "step", "async")]
    project.start("--concurrency", "3")
    assert project.notes(3) == ["waiting"] * 3
    project.broker.run("group", "update", "g", "--key-budget", "1000/h")
    for job in jobs:
        sender.wait(job, timeout=PATIENCE)
    assert project.notes() == ["waiting"] * 3


def wait_until_not_leased(sender, sent):
    wait_for(lambda: sender.status(sent).state != "leased", "the postponement")


def test_a_shutdown_releases_a_job_that_waits_for_its_first_booking(project, sender):
    use_twenty_units(project, sender)
    project.write("""
        @app.handler("t", group="g")
        def handle(job):
            note("failures", job.failures)
            job.book(90)
    """)
    sender.send("t", "")
    worker = project.start("--finish-within", "1h")
    project.notes(1)
    worker.terminate()
    assert worker.wait(PATIENCE) == 0
    raise_budget(project)
    assert project.drain() == ["failures 0"] * 2


def test_a_shutdown_does_not_postpone_a_batch_that_has_booked(project, sender):
    project.write("""
        import threading

        @app.batch_handler("t", group="g", size=2, wait=60)
        def handle(jobs):
            note(jobs[0].book(60).units)
            threading.Timer(1, note, ["waiting"]).start()
            note(jobs[1].book(60).units)
    """)
    project.group("--budget", "100/h")
    sender.send_batch("t", ["a", "b"])
    worker = project.start("--finish-within", "1h")
    project.notes(1)
    worker.terminate()
    project.notes(2)
    raise_budget(project)
    assert worker.wait(PATIENCE) == 0
    assert project.notes() == ["60", "waiting", "60"]


@pytest.mark.parametrize(
    ("units", "error"), [(1.0, TypeError), ("1", TypeError), (True, TypeError), (-1, ValueError), (2**32, ValueError)]
)
def test_units_must_be_an_int_in_range(units, error):
    job = leasemq.Job("")
    with pytest.raises(error, match=r"^units must be"):
        job.book(units)
    booking = asyncio.run(job.abook(0))
    with pytest.raises(error, match=r"^used must be"):
        booking.correct(units)
    booking.correct(5)
    with pytest.raises(leasemq.Error, match="only once"):
        booking.correct(5)


def test_inline_lists_bookings_and_refuses_one_above_a_budget():
    app = leasemq.App()

    @app.handler("t", group="g", budget="100/m", key_budget="50/m", steps=True)
    def handle(job):
        step.run("first", lambda: job.book(job.json()).correct(7))
        step.run("second", lambda: job.book(job.json()).units)
        with pytest.raises(RuntimeError, match="a copy of a job cannot book"):
            pickle.loads(pickle.dumps(job)).book(1)

    with inline(app) as queue:
        sent = app.send("t", 100)
        queue.drain()
        assert queue.bookings == {sent.id: [(100, 7), (100, 100)]}
        app.send("t", 51, order_key="tenant")
        with pytest.raises(leasemq.BookingTooLarge, match="order key, which is 50/m"):
            queue.drain()


def test_the_example_of_the_manual():
    (source,) = (block for block in code_blocks("docs/ordering.md", "python") if "job.book" in block)
    app = leasemq.App()
    exec(source, {"app": app, "leasemq": leasemq, "ask_model": lambda prompt, max_tokens: ("yes", 12)})
    with inline(app) as queue:
        sent = app.send("prompts", "Is it?", order_key="tenant-7")
        assert app.wait(sent).text() == "yes"
        assert queue.bookings == {sent.id: [(1002, 12)]}
