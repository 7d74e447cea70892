"""Batch handlers. A wait of an hour makes a test independent of when its jobs arrive."""

from itertools import takewhile

import pytest
from conftest import PATIENCE, both_kinds, code_blocks, wait_for

import leasemq
from leasemq.testing import inline


@both_kinds
def test_each_job_has_its_own_outcome(project, sender, kind, wait):
    project.group("--max-failures", "1")
    project.write(f"""
        OUTCOMES = {{
            "done": None,
            "value": 0.5,
            "duplicate": leasemq.Duplicate(),
            "reject": leasemq.Reject("no such account"),
            "fail": KeyError("missing"),
            "class": leasemq.Reject,
        }}

        @app.around_job
        {kind} count(jobs):
            note(len(jobs))
            yield

        @app.batch_handler("t", group="g", size=6, wait="1h")
        {kind} handle(jobs):
            {wait}jobs[0].checkpoint("half")
            return [OUTCOMES[job.text()] for job in jobs]
    """)
    sender.send_batch("t", ["done", "value", "duplicate", "reject", "fail", "class"])
    assert project.drain() == ["6"]
    assert sorted(project.dead_bodies()) == ["class", "fail", "reject"]
    assert all(error in project.dead() for error in ("no such account", "KeyError", "the class Reject"))


def test_a_batch_that_is_not_full_runs_after_its_wait(project, sender):
    project.write("""
        @app.batch_handler("t", group="g", size=100, wait=0.05)
        def handle(jobs):
            for job in jobs:
                note(job.text())
    """)
    sender.send_batch("t", range(3))
    assert sorted(project.drain()) == ["0", "1", "2"]


def test_full_batches_run_side_by_side(project, sender):
    project.write("""
        import threading
        both = threading.Barrier(2)

        @app.batch_handler("t", group="g", size=5, wait="1h", concurrency=2)
        def handle(jobs):
            both.wait()
            note(len(jobs))
    """)
    sender.send_batch("t", range(40))
    assert project.drain() == ["5"] * 8


@both_kinds
@pytest.mark.parametrize("error", ["ValueError", "leasemq.Reject"])
def test_an_exception_charges_only_the_job_that_causes_it(project, sender, kind, wait, error):
    project.group("--max-failures", "1")
    project.write(f"""
        @app.batch_handler("t", group="g", size=3, wait="1h")
        {kind} handle(jobs):
            if any(job.text() == "bad" for job in jobs):
                raise {error}("bad input")
            note(*(job.text() for job in jobs), jobs[0].attempt)
    """)
    sender.send_batch("t", ["a", "bad", "b"])
    assert sorted(project.drain()) == ["a 1", "b 1"]
    assert project.dead_bodies() == ["bad"]


@pytest.mark.parametrize("result", ["[None]", "{}", "(job for job in jobs)", "[asyncio.sleep(0) for _ in jobs]"])
def test_a_result_that_does_not_cover_the_jobs_acks_none(project, sender, result):
    project.group("--max-failures", "1")
    project.write(f"""
        @app.batch_handler("t", group="g", size=2, wait="1h")
        def handle(jobs):
            note(*(job.attempt for job in jobs))
            if jobs[0].attempt == 1:
                raise leasemq.Postpone(0)
            return {result}
    """)
    sender.send_batch("t", ["a", "b"])
    assert project.drain() == ["1 1", "2 2"]
    assert sorted(project.dead_bodies()) == ["a", "b"]


@both_kinds
def test_a_batch_continues_after_one_of_its_jobs_is_cancelled(project, sender, kind, wait):
    sleep = "await asyncio.sleep" if wait else "time.sleep"
    project.write(f"""
        @app.batch_handler("t", group="g", size=2, wait="1h", result=True)
        {kind} handle(jobs):
            note(*sorted(job.text() for job in jobs))
            while not any(job.cancelled for job in jobs):
                {sleep}(0.01)
            {sleep}(1.5)  # longer than --kill-after
            for job in jobs:
                job.progress()
                job.emit("output")
                {wait}job.checkpoint("half")
            return {{job: job.attempt for job in jobs if not job.cancelled}}
    """)
    cancelled, other = sender.send_batch("t", ["cancelled", "other"])
    worker = project.start("--until-empty", "--kill-after", "1s")
    project.notes(1)
    project.broker.run("message", "cancel", cancelled.id)
    assert sender.wait(other, timeout=PATIENCE).json() == 1
    assert worker.wait(PATIENCE) == 0
    assert project.notes() == ["cancelled other"]


@pytest.mark.parametrize(
    "waiting",
    [
        "def handle(jobs):\n            with report():\n                while not jobs[0].progress(): time.sleep(.01)",
        "async def handle(jobs):\n            with report():\n                await asyncio.sleep(3600)",
    ],
    ids=["def", "async def"],
)
def test_a_batch_is_stopped_when_all_of_its_jobs_are_cancelled(project, sender, waiting):
    project.write(f"""
        import contextlib

        @contextlib.contextmanager
        def report():
            note("started")
            try:
                yield
            finally:
                note("stopped")

        @app.batch_handler("t", group="g", size=2, wait="1h")
        {waiting}
    """)
    sent = sender.send_batch("t", ["a", "b"])
    project.start("--kill-after", "1h")
    project.notes(1)
    for job in sent:
        project.broker.run("message", "cancel", job.id)
    assert project.notes(2) == ["started", "stopped"]


