"""The recipes of docs/reference/step-recipes.md, under testing.inline and with a real worker."""

import importlib
import subprocess
import sys
import time

import pytest
from conftest import PATIENCE, code_blocks, wait_for
from test_steps import World

from leasemq.testing import Broker, inline


@pytest.fixture(scope="module")
def recipes(tmp_path_factory):
    blocks = code_blocks("docs/reference/step-recipes.md", "python")
    source = "\n".join(block for block in blocks if "client()" not in block)  # test_step_openai.py has the others
    source += code_blocks("docs/steps.md", "python")[2]  # step.parallel
    with_gather = "\n".join(code_blocks("docs/reference/step-branches.md", "python"))
    source += with_gather.replace("app = leasemq.App()", "").replace("def trip(", "def trip_in_tasks(")
    for old, new in {'"1d"': '"1ms"', '"1m"': "0", "+ 100": "+ 3", ">= 120": ">= 4"}.items():
        source = source.replace(old, new)
    directory = tmp_path_factory.mktemp("recipes")
    (directory / "recipes.py").write_text(source)
    with pytest.MonkeyPatch.context() as patch:
        patch.syspath_prepend(directory)
        return importlib.import_module("recipes")


@pytest.fixture(scope="module", params=["inline", "broker"])
def world(request, recipes):
    if request.param == "inline":
        with inline(recipes.app) as queue:
            yield World(queue)
        return
    command, directory = [sys.executable, "-m", "leasemq", "recipes:app"], recipes.__file__.rpartition("/")[0]
    with (
        Broker(recipes.app, timeout=PATIENCE) as broker,
        subprocess.Popen(command, cwd=directory, env=broker.env) as worker,
    ):
        try:
            recipes.onboard.send("ann").wait(PATIENCE)
            yield World(None)
        finally:
            worker.terminate()


def test_a_chat_answers_each_message_once_and_can_be_queried(world, recipes):
    job = recipes.chat.send()
    assert [job.signal("chat", text, key=text) for text in "baa"] == [True, True, False]
    world.reach(job, "suspended", "turn 2")
    assert recipes.latest(job, "answer") == "A"
    job.signal("chat", "bye")
    assert job.wait(PATIENCE) == ["B", "A"]
    assert recipes.latest(job, "answer 0") == "B"


def test_an_approval_follows_its_reminder(world, recipes):
    job = recipes.approval.send()
    world.reach(job, "suspended", "ask again", pass_time=True)
    job.signal("approved", "ann")
    assert job.wait(PATIENCE) == "ann"


def test_a_timer_moves_in_both_directions(world, recipes):
    now = time.time()
    job = recipes.alarm.send(now + 3600)
    job.signal("move", now + 7200, key="later")
    world.reach(job, "suspended", "timer 1")
    assert recipes.latest(job, "wake at") == now + 7200
    job.signal("move", now, key="earlier")
    assert world.finish(job) == now


def test_the_first_offer_wins(world, recipes):
    assert world.finish(recipes.buy.send(["a", "b"])) in ("a", "b")


@pytest.mark.parametrize("task", ["trip", "trip_in_tasks"])
def test_a_compensation_follows_all_branches(world, recipes, task):
    job = getattr(recipes, task).send(["flight", "suite", "car"])
    assert "sold out" in world.death(job).error
    assert [step.name for step in job.steps()][3:] == ["undo booked flight", "undo booked car"]


def test_a_parent_cleans_up_after_its_child_is_cancelled(world, recipes):
    job = recipes.rental.send("db1")
    world.reach(job, "suspended", "rent")
    assert recipes.cancel_children(job)
    assert job.wait(PATIENCE) == "cancelled"
    assert job.steps()[-1].name == "clean up"


def test_a_poll_continues_in_a_new_job(world, recipes):
    world.finish(job := recipes.poll.send())
    world.finish(following := recipes.poll.job(job.steps()[-1].child_id))
    assert [step.name for step in following.steps()] == ["check 3", "pause 3", "check 4"]


def test_only_a_new_job_gets_a_new_step(world, recipes):
    for job, count in (recipes.onboard.send("ann"), 1), (recipes.onboard.send("bob", version=2), 2):
        world.finish(job)
        assert len(job.steps()) == count


def test_two_tasks_wait_at_the_same_time(world, recipes):
    job = recipes.publish.send()
    if world.queue:
        world.queue.drain()
    wait_for(lambda: job.status().state == "suspended", "the suspension")
    for name in "editor", "legal":
        job.signal(name, name)
    assert job.wait(PATIENCE) == ["legal", "editor"]
