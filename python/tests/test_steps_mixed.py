"""Jobs with branches, while brokers and workers of this version and of the last release run side by side."""

import subprocess
import sys

import pytest
from conftest import PATIENCE, Project, wait_for
from test_examples import run
from test_released import unpack_release

import leasemq
from leasemq.testing import Broker

WORKER = [sys.executable, "-m", "leasemq", "worker:app"]
SOURCE = """
    from functools import partial
    from leasemq import step
    app.configure_tasks(back_off="none")

    def broken() -> None:
        note("try")
        raise leasemq.Retry(after="1h" if os.path.exists("slow") else "1ms")

    @app.task(steps=True)
    def approve(names: list[str]) -> None:
        step.parallel({name: partial(step.wait, name, bool) for name in names})

    @app.task
    def flaky() -> None:
        if os.path.exists("slow"):
            raise leasemq.Retry(after="1h")

    @app.task(steps=True)
    def fan_out() -> None:
        calls = {name: partial(step.call, name, flaky.message()) for name in "ab"}
        step.parallel(calls | {"flaky": partial(step.run, "flaky", lambda: flaky())})

    @app.task(steps=True, retries=2)
    def charge() -> None:
        step.run("charge", broken)
"""
TENANTS = """
    from leasemq import step
    app.configure_tasks(max_per_key=1)

    @app.task
    def child() -> None:
        note(f"key={leasemq.current_job().order_key}")

    @app.task(steps=True)
    def parent() -> None:
        step.call("call", child.message())
"""


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    """Returns the variables that select the package and the binary of the release."""
    directory = tmp_path_factory.mktemp("release")
    unpack_release(directory)
    run(["go", "build", "-o", directory / "bin/leasemq", "./cmd/leasemq"], cwd=directory)
    return {"PYTHONPATH": str(directory / "python/src"), "LEASEMQ_BINARY": str(directory / "bin/leasemq")}


def run_released_worker(project, release, condition, what):
    worker = subprocess.Popen(WORKER, cwd=project.directory, env=project.broker.env | release)
    project.workers.append(worker)
    wait_for(condition, what)
    worker.terminate()
    worker.wait(PATIENCE)


def test_this_worker_continues_the_jobs_of_the_release_with_their_failures(project, sender, release, tmp_path):
    project.write(SOURCE)
    (tmp_path / "slow").touch()
    jobs = [sender.send("tasks", {"names": names}, tag="worker.approve") for names in (["a"], ["a", "b"])]
    jobs.append(sender.send("tasks", {}, tag="worker.charge"))
    run_released_worker(
        project,
        release,
        lambda: [sender.status(job).state for job in jobs] == ["suspended", "dead", "retrying"],
        "the outcomes of the release",
    )
    (tmp_path / "slow").unlink()
    sender.signal(jobs[0], "a", True)
    project.broker.run("retry", "now", "--group", "tasks", "--id", jobs[2].id)
    assert project.drain() == ["try"] * 3
    assert [sender.status(job).state for job in jobs] == ["done", "dead", "dead"]


def test_a_job_with_several_waits_outlasts_a_worker_of_the_release(project, sender, release):
    project.write(SOURCE)
    job = sender.send("tasks", {"names": ["a", "b", "c"]}, tag="worker.approve")
    project.drain()
    sender.signal(job, "a", True)
    run_released_worker(project, release, lambda: sender.status(job).state == "retrying", "the postponement")
    for name in "bc":
        sender.signal(job, name, True)
    project.drain()
    assert sender.status(job).state == "done"


def test_a_worker_of_the_release_finishes_branches_with_children_and_retries(project, sender, release, tmp_path):
    project.write(SOURCE)
    (tmp_path / "slow").touch()
    job = sender.send("tasks", {}, tag="worker.fan_out")
    worker = subprocess.Popen(WORKER, cwd=project.directory, env=project.broker.env)
    project.workers.append(worker)
    wait_for(lambda: sender.status(job).state == "retrying", "the failed try")
    worker.terminate()
    worker.wait(PATIENCE)
    (tmp_path / "slow").unlink()
    project.broker.run("retry", "now", "--group", "tasks", "--everything")
    run_released_worker(project, release, lambda: sender.status(job).state == "done", "the end of the job")


def test_branches_wait_and_retry_on_a_broker_of_the_release(release, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("LEASEMQ_BINARY", release["LEASEMQ_BINARY"])
        broker = Broker(timeout=PATIENCE)
    with broker, leasemq.Sender(broker.addr, timeout=PATIENCE) as sender:
        project = Project(broker, tmp_path)
        project.write(SOURCE)
        waiting = sender.send("tasks", {"names": ["a", "b"]}, tag="worker.approve")
        failing = sender.send("tasks", {}, tag="worker.charge")
        worker = subprocess.Popen([*WORKER, "--addr", broker.addr], cwd=tmp_path)
        try:
            wait_for(lambda: sender.status(waiting).state == "retrying", "the postponement")
            for name in "ab":
                sender.signal(waiting, name, True)
            sender.wait(waiting)
            wait_for(lambda: sender.status(failing).state == "dead", "the last try")
        finally:
            worker.terminate()
            worker.wait(PATIENCE)
        assert project.notes() == ["try"] * 3


def test_only_the_children_of_this_worker_inherit_an_order_key(project, sender, release):
    project.write(TENANTS)
    job = sender.send("tasks", {}, tag="worker.parent", order_key="acme")
    run_released_worker(project, release, lambda: sender.status(job).state == "done", "the job")
    sender.send("tasks", {}, tag="worker.parent", order_key="acme")
    assert project.drain() == ["key=", "key=acme"]


def test_a_child_runs_without_an_order_key_on_a_broker_of_the_release(release, tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("LEASEMQ_BINARY", release["LEASEMQ_BINARY"])
        broker = Broker(timeout=PATIENCE)
    with broker, leasemq.Sender(broker.addr, timeout=PATIENCE) as sender:
        project = Project(broker, tmp_path)
        project.write(TENANTS)
        job = sender.send("tasks", {}, tag="worker.parent", order_key="acme")
        worker = subprocess.Popen([*WORKER, "--addr", broker.addr], cwd=tmp_path)
        try:
            sender.wait(job)
        finally:
            worker.terminate()
            worker.wait(PATIENCE)
        assert project.notes() == ["key="]
