"""Steps through crashes, repairs and deployments, with real processes."""

import pytest
from conftest import PATIENCE, wait_for

from leasemq._steps import key_of

PRELUDE = """
    from leasemq import step
    app.configure_tasks(concurrency=4, back_off="none")
    def once(name):
        return not os.path.exists(name) and not open(name, "w").close()
    def work(name: str) -> str:
        note(name, step.key())
        if name == "crash" and once("crashed"):
            os._exit(3)
        return name
"""


def send(sender, task="job"):
    return sender.send("tasks", {}, tag=f"worker.{task}")


def reach(sender, job, state):
    wait_for(lambda: sender.status(job).state == state, state)


def test_saved_steps_outlast_the_process_the_worker_and_the_broker(project, sender):
    source = """
    @app.task(steps=True)
    def job() -> list[str]:
        return [step.run("first", work, "first"), step.run("crash", work, "crash"), step.wait("go", str)]
    """
    project.write(PRELUDE + source)
    job = send(sender)
    first, crashed, repeated = project.drain()  # --until-empty does not wait for a suspended job
    assert first.split()[1] != crashed.split()[1] == repeated.split()[1]
    project.broker.restart()
    assert (sender.status(job).state, sender.status(job).progress) == ("suspended", "go")
    sender.signal(job, "go", "now")
    project.start()
    assert sender.wait(job, timeout=PATIENCE).json() == ["first", "crash", "now"]
    assert len(project.notes()) == 3


def test_a_resumption_replays_sleeps_calls_and_small_values_without_a_line_for_each(project, sender):
    source = """
    from leasemq._worker.channel import Channel
    ops, request_step = [], Channel.request_step
    Channel.request_step = lambda self, line, *rest: (ops.append(line["op"]), request_step(self, line, *rest))

    @app.task
    def child() -> int:
        return 7

    def text(length: int) -> str:
        note(length)
        return "x" * length

    @app.task(steps=True)
    def job() -> None:
        ops.clear()
        for length in 1, 2, 3, 2000, 4:
            assert len(step.run(f"run {length}", text, length)) == length
            step.sleep(f"nap {length}", 0)
            assert step.call(f"call {length}", child.message()) == 7
        if step.wait("go", str, timeout=0.2) is None:
            step.run("new", text, 5)
            note(*ops)
    """
    project.write(PRELUDE + source)
    send(sender)
    project.start()
    *runs, ops = project.notes(7)
    assert runs == ["1", "2", "3", "2000", "4", "5"]
    # The large value needs a line. So does the first step, unless the list has arrived already.
    assert ops in ("list_saved begin begin wait proceed save", "list_saved begin wait proceed save")


def test_no_child_is_sent_twice_if_the_worker_is_killed_while_it_sends(project, sender):
    source = """
    @app.task
    def child(n: int) -> int:
        note(n)
        return n

    @app.task(steps=True)
    def job() -> int:
        return sum(step.gather("all", {n: child.message(n) for n in range(1200)}).values())
    """
    killer = """
    @app.task
    def child(n: int) -> int:
        os.kill(os.getppid(), 9)
        time.sleep(1000)
    """
    project.write(PRELUDE + killer + source[source.index("@app.task(steps") :])
    job = send(sender)
    assert project.start().wait(PATIENCE) == -9
    project.write(PRELUDE + source)
    project.start()
    assert sender.wait(job, timeout=PATIENCE).json() == sum(range(1200))
    assert sorted(map(int, project.notes())) == list(range(1200))


def test_one_retry_of_the_parent_resumes_a_failed_tree(project, sender):
    source = """
    @app.task(retries=0)
    def leaf(n: int) -> int:
        note("leaf", n)
        return n // (not (n == 2 and once("failed")))

    @app.task(steps=True)
    def middle() -> int:
        return sum(step.gather("leaves", {n: leaf.message(n) for n in (1, 2)}).values())

    @app.task(steps=True)
    def job() -> int:
        return step.call("middle", middle.message())
    """
    project.write(PRELUDE + source)
    job = send(sender)
    project.start()
    reach(sender, job, "dead")
    assert "ZeroDivisionError" in sender.status(job).error
    project.broker.run("dlq", "retry", "--group", "tasks", "--id", job.id)
    assert sender.wait(job, timeout=PATIENCE).json() == 3
    assert sorted(project.notes()) == ["leaf 1", "leaf 2", "leaf 2"]


def retry(project, job, *flags):
    project.broker.run("dlq", "retry", "--group", "tasks", "--id", job.id, *flags)