def test_a_handler_that_returns_none_at_a_cancellation_acks_no_other_job(project, sender):
    project.write("""
        @app.batch_handler("t", group="g", size=2, wait="1h")
        def handle(jobs):
            note(*sorted(job.text() for job in jobs), sum(job.failures for job in jobs))
            while any(job.text() == "cancelled" and not job.cancelled for job in jobs):
                time.sleep(0.01)
    """)
    cancelled, _ = sender.send_batch("t", ["cancelled", "other"])
    worker = project.start("--until-empty")
    project.notes(1)
    project.broker.run("message", "cancel", cancelled.id)
    sender.send("t", "next")
    assert worker.wait(PATIENCE) == 0
    assert project.notes() == ["cancelled other 0", "next other 0"]


def test_a_cancellation_marks_only_its_own_job_in_a_test():
    app = leasemq.App()

    @app.batch_handler("t", group="g", size=2, result=True)
    def handle(jobs):
        app.cancel(jobs[0].id)
        jobs[0].progress()
        return {job: job.attempt for job in jobs if not job.cancelled}

    with inline(app) as queue:
        cancelled, other = app.send_batch("t", ["a", "b"])
        queue.drain()
        assert (app.status(cancelled).state, app.wait(other).json()) == ("cancelled", 1)


@pytest.mark.parametrize(
    ("entries_of", "attempts"),
    [
        (lambda jobs: [None for job in jobs if not job.cancelled], [2, 2]),
        (lambda jobs: dict.fromkeys(takewhile(lambda job: not job.cancelled, jobs)), [1, 2]),
    ],
    ids=["a list that skips it", "a dict that ends at it"],
)
def test_a_job_without_an_entry_counts_no_failure_if_another_was_cancelled(entries_of, attempts):
    app = leasemq.App()

    @app.batch_handler("t", group="g", size=3, max_failures=1)
    def handle(jobs):
        if len(jobs) == 3:
            app.cancel(jobs[1].id)
        return entries_of(jobs)

    with inline(app, raise_errors=False) as queue:
        first, _, last = app.send_batch("t", ["first", "cancelled", "last"])
        queue.drain()
        queue.drain(delayed=True)
        assert [(x.state, x.attempt) for x in map(app.status, (first, last))] == [("done", n) for n in attempts]


def test_a_list_of_results_stops_the_worker_and_counts_no_failure(project, sender, read_stderr):
    project.group("--max-failures", "1")
    project.write("""
        @app.batch_handler("t", group="g", size=2, wait="1h", result=True)
        def handle(jobs):
            note("called")
            return [f"Dear {name}" for name in sorted(job.text() for job in jobs)]
    """)
    sent = sender.send_batch("t", ["Roberta", "Ada"])
    assert project.start("--until-empty").wait(PATIENCE) == 1
    assert "{job: compute(job) for job in jobs}" in read_stderr()
    assert ([sender.status(job).state for job in sent], project.notes()) == (["ready"] * 2, ["called"])


def test_a_shutdown_releases_the_jobs_that_wait_for_a_batch(project, sender):
    project.group()
    project.write("""
        app.on_shutdown(lambda: note("stop"))

        @app.batch_handler("t", group="g", size=2, wait="1h")
        def handle(jobs):
            note(*(job.failures for job in jobs))
    """)
    sent = sender.send("t", "a")
    worker = project.start("--finish-within", "1s")
    wait_for(lambda: sent.id in project.broker.run("lease", "list", "--group", "g", "-o", "json"), "the lease")
    worker.terminate()
    assert worker.wait(PATIENCE) == 0
    sender.send("t", "b")
    assert project.drain() == ["stop", "0 0", "stop"]


def test_the_example_of_the_manual():
    def store(_, vector):
        if not vector:
            raise leasemq.Reject

    class Model:
        def encode(self, texts):
            return map(len, texts)

    names = {"leasemq": leasemq, "app": leasemq.App(), "model": Model(), "store": store}
    exec(next(block for block in code_blocks("docs/reference/python.md", "python") if "batch_handler" in block), names)
    done, rejected = names["embed"]([leasemq.Job(b"text"), leasemq.Job(b"")]).values()
    assert (done, type(rejected)) == (None, leasemq.Reject)


@pytest.mark.parametrize(
    ("arguments", "says"),
    [({"size": 0}, "size"), ({"size": 2, "wait": "soon"}, "wait"), ({"size": 4096, "concurrency": 2}, "size times")],
)
def test_wrong_arguments(arguments, says):
    with pytest.raises(ValueError, match=f"^{says} "):
        leasemq.App().batch_handler("t", group="g", **arguments)


