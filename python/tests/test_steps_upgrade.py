"""Jobs with steps that the package of 0.11 has suspended."""

import subprocess
import sys

from conftest import PATIENCE, ROOT, wait_for
from test_examples import run

RELEASE = "dc2aa4ee"
WORKER = [sys.executable, "-m", "leasemq", "worker:app"]
SOURCE = """
    from leasemq import step
    app.configure_tasks(concurrency=4, back_off="none")

    def insert() -> None:
        raise OSError(1062)

    def inspect(run) -> None:
        try:
            run("insert", insert)
        except Exception as error:
            is_duplicate = error.args[0] == 1062 or run is not step.run
        step.wait("go", bool)
        step.run("end", note, "ship" if is_duplicate else "refund")

    @app.task(steps=True)
    def plain() -> None:
        inspect(step.run)

    @app.task(steps=True)
    def with_options() -> None:
        inspect(step.options(retries=0).run)

    @app.task(steps=True)
    async def cancelled_branch() -> None:
        is_resumed = os.path.exists("upgraded")

        async def fulfil() -> None:
            await step.arun("pack", int)
            await asyncio.sleep(0 if is_resumed else 3600)
            await step.arun("ship", note, "ship after the release")

        async def pay() -> None:
            await asyncio.sleep(3600 if is_resumed else 0)
            await step.arun("charge", insert)

        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(fulfil())
                group.create_task(pay())
        except* Exception:
            await step.arun("release", int)
        await step.await_signal("go", bool)

    @app.task(steps=True)
    async def cancelled_step(is_first: bool) -> None:
        async def charge() -> None:
            if not os.path.exists("upgraded"):
                limit.reschedule(0)
                await asyncio.sleep(3600)
            note("charge after the release")

        if not is_first:
            await step.arun("reserve", int)
        try:
            async with asyncio.timeout(None) as limit:
                await step.arun("charge", charge)
        except TimeoutError:
            await step.arun("release", int)
        await step.await_signal("go", bool)
"""
# This binary stores only the failure of a plain step as the binary of 0.11 stored every failure.
DECLINE = """
    from leasemq import step

    async def decline() -> None:
        async def charge() -> None:
            raise leasemq.Reject("declined")

        await (step.options(retries=0) if os.path.exists("upgraded") else step).arun("charge", charge)
"""


def env_of_0_11(project, tmp_path):
    run(["git", "-C", ROOT, "archive", "--output", tmp_path / "release.tar", RELEASE, "python/src"])
    run(["tar", "-xf", "release.tar"], cwd=tmp_path)
    return project.broker.env | {"PYTHONPATH": str(tmp_path / "python/src")}


def drain_with_0_11(project, tmp_path):
    run([*WORKER, "--until-empty"], cwd=tmp_path, env=env_of_0_11(project, tmp_path))
    (tmp_path / "upgraded").touch()


def test_a_job_that_0_11_has_suspended_finishes_or_is_dead_with_advice(project, sender, tmp_path):
    project.write(SOURCE)
    jobs = [sender.send("tasks", {}, tag=f"worker.{task}") for task in ("plain", "with_options", "cancelled_branch")]
    cancellers = [sender.send("tasks", {"is_first": first}, tag="worker.cancelled_step") for first in (True, False)]
    drain_with_0_11(project, tmp_path)
    for job in jobs + cancellers:
        sender.signal(job, "go", True)
    assert project.drain() == ["ship"]
    plain, with_options, cancelled_branch = map(sender.status, jobs)
    assert (plain.state, with_options.state, cancelled_branch.state) == ("dead", "done", "dead")
    assert "catch step.Failed" in plain.error
    assert "0.11 may have cancelled its branch" in cancelled_branch.error
    for status in map(sender.status, cancellers):
        assert status.state == "dead" and "'charge' cannot run again" in status.error
    project.broker.run("dlq", "retry", "--group", "tasks", "--id", cancellers[0].id)
    assert project.drain() == ["ship", "charge after the release"]


def test_a_failure_of_0_11_that_can_cancel_no_branch_stops_none(project, sender, tmp_path):
    source = """
    @app.task(steps=True)
    async def fan_out(form: str) -> None:
        quoted, shipped = asyncio.Event(), asyncio.Event()

        async def charge(in_task: bool) -> None:
            try:
                await (asyncio.create_task(decline()) if in_task else decline())
            except leasemq.Reject:
                await step.arun("invoice", lambda: "too large for the list of saved steps" * 100)

        async def quote() -> None:
            if os.path.exists("upgraded"):  # this replay comes after the other branch's new step
                await shipped.wait()
            if form == "beside a thread":
                await charge(False)
            await step.arun("quote", int)
            quoted.set()

        async def ship() -> None:
            if not os.path.exists("upgraded"):
                await quoted.wait()
            await step.await_signal("go", bool)
            if form == "beside a thread":
                await asyncio.to_thread(step.run, "ship", note, form)
            else:
                await step.arun("ship", note, form)
            shipped.set()

        if form != "beside a thread":
            await charge(form == "earlier task")
        await asyncio.gather(quote(), ship())
    """
    project.write(DECLINE + source)
    forms = ["beside a thread", "earlier step", "earlier task"]
    jobs = [sender.send("tasks", {"form": form}, tag="worker.fan_out") for form in forms]
    drain_with_0_11(project, tmp_path)
    for job in jobs:
        sender.signal(job, "go", True)
    assert sorted(project.drain()) == forms
    assert {sender.status(job).state for job in jobs} == {"done"}


def test_a_step_that_0_11_was_retrying_beside_a_failure_runs_again(project, sender, tmp_path):
    source = """
    @app.task(steps=True)
    async def let_all_end() -> None:
        invoiced = asyncio.Event()

        async def book() -> None:
            if not os.path.exists("upgraded"):
                await invoiced.wait()
                raise leasemq.Retry(after="1h")
            note("booked")

        async def pay() -> None:
            try:
                await decline()
            except leasemq.Reject:
                await step.arun("invoice", int)
            invoiced.set()

        await asyncio.gather(pay(), step.options(retries=3).arun("book", book), return_exceptions=True)
    """
    project.write(DECLINE + source)
    job = sender.send("tasks", {}, tag="worker.let_all_end")
    worker = subprocess.Popen(WORKER, cwd=tmp_path, env=env_of_0_11(project, tmp_path))
    project.workers.append(worker)
    wait_for(lambda: sender.status(job).state == "retrying", "the failure of the booking")
    worker.terminate()
    worker.wait(PATIENCE)
    (tmp_path / "upgraded").touch()
    project.broker.run("retry", "now", "--group", "tasks", "--id", job.id)
    assert project.drain() == ["booked"]
    assert sender.status(job).state == "done"
