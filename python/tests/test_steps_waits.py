"""Branches and asyncio tasks that wait or fail at the same time, against testing.inline and against a real broker."""

import pytest
import waits_app as tasks
from conftest import PATIENCE, wait_for
from steps_app import events
from test_steps import world as world  # a fixture

every_join = pytest.mark.parametrize("join", tasks.JOINS)
RECIPE = "to wait for the first of several events, let each send the same signal"


def reach_waits(world, job, *names):
    """Lets the job run until it is suspended with exactly these open steps."""

    def is_reached():
        is_suspended = job.status().state == "suspended"
        return is_suspended and {step.name for step in job.steps() if step.state == "open"} == {*names}

    if world.queue:
        world.queue.drain()
        assert is_reached(), (job.status(), job.steps())
    wait_for(is_reached, f"the waits {names}")


@every_join
@pytest.mark.parametrize("seconds_to_ask", [0, tasks.SHORT])
@pytest.mark.parametrize("order", ["ab", "ba"])
def test_each_of_two_approvals_resumes_its_own_branch(world, join, seconds_to_ask, order):
    reach_waits(world, job := tasks.needs_two_approvals.send(join, seconds_to_ask), "a", "b")
    first, second = order
    job.signal(first, first)
    reach_waits(world, job, second)
    wait_for(lambda: events(job.id)[f"thank {first}"], "the step after the first wait")
    assert not events(job.id)["ship"]
    job.signal(second, second)
    assert job.wait(PATIENCE) == ["a", "b"]
    assert [events(job.id)[name] for name in ("ask a", "ask b", "thank a", "thank b", "ship")] == [1] * 5


@every_join
def test_two_tools_poll_at_the_same_time(world, join):
    assert world.finish(job := tasks.polls_two_tools.send(join)) == [1, 3]
    assert (events(job.id)["submit a"], events(job.id)["submit b"]) == (1, 1)


def test_a_task_that_is_slow_outside_steps_continues_after_the_other_wait(world):
    reach_waits(world, job := tasks.waits_after_a_slow_start.send(), "a")
    job.signal("a", "a")
    reach_waits(world, job, "b")
    job.signal("b", "b")
    assert job.wait(PATIENCE) == ["a", "b"]


@pytest.mark.parametrize("form", ["TaskGroup", "create_task"])
def test_the_function_may_run_steps_before_it_joins_its_waits(world, form):
    reach_waits(world, job := tasks.mails_beside_its_waits.send(form), "a", "b")
    assert events(job.id)["mail"] == 1
    job.signal("a", "a")
    reach_waits(world, job, "b")
    job.signal("b", "b")
    assert job.wait(PATIENCE) == ["a", "b"]
    assert (events(job.id)["mail"], events(job.id)["mail again"]) == (1, 1)


def test_a_wait_that_has_ended_earlier_is_no_race(world):
    reach_waits(world, job := tasks.waits_in_sequence_beside_steps.send(), "a")
    job.signal("a", "a")
    assert job.wait(PATIENCE) == "a"


@pytest.mark.parametrize("is_in_group", [False, True])
def test_a_task_that_never_ends_does_not_keep_the_job_from_its_suspension(world, is_in_group):
    reach_waits(world, job := tasks.waits_beside_endless_tasks.send(is_in_group), "a")
    job.signal("a", "yes")
    assert "yes" in job.wait(PATIENCE)


def test_a_failure_does_not_cancel_the_wait_of_another_task(world):
    reach_waits(world, job := tasks.fails_beside_a_wait.send(), "a")
    assert not events(job.id)["undo"]
    job.signal("a", "a")
    job.wait(PATIENCE)
    assert (events(job.id)["book sold-out"], events(job.id)["undo"]) == (1, 1)


def test_a_timeout_lets_its_task_go_on_beside_another_wait(world):
    job = tasks.escalates_beside_a_wait.send()
    if world.queue:
        world.queue.drain(delayed=True)
    reach_waits(world, job, "a")
    wait_for(lambda: events(job.id)["escalate"], "the escalation")
    job.cancel()


@pytest.mark.parametrize(
    ("form", "place"),
    [
        *((form, "function") for form in ("wait", "cancels", "returns", "cancels and returns", "as_completed")),
        *((form, "function") for form in ("queue", "after a step")),
        *((form, "in_parallel") for form in ("wait", "returns", "cancels and returns")),
        *((form, "gather") for form in ("wait", "as_completed")),
    ],
)
def test_a_race_of_two_waits_is_refused(world, form, place):
    reach_waits(world, job := tasks.races.send(form, place), "a", "b")
    job.signal("b", "b")
    error = world.death(job).error
    assert "step 'a' has not ended" in error and RECIPE in error
    assert not events(job.id)["go on"]


def test_a_race_is_refused_when_the_loser_reaches_its_wait(world):
    assert "step 'b' has not ended" in world.death(tasks.races_a_task_that_waits_later.send()).error


@pytest.mark.parametrize("in_new_task", [False, True])
def test_no_step_follows_a_function_that_has_overtaken_a_wait(world, in_new_task):
    reach_waits(world, job := tasks.races_a_function.send(in_new_task), "a")
    assert not events(job.id)["go on"]
    job.cancel()


@pytest.mark.parametrize("cancels", [False, True])
def test_a_job_cannot_return_past_its_only_wait(world, cancels):
    assert "step 'a' has not ended" in world.death(tasks.leaves_its_wait.send(cancels)).error


@pytest.mark.parametrize("in_branch", [False, True])
def test_the_waits_of_own_threads_must_not_overlap(world, in_branch):
    assert "own threads: use step.parallel" in world.death(tasks.waits_in_two_threads.send(in_branch)).error


@every_join
def test_is_last_attempt_follows_the_tries_of_each_step(world, join):
    world.finish(job := tasks.fails_in_two_branches.send(join))
    seen = events(job.id)
    assert [seen[f"{name} last={is_last}"] for name in ("flaky", "broken") for is_last in (False, True)] == [2, 1, 2, 1]


@pytest.mark.parametrize("join", ["gather", "in_parallel", "threads"])
def test_1000_branches_that_call_a_child_each_cost_few_replays(world, join):
    job = tasks.calls_in_many_threads.send(1000) if join == "threads" else tasks.calls_in_many_tasks.send(join, 1000)
    assert job.wait(PATIENCE) == 999_000
    assert events(job.id)["start"] < 20


def test_children_that_end_one_after_another_cost_few_replays(world):
    if not world.queue:
        pytest.skip("the children sleep for minutes")
    assert world.finish(job := tasks.calls_in_many_tasks.send("gather", 200, True)) == 200
    assert events(job.id)["start"] < 20


def test_functions_that_time_out_together_each_use_a_try(world):
    assert world.finish(job := tasks.times_out_in_three_branches.send()) == ["Timeout"] * 3
    assert [events(job.id)[name] for name in "abc"] == [2, 2, 2]


@pytest.mark.parametrize("task", ["follows_a_graph", "uses_children_as_completed", "has_a_pool_of_tasks"])
def test_tasks_that_all_end_are_no_race(world, task):
    assert world.finish(getattr(tasks, task).send()) == [*"abcd"]
