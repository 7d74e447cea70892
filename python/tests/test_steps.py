"""The guarantees of steps that involve no crash. Each test runs against testing.inline and against a real broker."""

import asyncio
import os
import subprocess
import sys
from datetime import UTC, datetime
from pathlib import Path

import pytest
import steps_app as tasks
from conftest import PATIENCE, wait_for
from steps_app import Approval, app, events

import leasemq
from leasemq.testing import Broker, inline


class World:
    def __init__(self, queue):
        self.queue = queue

    def finish(self, job):
        """Lets time pass until the job has ended, and returns its result."""
        while self.queue and not job.status().ended:
            self.queue.drain(delayed=True)
        return job.wait(PATIENCE)

    def death(self, job):
        with pytest.raises(leasemq.NotDone) as raised:
            self.finish(job)
        assert raised.value.state == "dead"
        return raised.value

    def reach(self, job, state, progress="", pass_time=False):
        if self.queue:
            self.queue.drain(delayed=pass_time)
            assert (job.status().state, job.status().progress) == (state, progress)
        wait_for(lambda: ((status := job.status()).state, status.progress) == (state, progress), state)


@pytest.fixture(scope="module", params=["inline", "broker"])
def world(request, tmp_path_factory):
    """Its worker loads the module that the test module calls ``tasks``, which may add to the app of steps_app."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("STEPS_EVENTS", str(tmp_path_factory.mktemp("events")))
        if request.param == "inline":
            with inline(app, raise_errors=False, restarts=False) as queue:  # the tests count the starts of a job
                yield World(queue)
            return
        with Broker(app, timeout=PATIENCE) as broker:
            env = broker.env | {"PYTHONPATH": os.pathsep.join(sys.path)}
            command = [sys.executable, "-m", "leasemq", f"{request.module.tasks.__name__}:app"]
            with subprocess.Popen(command, cwd=Path(__file__).parent, env=env) as worker:
                try:
                    for job in tasks.square.send(0), tasks.tree.send(0):
                        job.wait(PATIENCE)
                    yield World(None)
                finally:
                    worker.terminate()


def test_the_function_starts_again_and_a_saved_step_returns_the_same_typed_value(world):
    job = tasks.replay.send()
    assert world.finish(job) == [1, 0]  # a resumption is neither an attempt nor a failure
    seen = events(job.id)
    assert (seen["start"], seen["pair"], seen["hook saw Suspended"]) == (2, 1, 1)
    assert [count for event, count in seen.items() if event.startswith("UUID(")] == [2]


def test_async_steps_work_and_a_suspension_waits_for_the_running_ones(world):
    job = tasks.every_async_form.send()
    assert asyncio.run(job.asignal("go", "now"))
    assert world.finish(job) == [1, 1, None, 4, 9, 16, "now"]
    assert (events(job.id)["slow"], events(job.id)["def"]) == (1, 1)
    assert world.finish(tasks.saves_just_before_a_suspension.send()) == [1, None]


def test_a_step_that_begins_during_a_suspension_does_not_end_the_running_ones(world):
    assert world.finish(tasks.begins_a_step_during_a_suspension.send()) == [1, None, 1]


def test_threads_run_steps_at_the_same_time(world):
    assert world.finish(tasks.in_threads.send()) == [0, 1, 2]


def test_retries_apply_to_each_step(world):
    world.finish(tasks.each_step_fails_once.send(1))
    job = tasks.each_step_fails_once.send(2)
    assert "c has failed" in world.death(job).error
    seen = events(job.id)
    assert [seen[name] for name in ("a", "b", "c")] == [2, 2, 2]
    assert [seen[name] for name in ("b last=False", "c last=False", "c last=True")] == [1, 1, 1]


@pytest.mark.parametrize("numbers", [[], [3], list(range(30))], ids=len)
def test_each_child_is_sent_once_although_the_order_changes(world, numbers):
    job = tasks.total.send(numbers)
    assert world.finish(job) == sum(n * n for n in numbers)
    seen = events(job.id)
    assert [seen[f"square {n}"] for n in numbers] == [1] * len(numbers)
    assert seen[f"sending {len(numbers)}"] == bool(numbers)


def test_names_and_keys_identify_steps_and_children_through_retries_and_changes(world):
    job = tasks.changes_between_runs.send()
    assert world.finish(job) == [4, 1]
    wait_for(lambda: events(job.id)["square 7"], "the child that is not awaited")
    seen = events(job.id)
    assert [seen[name] for name in ("a", "b", "new", "square 1", "square 2", "square 7", "square 8")] == [1] * 6 + [0]
    assert [count for event, count in seen.items() if event[8:9] == "-"] == [seen["start"]]  # the id from send


def test_an_unhandled_failure_makes_the_parent_dead_after_all_siblings_have_ended(world):
    job = tasks.total.send([-1, 2, -3])
    error = world.death(job)
    assert "step 'squares': the child '-" in error.error
    assert "is dead: ValueError: negative" in error.error
    assert "2 of 3 children have failed" in error.error
    assert "steps_app.py" in error.traceback
    assert events(job.id)["square 2"] == 1


def test_a_handled_failure_is_final_and_cancels_the_dead_child(world):
    job = tasks.compensates.send()
    name, id, state, error, failures, results = world.finish(job)
    assert (name, state, failures, results) == ("charge", "dead", ["bad"], {"good": 9})
    assert error.startswith("ValueError: negative")
    world.reach(tasks.square.job(id), "cancelled")
    assert (events(job.id)["release"], events(job.id)["square -1"]) == (1, 1)


def test_failures_and_timeouts_can_be_returned(world):
    assert world.finish(tasks.collects_failures.send()) == ["int", "Failed", "int", "Timeout"]


def test_a_timeout_cancels_the_child(world):
    world.reach(tasks.approve.job(world.finish(tasks.times_out.send())), "cancelled")


def test_a_timeout_names_the_error_of_a_dead_child(world):
    error = world.death(tasks.times_out_with_a_dead_child.send()).error
    assert "the child 'dead' was not done in time: ValueError: negative" in error


def start_family(world):
    parent = tasks.awaits_approver.send()
    world.reach(parent, "suspended", "child")
    started = wait_for(lambda: [event for event in events(parent.id) if event.startswith("approver")], "the child")
    return parent, tasks.approve.job(started[0].split()[1])


def test_cancelling_the_parent_cancels_its_child(world):
    parent, child = start_family(world)
    assert parent.cancel()
    world.reach(child, "cancelled")


def test_cancelling_the_child_resumes_its_parent(world):
    parent, child = start_family(world)
    assert child.cancel()
    assert "is cancelled" in world.death(parent).error


def test_one_handler_finishes_three_levels(world):
    assert tasks.tree.send(3).wait(PATIENCE) == 8


def test_children_may_exceed_the_length_of_a_line(world):
    assert world.finish(tasks.large_children.send()) == 1_500_000


def test_a_child_has_its_options_and_names_its_parent(world):
    job = tasks.sends_options.send()
    assert world.finish(job) == ["k", "o", job.id, "high", "3600000", "é"]


def test_the_first_signal_wins_and_cannot_fill_in_another_kind_of_step(world):
    job = tasks.approve.options(unique_key="order 7").send(None)
    assert job.signal("own", 5)
    world.reach(job, "suspended", "approved")
    approval = Approval("ann", datetime(2026, 1, 2, tzinfo=UTC))
    assert tasks.approve.job(unique_key="order 7").signal("approved", approval)
    assert not job.signal("approved", Approval("bob"))
    with pytest.raises(leasemq.JobNotFound):
        tasks.square.job(job.id).signal("end", True)
    job.signal("end", True)
    assert job.wait(PATIENCE) == approval
    assert events(job.id)["own"] == 1
    with pytest.raises(leasemq.JobEnded):
        job.signal("other", 1)


def test_a_signal_after_the_timeout_is_too_late(world):
    job = tasks.approve.send(tasks.SHORT)
    world.reach(job, "suspended", "end", pass_time=True)
    with pytest.raises(leasemq.SignalTooLate):
        job.signal("approved", Approval("ann"))
    job.signal("end", True)
    assert job.wait(PATIENCE) is None


def test_a_signal_needs_a_job_that_its_group_can_start(world):
    delayed = tasks.approve.options(delay="1h").send(None)
    for job in delayed, tasks.unserved.send():
        with pytest.raises(leasemq.SignalTooEarly):
            job.signal("approved", 1)
    delayed.cancel()
    with pytest.raises(leasemq.JobNotFound):
        tasks.approve.job(unique_key="unknown").signal("approved", 1)
    with pytest.raises(ValueError, match="store it elsewhere"):
        delayed.signal("approved", "x" * (256 << 10))


def test_a_signal_of_another_type_fails_the_step(world):
    job = tasks.approve.send(None)
    job.signal("approved", {"by": 7})
    assert "the signal does not fit its type" in world.death(job).error


def test_only_the_last_try_raises_and_every_replay_raises_the_same(world):
    job = tasks.saves_a_failure.send()
    assert "--from-step" in world.death(job).error
    seen = events(job.id)
    assert [seen[name] for name in ("charge", "release", "ship")] == [3, 2, 0]
    assert seen["Failed charge ValueError charge has failed"] == 3
    assert job.steps()[:2] == [
        leasemq.JobStep("charge", "run", "failed", error="ValueError: charge has failed"),
        leasemq.JobStep("release", "run", "done", value="release"),
    ]


@pytest.mark.parametrize("kind", ["def", "async def"])
def test_a_timeout_limits_each_try(world, kind):
    job = tasks.function_times_out.send(kind)
    assert world.finish(job) == "slow"
    assert events(job.id)["start"] == (3 if kind == "def" else 2)  # a def stops its job after the last try too


@pytest.mark.parametrize("code", [1062, 0], ids=["with arguments", "frozen"])
def test_a_replay_sees_the_same_failure_as_the_first_run(world, code):
    world.finish(job := tasks.inspects_a_failure.send(code))
    seen = events(job.id)
    assert seen["insert"] == 2
    assert [(event[:8], count) for event, count in seen.items() if event.startswith("(")] == [("(Failed(", 2)]


@pytest.mark.parametrize("task", [tasks.logs_in_finally, tasks.works_beside_a_failing_thread])
def test_an_unrelated_step_takes_no_retry_away(world, task):
    assert world.finish(job := task.send()) == "charge"
    assert events(job.id)["charge"] == 2


def test_a_step_has_25_tries_by_default_and_its_job_shows_the_last_traceback(world):
    error = world.death(job := tasks.never_succeeds.send())
    assert events(job.id)["charge"] == 25
    assert "in fails" in error.traceback


def test_a_cancellation_that_the_job_has_not_asked_for_is_a_failed_try(world):
    assert world.finish(tasks.awaits_a_cancelled_future.send()) == "fetched"


def test_a_failing_step_does_not_repeat_its_sibling(world):
    job = tasks.fails_beside_a_paid_step.send()
    assert world.finish(job) == ["flaky", 1]
    assert events(job.id)["paid"] == 1


class TestParallel:
    both_forms = pytest.mark.parametrize("task", [tasks.books_in_threads, tasks.books_in_tasks])

    @both_forms
    @pytest.mark.parametrize("items", [[], ["hotel", "flaky", "car"]], ids=len)
    def test_it_returns_the_values_in_the_order_of_the_branches(self, world, task, items):
        assert list(world.finish(job := task.send(items)).items()) == [(item, item) for item in items]
        assert [events(job.id)[f"book {item}"] for item in items] == [1] * len(items)

    @both_forms
    def test_all_branches_end_before_one_failure_that_each_replay_repeats(self, world, task):
        world.finish(job := task.send(["sold-out suite", "flaky", "sold-out room", "car"]))
        seen = events(job.id)
        text = "2 branches have failed: branch 'sold-out room': step 'book sold-out room' has failed: Reject: sold out"
        errors = {"sold-out room": "sold out", "sold-out suite": "sold out"}
        assert seen[repr((text, "book sold-out room", {"flaky": "flaky", "car": "car"}, errors))] == 2
        assert [seen[name] for name in ("undo flaky", "undo car", "book sold-out room")] == [1, 1, 1]

    def test_a_suspension_stops_only_its_own_branch(self, world):
        world.reach(job := tasks.asks_in_another_branch.send(False), "suspended", "approved")
        assert events(job.id)["ask"] == 1
        job.signal("approved", "ann")
        assert world.finish(job) == {"wait": "ann", "ask": 1}

    def test_an_error_of_a_branch_overrides_a_suspension_and_cannot_be_caught_then(self, world):
        assert "no approver" in world.death(job := tasks.asks_in_another_branch.send(True)).error
        assert not events(job.id)["go on"]

    @pytest.mark.parametrize("how", ["postponed", "cancelled"])
    def test_an_interrupted_branch_does_not_wait_for_the_signal_of_another(self, world, how):
        job = tasks.is_interrupted_beside_a_wait.send(how)
        if world.queue:
            world.queue.drain()
        world.reach(job, "suspended", "approved", pass_time=True)
        assert events(job.id)["ask"] == 1

    @pytest.mark.parametrize("nesting", ["inside", "outside"])
    def test_a_pause_waits_for_the_functions_of_a_task_group(self, world, nesting):
        world.reach(job := tasks.waits_in_a_task_group.send(nesting), "suspended", "approved")
        assert events(job.id)["ask"] == 1

    def test_branches_call_children(self, world):
        assert world.finish(tasks.calls_in_parallel.send()) == {3: 81, 2: 16}

    def test_an_uncaught_failure_names_its_branch_and_shows_its_traceback(self, world):
        error = world.death(tasks.lets_a_branch_fail.send())
        assert "branch 'hotel': step 'book' has failed: ValueError" in error.error
        assert "--from-step" not in error.error
        assert "in fails" in error.traceback


class TestOwnTasksAndThreads:
    @pytest.mark.parametrize("join", ["gather", "TaskGroup"])
    @pytest.mark.parametrize("undoes_in_task", [False, True])
    def test_no_compensation_begins_beside_a_booking(self, world, join, undoes_in_task):
        error = world.death(job := tasks.compensates_during_a_booking.send(join, undoes_in_task)).error
        assert "step 'undo' cannot begin" in error and "use step.parallel" in error
        assert not events(job.id)["undo"]

    def test_no_booking_follows_the_compensation(self, world):
        for job in tasks.books_after_its_compensation.send(), tasks.books_in_a_pool.send(False):
            assert "step 'hotel' cannot begin, because the job compensates" in world.death(job).error
            assert (events(job.id)["undo"], events(job.id)["book hotel"]) == (1, 0)

    @pytest.mark.parametrize("reaction", ["stops", "fails", "returns"])
    def test_no_step_follows_a_cancelled_one(self, world, reaction):
        error = world.death(job := tasks.cancels_a_charge.send(reaction)).error
        assert "the job has cancelled step 'charge'" in error and "the step's timeout" in error
        assert (events(job.id)["charge"], events(job.id)["release"]) == (1, 0)

    def test_a_job_may_compensate_when_all_of_them_have_ended(self, world):
        assert world.finish(tasks.lets_its_own_tasks_end.send()) == ["flight", "hotel", "car"]
        world.finish(job := tasks.books_in_a_pool.send(True))
        assert (events(job.id)["undo"], events(job.id)["book hotel"]) == (1, 1)

    def test_they_go_on_after_a_failure_for_which_the_job_does_not_compensate(self, world):
        assert world.finish(tasks.handles_a_failure_in_the_background.send()) == 1
        assert world.finish(tasks.awaits_a_branch_after_a_dead_child.send())

    def test_an_open_wait_does_not_delay_the_retry_of_its_sibling(self, world):
        world.reach(job := tasks.asks_beside_its_wait.send(), "suspended", "approved")
        assert events(job.id)["ask"] == 2
        job.cancel()

    def test_the_timeout_of_a_def_does_not_repeat_its_siblings(self, world):
        assert world.finish(job := tasks.times_out_beside_paid_steps.send()) == "slow"
        assert events(job.id)["paid"] == 2
        assert {"first 1", "first 2"} <= {step.name for step in job.steps() if step.state == "done"}


def test_is_last_attempt_follows_the_retries_of_a_running_step(world):
    assert world.finish(job := tasks.notes_its_last_try.send()) is False
    assert [event for event in events(job.id) if "try " in event] == ["try 1: False", "try 2: False", "try 3: True"]


def test_a_postponement_is_no_failure_to_compensate(world):
    world.finish(job := tasks.postpones_in_a_step.send())
    assert (events(job.id)["charge"], events(job.id)["release"]) == (2, 0)


def test_a_job_that_succeeds_does_not_wait_for_its_functions(world):
    assert world.finish(tasks.leaves_a_step_behind.send()) is False


def test_branches_call_children_at_the_same_time(world):
    assert world.finish(tasks.calls_in_branches.send()) == [0, 1, 4, 9]
    job = tasks.awaits_approvers.send()
    if world.queue:
        world.queue.drain()
    wait_for(lambda: job.status().state == "suspended", "the suspension")
    assert [step.kind for step in job.steps()].count("child") == 5
    job.cancel()


def test_values_without_annotations_keep_their_types_and_a_sleep_can_be_negative(world):
    job = tasks.uses_short_forms.send()
    assert world.finish(job) == ["float", "UUID", repr({"a": (b"\xff", {1}, "x")})]
    assert len([event for event in events(job.id) if "UUID(" in event]) == 1


def test_a_child_without_its_result_fails_the_step(world):
    assert "it raised Duplicate" in world.death(tasks.calls_a_duplicate.send()).error


def test_jobs_with_the_properties_of_a_child_have_their_own_keys(world):
    ids = world.finish(tasks.calls_a_forwarder.send())
    assert len({world.finish(tasks.child_key.job(id)) for id in ids}) == 2


def test_a_child_inherits_a_priority_unless_it_states_one_or_has_an_order_key(world):
    assert world.finish(tasks.passes_its_priority_on.send()) == ["high", "normal", "normal", "normal"]


def test_a_child_in_a_topic_with_limits_per_key_inherits_the_order_key_unless_it_states_one(world):
    job = tasks.passes_its_order_key_on.options(order_key="acme").send()
    assert world.finish(job) == ["acme high", "other normal", " high", " high"]
    assert world.finish(tasks.keeps_its_order_key.options(order_key="acme").send()) == " normal"


def test_a_wait_that_stays_open_accepts_signals_after_its_timeout(world):
    job = tasks.keeps_a_wait_open.send()
    world.reach(job, "suspended", "go")
    for name in "bob", "ann":
        job.signal("approved", name, key=name)
    job.signal("go", True)
    assert job.wait(PATIENCE) == "bob"
    assert [(step.key, step.value) for step in job.steps() if step.state == "unread"] == [("ann", "ann")]


def test_a_handler_has_steps(world):
    sent = app.send("plain", "")
    if world.queue:
        world.queue.drain()
    wait_for(lambda: app.status(sent).state == "suspended", "the suspension")
    assert app.signal(sent, "n", 4)
    assert app.wait(sent, timeout=PATIENCE).json() == 5


@pytest.mark.parametrize("how", ["return", "replace", "next step"])
@pytest.mark.parametrize("hook", ["raise", "swallow"])
def test_a_suspension_cannot_be_swallowed(world, how, hook):
    job = tasks.wraps_suspension.options(key=hook).send(how)
    assert world.finish(job) == "resumed"
    assert events(job.id) == {"hook saw Suspended": 1}


@pytest.mark.parametrize("text", [*tasks.MISTAKES, *tasks.ASYNC_MISTAKES])
def test_a_mistake_rejects_the_job_even_if_it_is_swallowed(world, text):
    job = (tasks.swallows_mistake if text in tasks.MISTAKES else tasks.makes_async_mistake).send(text)
    error = world.death(job)
    assert text in error.error
    assert "steps_app.py" in error.traceback
    assert (events(job.id)["ran"], events(job.id)["hook saw Mistake"]) == (0, 1)


def test_a_step_in_a_task_without_the_option_names_it(world):
    job = tasks.undeclared.send()
    assert 'declare task "steps_app.undeclared" with steps=True' in world.death(job).error
    assert not events(job.id)["ran"]


def test_keys_are_stable_and_distinct(world):
    job = tasks.keys.send()
    keys = world.finish(job)
    assert len(set(keys)) == 5
    assert [event for event in events(job.id) if event[8:9] == "-"] == keys[:1]
    of_child = leasemq._steps.key_of(job.id, {}, "tasks", "children", "0")  # leasemq work computes this one
    assert keys[3] == leasemq._steps.key_of(of_child, {}, "tasks", "")