@pytest.mark.parametrize("flags", [[], ["--max-jobs", "3"]], ids=["one process", "new processes"])
def test_output_appears_once_when_a_batch_is_repeated(project, sender, flags):
    project.group("--max-failures", "1")
    project.write("""
        @app.batch_handler("t", group="g", size=3, wait="1h")
        def handle(jobs):
            for job in jobs:
                job.emit(f"{job.text()} in {job.attempt}")
            if any(job.text() == "bad" for job in jobs):
                raise ValueError("bad input")
    """)
    *good, bad = sender.send_batch("t", [leasemq.Message(body, key="one queue") for body in ("a", "b", "bad")])
    project.drain(*flags)
    for name, sent in zip("ab", good, strict=True):
        assert "".join(chunk.text for chunk in sender.follow(sent)) == f"{name} in 1"
    assert "bad input" in sender.status(bad).error


def test_a_batch_that_is_delivered_again_streams_its_output_and_restarts_it_after_an_exception(project, sender):
    project.group("--max-failures", "1")
    project.write("""
        @app.batch_handler("t", group="g", size=2, wait="1h")
        def handle(jobs):
            if jobs[0].attempt == 1:
                raise leasemq.Postpone(0)
            for job in jobs:
                job.emit(f"one of {len(jobs)}")
            while not os.path.exists("continue"):
                time.sleep(0.01)
            if len(jobs) > 1:
                raise ValueError("too many")
    """)
    sent, _ = sender.send_batch("t", [leasemq.Message(body, key="one queue") for body in "ab"])
    project.start()
    chunks = sender.follow(sent, timeout=PATIENCE)
    text = next(chunks).text
    assert text == "one of 2"
    (project.directory / "continue").touch()
    for chunk in chunks:
        text = chunk.text if chunk.restarted else text + chunk.text
    assert (text, sender.status(sent).attempt) == ("one of 1", 2)


def test_the_output_of_a_failed_batch_restarts_in_a_test_too():
    app = leasemq.App()

    @app.batch_handler("t", group="g", size=2)
    def handle(jobs):
        for job in jobs:
            job.emit(f"one of {len(jobs)} in attempt {job.attempt}")
        if len(jobs) > 1:
            raise ValueError("too many")

    with inline(app, raise_errors=False) as queue:
        sent = app.send_batch("t", ["a", "b"])
        queue.drain()
        assert [[chunk.text for chunk in app.follow(job)] for job in sent] == [["one of 1 in attempt 1"]] * 2


def run_sorted(entries_of, result=False):
    """Runs the jobs b, a and c through a handler that sorts them, and returns the error or the result of each."""
    app = leasemq.App()

    @app.batch_handler("t", group="g", size=3, result=result, max_failures=1)
    def handle(jobs):
        jobs.sort(key=lambda job: job.text())
        return entries_of(jobs)

    with inline(app, raise_errors=False) as queue:
        sent = app.send_batch("t", ["b", "a", "c"])
        queue.drain()
        return [app.status(job).error or (app.wait(job).text() if result else "done") for job in sent]


def test_a_list_for_reordered_jobs_fails_them_if_its_entries_differ():
    assert ["reordered its jobs" in ending for ending in run_sorted(lambda _: [KeyError("a"), None, None])] == [
        True
    ] * 3


@pytest.mark.parametrize(("entry", "result"), [("text", True), (leasemq.Duplicate(result="text"), False)])
def test_a_list_of_results_raises_in_a_test(entry, result):
    with pytest.raises(TypeError, match="return a dict from each job to its result"):
        run_sorted(lambda jobs: [entry] * len(jobs), result)


def test_a_list_for_reordered_jobs_applies_if_the_moved_jobs_agree():
    b, a, c = run_sorted(lambda jobs: ["not stored", leasemq.Duplicate(), leasemq.Reject("no c")])
    assert (b, a, "no c" in c) == ("done", "done", True)


@pytest.mark.parametrize("length", [2, 3])
def test_a_list_for_jobs_that_are_filtered_in_place_acks_no_failed_job(length):
    app = leasemq.App()

    @app.batch_handler("t", group="g", size=3, max_failures=1)
    def handle(jobs):
        jobs[:2] = jobs[1:]
        del jobs[length:]
        return [KeyError("deadlock"), KeyError("deadlock"), None]

    with inline(app, raise_errors=False) as queue:
        sent = app.send_batch("t", ["a", "b", "c"])
        queue.drain()
        assert [app.status(job).state for job in sent] == ["dead"] * 3


def test_a_dict_gives_each_job_its_own_entry():
    b, a, c = run_sorted(lambda jobs: {job: job.text() for job in jobs[:2]}, result=True)
    assert (b, a, "lacks this job" in c) == ("b", "a", True)


@both_kinds
def test_an_outcome_follows_its_job_in_a_worker(project, sender, kind, wait):
    project.group("--max-failures", "1")
    project.write(f"""
        @app.batch_handler("t", group="g", size=2, wait="1h")
        @lambda function: lambda jobs: function(jobs)
        {kind} handle(jobs):
            jobs.reverse()
            return {{job: KeyError() if job.text() == "bad" else None for job in jobs}}
    """)
    sender.send_batch("t", ["good", "bad"])
    project.drain()
    assert project.dead_bodies() == ["bad"]