def test_the_error_of_a_dead_job_names_a_remedy_that_repeats_no_earlier_step(project, sender):
    source = """
    @app.task(steps=True, retries=0)
    def child(name: str) -> None:
        work(name)
        if name == "slow" and not os.path.exists("quick"):
            step.sleep("nap", "1d")
        assert name != "dead" or not once("child failed")

    @app.task(step_retries=0)
    async def job() -> str:
        await step.arun("first", work, "first")
        by = await step.await_signal("approved", str)
        await step.arun("divide", lambda: 1 / (not once("divided")))
        await asyncio.gather(*(step.acall(name, child.message(name)) for name in ("dead", "healthy")))
        await asyncio.gather(*(step.acall(name, child.message("slow"), timeout=2) for name in "ab"))
        return by
    """
    project.write(PRELUDE + source)
    job = send(sender)
    project.start()
    reach(sender, job, "suspended")
    sender.signal(job, "approved", None)
    for reason in "send the signal again", "ZeroDivisionError", "AssertionError", "not done in time":
        reach(sender, job, "dead")
        error = sender.status(job).error
        assert reason in error and "dlq retry" in error and "--from-step" not in error
        sender.signal(job, "approved", "ann")
        if reason == "not done in time":
            (project.directory / "quick").touch()
        retry(project, job)
    assert sender.wait(job, timeout=PATIENCE).json() == "ann"
    notes = project.notes()
    assert sorted(note.split()[0] for note in notes) == ["dead", "dead", "first", "healthy", *["slow"] * 4]
    assert len(set(notes)) == 5  # a child that runs again has the same key


def test_a_handled_failure_needs_a_retry_from_a_step_which_changes_the_keys(project, sender):
    source = """
    @app.task(step_retries=0)
    def job() -> None:
        step.run("first", work, "first")
        step.run("reserve", work, "reserve")
        try:
            step.run("charge", lambda: 1 / (not once("charged")))
        except step.Failed:
            if once("released"):  # a replay that skips the compensation must not undo the failure
                step.run("release", work, "release")
            raise
    """
    project.write(PRELUDE + source)
    job = send(sender)
    project.start()
    for flags in [], [], ["--from-step", "reserve"]:
        reach(sender, job, "dead")
        assert "--from-step" in sender.status(job).error
        retry(project, job, *flags)
    sender.wait(job, timeout=PATIENCE)
    assert [note.split()[0] for note in project.notes()] == ["first", "reserve", "release", "reserve"]
    assert project.notes()[3].split()[1] == key_of(job.id, {}, "tasks", "reserve", "rewinds", "1")


def test_a_function_that_hangs_is_ended_and_its_timeout_is_saved(project, sender):
    source = """
    @app.task(steps=True, retries=0)
    def job() -> str:
        note(leasemq.current_job().failures)
        try:
            return step.options(retries=1, timeout=0.2).run("hang", time.sleep, 1000)
        except step.Timeout as timeout:
            return timeout.step
    """
    project.write(PRELUDE + source)
    job = send(sender)
    project.start("--kill-after", "100ms")
    assert sender.wait(job, timeout=PATIENCE).json() == "hang"
    assert project.notes() == ["0", "1", "0"]


def test_a_graceful_shutdown_releases_a_job_between_two_steps(project, sender):
    source = """
    @app.task(steps=True, retries=0)
    def job() -> None:
        for n in range(5000):
            if step.run(f"step {n}", lambda: note(n) or time.sleep(0.05) or os.path.exists("last")):
                break
    """
    project.write(PRELUDE + source)
    job = send(sender)
    worker = project.start("--finish-within", "1h")
    project.notes(2)
    worker.terminate()
    assert worker.wait(PATIENCE) == 0
    (project.directory / "last").touch()
    notes = project.drain()
    assert notes == [str(n) for n in range(len(notes))]
    assert sender.status(job).state == "done"


def test_a_job_waits_for_a_worker_whose_code_fits_its_steps(project, sender, read_stderr):
    source = """
    @app.task(steps=True, retries=0)
    def job() -> str:
        value = step.run("first", work, "first")
        note("past the first step")
        step.wait("go", int)
        return value
    """
    project.write(PRELUDE + source)
    job = send(sender)
    before = project.drain()
    sender.signal(job, "go", 1)
    changes = {
        "no longer fits its type": ("name: str) -> str", "name: str) -> int"),
        "was saved as a run": ('step.run("first", work, "first")', 'step.sleep("first", 1)'),
    }
    for warning, change in changes.items():
        project.write((PRELUDE + source).replace(*change))
        worker = project.start()
        wait_for(lambda warning=warning: warning in read_stderr(), warning)
        worker.terminate()
        worker.wait(PATIENCE)
        assert project.notes() == before
    project.write(PRELUDE + source)
    project.start()
    assert sender.wait(job, timeout=PATIENCE).json() == "first"


def test_a_job_that_has_lost_its_lease_sends_no_child(project, sender):
    source = """
    @app.task
    def child() -> None:
        note("child")

    @app.task(steps=True)
    def job() -> None:
        app.cancel(leasemq.current_job().id)
        try:
            step.send("child", child.message())
        except BaseException as error:
            note(isinstance(error, Exception))
            raise
    """
    project.write(PRELUDE + source)
    send(sender)
    assert project.drain() == ["False"]


