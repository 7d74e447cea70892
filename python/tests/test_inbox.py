"""A handler thread that borrows the input from the reader."""

import itertools
import queue
import threading
from types import SimpleNamespace

import pytest
from conftest import PATIENCE, wait_for

from leasemq._worker import jobqueue


@pytest.fixture
def inbox():
    """An inbox whose jobs are functions, with two threads and a history of quick calls."""

    def serve():
        for (job,) in inbox.calls():
            job()

    inbox = jobqueue.JobQueue()
    for _ in range(jobqueue._LEND_AFTER_JOBS):
        inbox.note_call(0)
    threads = [threading.Thread(target=serve, daemon=True) for _ in range(2)]
    for thread in threads:
        thread.start()
    yield inbox
    for _ in threads:
        inbox.close()
    for thread in threads:
        thread.join(PATIENCE)
        assert not thread.is_alive()


def replace_sleep(monkeypatch, function):
    monkeypatch.setattr(jobqueue, "time", SimpleNamespace(sleep=lambda _: function()))


def test_a_blocked_borrower_keeps_no_job_waiting(inbox, monkeypatch):
    blocked, released, threads = threading.Event(), threading.Event(), queue.SimpleQueue()

    def block():
        threads.put(threading.get_ident())
        blocked.set()
        released.wait(PATIENCE)

    def read():
        threads.put(threading.get_ident())
        inbox.put(block)
        inbox.put(lambda: threads.put(threading.get_ident()))
        return True

    replace_sleep(monkeypatch, lambda: blocked.wait(PATIENCE))
    inbox.lend_if_quick(read)
    reading, first, second = (threads.get(timeout=PATIENCE) for _ in range(3))
    assert reading == first != second
    released.set()


def test_slow_calls_end_the_loan_although_jobs_keep_starting(inbox, monkeypatch):
    allowed, finished, watches = threading.Semaphore(0), threading.Semaphore(0), itertools.count()

    def job():
        inbox.note_call(jobqueue._WATCH_SECONDS / 2)
        finished.release()
        allowed.acquire(timeout=PATIENCE)

    def let_one_job_run():
        watch = next(watches)
        assert watch < 5
        if watch:
            allowed.release()
        finished.acquire(timeout=PATIENCE)

    replace_sleep(monkeypatch, let_one_job_run)
    inbox.lend_if_quick(lambda: inbox.put(job) or True)
    allowed.release()
    assert next(watches) == 3
    replace_sleep(monkeypatch, lambda: pytest.fail("the input was lent again"))
    inbox.lend_if_quick(bool)


@pytest.mark.parametrize("seconds", [(0.01, 0), (0.01, 0, 0, 0), (0.001, 0)])
def test_quick_calls_between_slow_ones_begin_no_loan(inbox, monkeypatch, seconds):
    replace_sleep(monkeypatch, lambda: pytest.fail("the input was lent"))
    for each in (1, *seconds * 2 * jobqueue._LEND_AFTER_JOBS):
        inbox.note_call(each)
        inbox.lend_if_quick(bool)


def test_an_occasional_wait_for_the_gil_does_not_prevent_a_loan(inbox, monkeypatch):
    watches = []
    replace_sleep(monkeypatch, lambda: watches.append(True))
    for each in (1, *(0.001, 0, 0, 0) * jobqueue._LEND_AFTER_JOBS):
        inbox.note_call(each)
    inbox.lend_if_quick(bool)
    assert watches


def test_the_reader_waits_for_a_read_that_outlasts_the_loan(inbox, monkeypatch):
    reading, ran, events = threading.Event(), threading.Event(), []

    def read():
        reading.set()
        wait_for(lambda: not inbox._loan or not inbox._loan.active, "the end of the loan")
        inbox.put(ran.set)
        events.append("read")
        return True

    replace_sleep(monkeypatch, lambda: reading.wait(PATIENCE))
    inbox.lend_if_quick(read)
    assert events == ["read"]
    assert ran.wait(PATIENCE)


@pytest.mark.parametrize("concurrency", [1, 4])
def test_checkpoints_and_the_stop_line_arrive_while_the_input_is_lent(project, sender, concurrency):
    project.write(f"""
        from leasemq._worker import jobqueue
        jobqueue._LEND_AFTER_JOBS, jobqueue._QUICK_SECONDS = 0, 1000
        app.on_shutdown(lambda: note("stopped"))

        @app.handler("t", group="g", concurrency={concurrency})
        def handle(job):
            if job.json() % 50 == 0:
                job.checkpoint("x")
            note(job.text(), job.attempt)
    """)
    sender.send_batch("t", range(300))
    *jobs, last = project.drain()
    assert (sorted(jobs), last) == (sorted(f"{i} 1" for i in range(300)), "stopped")


def test_an_async_job_does_not_inherit_the_context_of_the_borrower(project, sender):
    project.write("""
        import contextvars
        from leasemq._worker import jobqueue
        jobqueue._LEND_AFTER_JOBS, jobqueue._QUICK_SECONDS = 0, 1000
        variable = contextvars.ContextVar("variable", default="unset")
        app.handler("t", group="g")(lambda job: variable.set("set"))

        @app.handler("u", group="g")
        async def handle(job):
            note(variable.get())
    """)
    for topic in "tu":
        sender.send_batch(topic, range(200))
    assert project.drain() == ["unset"] * 200


def test_the_async_tasks_of_a_mixed_topic_count_as_calls(project, sender):
    """Otherwise short async tasks would never end a loan, and would run one at a time."""
    project.write("""
        from leasemq._worker import jobqueue
        jobqueue.JobQueue.note_call = lambda _, seconds: note(seconds > 0)

        @app.task(topic="t", name="plain")
        def plain(): pass

        @app.task(topic="t", name="awaited")
        async def awaited(): pass
    """)
    for name in ("plain", "awaited"):
        sender.send("t", {}, tag=name)
    assert project.drain() == ["True", "True"]
