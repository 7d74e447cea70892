"""Where Cancelled is raised in a job that ignores its cancellation."""

import contextlib
import contextvars
import queue
import sys
import threading

import pytest
from conftest import PATIENCE, wait_for

from leasemq import Cancelled
from leasemq._worker.call import running_handler
from leasemq._worker.interrupter import Interrupter


class Stopped:
    """Stands for an Attempt. Its handler gets a function of C that blocks until the job is interrupted."""

    cause, noticed, call = "cancelled", False, None

    def __init__(self):
        self.notes, self.lock, self.answers = [], threading.Lock(), queue.SimpleQueue()
        self.note, self.block = self.notes.append, self.answers.get

    def user_function(self):
        return None

    def run(self, handler, is_blocked=None):
        def serve():
            try:
                with running_handler.set(([self], threading.get_ident())):
                    self.note(handler(self))
            except Cancelled:
                self.note("cancelled")
            self.note(next_job())

        def next_job():
            return [str(n) for n in range(2)] and "next job"

        def has_stood_still():
            frame = sys._current_frames().get(thread.ident)
            seen.append(frame and self.notes == ["began"] and (frame, frame.f_lasti))
            return seen[-1] and seen[-3:] == seen[-1:] * 3

        seen, thread = [], threading.Thread(target=contextvars.Context().run, args=(serve,), daemon=True)
        thread.start()
        wait_for(is_blocked or has_stood_still, "the blocking call")
        interrupter.add(self)
        try:
            self.answers.put(None)
            thread.join(PATIENCE)
        finally:
            interrupter.remove(self)
        assert self.notes[0] == "began" and self.notes[-1] == "next job" and not self.lock.locked()
        return self.notes[1:-1]


interrupter = Interrupter()
LIBRARY = {}
exec(  # a file name in angle brackets is not the application's
    compile(
        """
def request(job):
    job.block()
    job.note("the library has finished")

def fail(job):
    job.block()
    raise TimeoutError

def acquire(job):
    job.block()
    job.lock.acquire()

def agent(job, tool):
    job.block()
    try:
        tool()
    except Exception:
        job.note("the agent goes on")

class Slot:
    def __init__(self, job):
        self.job = job
    def __enter__(self):
        acquire(self.job)
    def __exit__(self, *_):
        self.job.lock.release()
""",
        "<library>",
        "exec",
    ),
    LIBRARY,
)


def in_with(job):
    with job.lock:
        job.note("began")
        job.block()
    job.note("went on")


def in_library(job):
    job.note("began")
    job.note(LIBRARY["request"](job))


def in_acquire(job):
    job.note("began")
    LIBRARY["acquire"](job)
    try:
        job.note("went on")
    finally:
        job.lock.release()


def in_enter(job):
    job.note("began")
    with LIBRARY["Slot"](job):
        job.note("went on")


def in_last_call(job):
    def clean_up():
        job.note("cleanup")

    def locked():
        job.lock.acquire()
        try:
            job.note("began")
            return job.block()
        finally:
            clean_up()
            job.lock.release()

    locked()
    job.note("went on")


def with_cleanup(job):
    def clean_up():
        for _ in range(2):
            with contextlib.suppress(ValueError):
                int("")
            job.note("cleanup")

    try:
        job.note("began")
        job.block()
    finally:
        clean_up()


def in_finally(job):
    job.lock.acquire()
    try:
        job.note("began")
    finally:
        job.block()
        with contextlib.suppress(ValueError):
            int("")
        job.lock.release()
        job.is_clean = True
    job.note("went on")


def in_finally_after_an_error(job):
    def close():
        job.block()
        job.note("cleanup")

    def fail():
        job.lock.acquire()
        try:
            job.note("began")
            raise OSError
        finally:
            close()
            job.lock.release()

    with contextlib.suppress(OSError):
        fail()
    job.note("went on")


def in_finally_inside_with(job):
    with job.lock:
        try:
            job.note("began")
        finally:
            job.block()
            job.note("cleanup")
    job.note("went on")


def in_except(job):
    try:
        job.note("began")
        raise OSError
    except OSError:
        job.block()
        job.note("went on")


def in_bare_except(job):
    try:
        job.note("began")
        raise OSError
    except:  # noqa: E722
        job.block()
        job.note("went on")


def in_own_enter(job):
    class Slot:
        def __enter__(self):
            LIBRARY["acquire"](job)
            return self

        def __exit__(self, *_):
            job.lock.release()

    job.note("began")
    with Slot():
        job.note("went on")


def in_own_exit(job):
    class Slot:
        def __enter__(self):
            job.lock.acquire()

        def __exit__(self, *_):
            job.block()
            job.lock.release()

    with Slot():
        job.note("began")
    job.note("went on")


def in_own_generator(job):
    @contextlib.contextmanager
    def slot():
        LIBRARY["acquire"](job)
        lock = job.lock
        try:
            yield
        finally:
            lock.release()

    job.note("began")
    with slot():
        job.note("went on")


def with_fallback(job):
    try:
        job.note("began")
        return LIBRARY["fail"](job)
    except TimeoutError:
        job.note("went on")


def in_stream(job):
    job.note("began")
    for _ in iter(job.block, "end"):
        job.note("went on")


def in_agent(job):
    job.note("began")
    LIBRARY["agent"](job, lambda: job.note("went on"))


def swallowing(job):
    job.note("began")
    while True:
        try:
            job.block()
        except BaseException:
            job.note("swallowed")


def returning(job):
    job.note("began")
    return job.block() or "went on"


@pytest.mark.parametrize(
    ("handler", "notes"),
    [
        (in_with, []),
        (in_library, ["the library has finished"]),
        (in_acquire, []),
        (in_enter, []),
        (in_last_call, ["cleanup"]),
        (with_cleanup, ["cleanup", "cleanup"]),
        (in_finally, []),
        (in_finally_inside_with, ["cleanup"]),
        (in_finally_after_an_error, ["cleanup"]),
        (in_except, []),
        (in_bare_except, []),
        (in_own_enter, []),
        (in_own_exit, []),
        (in_own_generator, []),
        (with_fallback, []),
        (in_stream, []),
        (in_agent, []),
        (swallowing, ["swallowed"]),
        (returning, []),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
def test_the_job_stops_with_its_cleanup_and_the_next_job_runs(handler, notes):
    job = Stopped()
    assert job.run(handler) == [*notes, "cancelled"]
    assert job.noticed


def test_a_computation_is_stopped():
    def compute(job):
        job.note("began")
        while True:
            pass

    job = Stopped()
    assert job.run(compute, lambda: job.notes) == ["cancelled"]


def test_another_job_in_the_same_function_goes_on():
    other = Stopped()

    def serve():
        with running_handler.set(([other], threading.get_ident())):
            in_with(other)

    def release_the_other(job):
        job.note("began")
        try:
            job.block()
        finally:
            other.answers.put(None)
            thread.join(PATIENCE)

    thread = threading.Thread(target=serve, daemon=True)
    thread.start()
    wait_for(lambda: other.notes, "the other job")
    assert Stopped().run(release_the_other) == ["cancelled"]
    assert other.notes == ["began", "went on"]
    assert not sys.monitoring.get_events(interrupter._tool)