def test_a_parent_does_not_wait_for_a_child_that_its_group_cannot_run(project, sender):
    source = """
    @app.handler("billing", group="legacy")
    def legacy(job: leasemq.Job) -> None: ...

    @app.remote_task("charge", topic="billing")
    def charge() -> None: ...

    @app.remote_task("ship", topic="unread")
    def ship() -> None: ...

    @app.task(steps=True)
    def misrouted() -> None:
        step.call("charge", charge.message())

    @app.task(steps=True)
    def late() -> None:
        step.call("ship", ship.options(start_within=0.1).message())
    """
    project.write(PRELUDE + source)
    project.start()
    for task, reason in ("misrouted", "start a worker in the group billing"), ("late", "start deadline"):
        reach(sender, job := send(sender, task), "dead")
        assert reason in sender.status(job).error


def test_a_thread_without_the_context_of_its_job_runs_no_step(project, sender):
    source = """
    from concurrent.futures import ThreadPoolExecutor

    @app.task(steps=True, retries=0)
    def job() -> None:
        ThreadPoolExecutor().submit(step.run, "a", work, "a").result()
    """
    project.write(PRELUDE + source)
    job = send(sender)
    assert project.drain() == []
    assert "a thread needs contextvars.copy_context" in sender.status(job).error


def test_a_failure_waits_for_a_sibling_only_until_the_job_stalls(project, sender):
    source = """
    import contextlib, contextvars, threading
    from leasemq import step
    app.configure_tasks(concurrency=5, back_off="none", stalled_after="1s", heartbeat="500ms")

    def is_first():
        return leasemq.current_job().attempt == 1

    async def feed() -> None:
        if is_first():
            await asyncio.Event().wait()

    def read() -> None:
        if is_first():
            raise ValueError("bad item")

    def read_slowly() -> None:
        while is_first() and not leasemq.current_job().cancelled:
            time.sleep(0.01)

    async def pipe(run, read) -> None:
        with contextlib.suppress(step.Failed):
            await asyncio.gather(step.arun("feed", feed), run("read", read))

    @app.task(steps=True)
    async def unsaved() -> None:
        await pipe(step.arun, read)

    @app.task(step_retries=1)
    async def retried() -> None:
        await pipe(step.arun, read)

    @app.task(steps=True)
    async def late() -> None:
        await pipe(step.options(timeout=0.1).arun, read_slowly)

    @app.task(steps=True)
    def in_thread() -> None:
        meeting = threading.Barrier(2)
        if is_first():
            arguments = step.run, "feed", lambda: meeting.wait() + meeting.wait()
            threading.Thread(target=contextvars.copy_context().run, args=arguments).start()
            meeting.wait()
        step.run("read", read)
    """
    project.write(source)
    jobs = [send(sender, task) for task in ("unsaved", "retried", "late", "in_thread")]
    project.start()
    for job in jobs:
        reach(sender, job, "done")


@pytest.mark.parametrize("task", ["declined", "late"])
def test_a_compensation_sees_a_booking_that_made_no_progress(project, sender, task):
    source = """
    from leasemq import step
    app.configure_tasks(back_off="none", stalled_after="1s", heartbeat="500ms")

    def decline() -> None:
        raise ValueError("declined")

    def hang() -> None:
        while not leasemq.current_job().cancelled:
            time.sleep(0.01)

    @app.task(step_retries=0)
    async def declined() -> None:
        await trip(step.arun("pay", decline))

    @app.task(step_retries=0)
    async def late() -> None:
        await trip(step.options(timeout=0.1).arun("pay", hang))

    async def trip(payment) -> None:
        booked = []

        async def book() -> None:
            booked.append(await step.arun("book", asyncio.sleep, 4, "hotel"))

        try:
            await asyncio.gather(book(), payment)
        except step.Failed:
            await step.arun("undo", note, "undo", *booked)
    """
    project.write(source)
    send(sender, task)
    assert project.drain() == ["undo hotel"]


def test_a_timeout_follows_the_clock_of_the_event_loop(project, sender):
    source = """
    asyncio.BaseEventLoop.time = lambda _: 10 * time.monotonic()  # its timers are early, as those of uvloop can be

    @app.task(steps=True)
    async def job() -> None:
        try:
            await step.options(retries=0, timeout=1).arun("slow", asyncio.sleep, 3600)
        except step.Failed as failed:
            note(type(failed).__name__)

    @app.on_startup
    async def keep_the_loop_awake():
        def tick():
            asyncio.get_running_loop().call_later(0.01, tick)
        tick()
    """
    project.write(PRELUDE + source)
    send(sender)
    assert project.drain() == ["Timeout"]


def test_a_branch_that_has_timed_out_does_not_wait_for_the_signal_of_another(project, sender):
    project.write("""
        import threading
        from leasemq import step

        @app.task(name="approval", steps=True)
        def approval() -> None:
            has_paused = threading.Event()

            def wait() -> None:
                try:
                    step.wait("approved", str)
                finally:
                    has_paused.set()

            def chat() -> None:
                while not leasemq.current_job().cancelled:
                    time.sleep(0.01)

            def ask() -> None:
                has_paused.wait()
                try:
                    step.options(retries=0, timeout=0.05).run("chat", chat)
                except step.Timeout:
                    step.run("mail", note, "mail")

            step.parallel({"wait": wait, "ask": ask})
    """)
    job = sender.send("tasks", {}, tag="approval")
    assert project.drain() == ["mail"]
    assert sender.status(job).state == "suspended"
