"""How a caller names the job of a task, and what it learns about that job."""

import asyncio
import pickle
import subprocess
import sys
import traceback
import uuid
from pathlib import Path

import pytest
from conftest import PATIENCE, delete_messages

import leasemq
from leasemq.testing import Broker, inline

app = leasemq.App()
app.configure_tasks(back_off="none")
library = leasemq.TaskSet()


@app.task
def greeting(name: str) -> str:
    return f"hello {name}"


@app.task
def secret() -> str:
    return "s3cret"


@app.task(name=f"{greeting.name}:private")
def private_greeting() -> str:
    return "s3cret"


@library.task(retries=1)
def divide(by: int) -> int:
    return 6 // by


app.include(library)


@pytest.fixture(scope="module", params=["inline", "broker"])
def backend(request):
    if request.param == "inline":
        with inline(app, raise_errors=False):
            yield
        return
    with Broker(app, timeout=PATIENCE) as broker:
        command = [sys.executable, "-m", "leasemq", "test_task_jobs:app"]
        with subprocess.Popen(command, cwd=Path(__file__).parent, env=broker.env) as worker:
            try:
                yield
            finally:
                worker.terminate()


async def follow(job):
    return [chunk async for chunk in job.afollow(PATIENCE)]


def test_the_job_of_another_task_is_not_found(backend):
    done, delayed = secret.send(), secret.options(delay="1h").send()
    assert done.wait(PATIENCE) == secret.job(done.id).wait(PATIENCE) == "s3cret"
    for id in (done.id, delayed.id, app.send("elsewhere", {}, tag=greeting.name).id):
        job = greeting.job(id)
        for ask in (lambda job=job: job.wait(0), job.status, job.follow, job.cancel):
            with pytest.raises(leasemq.JobNotFound, match="of the task"):
                ask()
        for ask in (job.await_result(0), job.astatus(), follow(job), job.acancel()):
            with pytest.raises(leasemq.JobNotFound, match="of the task"):
                asyncio.run(ask)
    assert secret.job(delayed.id).status().state == "delayed"
    assert secret.job(delayed.id).cancel()
    assert secret.job(delayed.id).status().state == "cancelled"


def test_a_unique_key_names_a_job_before_it_is_sent(backend):
    key = uuid.uuid4().hex
    job = greeting.job(unique_key=key)
    secret.options(unique_key=key).send()
    with pytest.raises(leasemq.JobNotFound, match="does not remember the unique key"):
        job.status()
    sent = greeting.options(unique_key=key).send("Ada")
    assert (job.wait(PATIENCE), job.id) == ("hello Ada", sent.id)
    assert asyncio.run(follow(greeting.job(unique_key=key))) == list(greeting.job(unique_key=key).follow()) == []
    for wrong in ({}, {"id": sent.id, "unique_key": key}, {"unique_key": 7}, {"unique_key": ""}):
        with pytest.raises((TypeError, ValueError)):
            greeting.job(**wrong)


def test_a_unique_key_does_not_reach_a_task_with_a_longer_name(backend):
    private_greeting.options(unique_key="7").send()
    assert private_greeting.job(unique_key="7").wait(PATIENCE) == "s3cret"
    with pytest.raises(leasemq.JobNotFound, match="of the task"):
        greeting.job(unique_key="private:7").wait(PATIENCE)


def test_a_result_is_found_and_checked_without_its_message(project):
    project.write('app.task(name="loud", unique_for="1d")(lambda: "s3cret")')
    with leasemq.App(project.broker.addr, timeout=PATIENCE) as caller:
        quiet, loud = (caller.remote_task(name)(lambda: None) for name in ("quiet", "loud"))
        loud_id = loud.options(unique_key="token").send().id
        project.drain()
        delete_messages(project.broker, "tasks")

        assert loud.job(loud_id).wait(PATIENCE) == loud.job(unique_key="token").wait(PATIENCE) == "s3cret"
        assert loud.job(loud_id).status().state == "done"
        with pytest.raises(leasemq.JobNotFound):
            asyncio.run(quiet.job(loud_id).await_result(PATIENCE))
        with pytest.raises(leasemq.JobNotFound):
            quiet.job(loud_id).follow()


def test_a_result_without_an_origin_is_withheld_once_its_message_is_deleted(project):
    too_long_for_an_origin = "x" * 240
    project.write(f'app.task(name="{too_long_for_an_origin}")(lambda: "s3cret")')
    with leasemq.App(project.broker.addr, timeout=PATIENCE) as caller:
        loud = caller.remote_task(too_long_for_an_origin)(lambda: None)
        id = loud.send().id
        project.drain()
        delete_messages(project.broker, "tasks")

        assert caller.wait(id).json() == "s3cret"
        assert loud.job(id).status().state == "done"
        with pytest.raises(leasemq.NoResult, match="may belong to another task"):
            loud.job(id).wait(PATIENCE)
        with pytest.raises(leasemq.OutputLost):
            loud.job(id).follow()


def test_a_unique_key_of_a_missing_topic_is_not_found(backend):
    remote = app.remote_task(uuid.uuid4().hex, topic="missing")(lambda: None)
    with pytest.raises(leasemq.JobNotFound):
        remote.job(unique_key="k").status()


def test_the_waiter_of_a_dead_job_gets_its_traceback(backend):
    job = divide.send(0)
    for wait in (job.wait, lambda: app.wait(job.id), lambda: asyncio.run(follow(job))):
        with pytest.raises(leasemq.NotDone) as raised:
            wait()
        assert "return 6 // by" in pickle.loads(pickle.dumps(raised.value)).traceback
        assert "return 6 // by" in "".join(traceback.format_exception(raised.value))


def test_the_tasks_of_a_library_use_the_app_that_includes_them():
    tasks, host, seen = leasemq.TaskSet(), leasemq.App(), []
    early = tasks.task(name="early")(lambda: 1)
    urgent = early.options(priority="high")
    own_topic = tasks.task(name="own", topic="gpu")(lambda: 2)
    with pytest.raises(leasemq.Error, match="no App has included"):
        early.send()

    @host.around_job
    def hook(job):
        seen.append(job.topic)
        yield

    for _ in range(2):
        host.include(tasks, topic="shop")
    late = tasks.task(name="late")(lambda: 3)
    with inline(host):
        assert [task.send().wait() for task in (urgent, own_topic, late)] == [1, 2, 3]
    assert seen == ["shop", "gpu", "shop"]
    with pytest.raises(ValueError, match="already included with the topic shop"):
        leasemq.App().include(tasks)
