"""The last release: its tests with this package, its package with this binary, and its binary with this package."""

import os
import shutil
import subprocess
import sys

import pytest
from conftest import PATIENCE, ROOT, long
from test_examples import run

import leasemq
from leasemq._binary import find_binary
from leasemq.testing import Broker

LAST_RELEASE = "26970368"

MISTAKE = "test_steps.py::test_a_mistake_rejects_the_job_even_if_it_is_swallowed"

TESTS_OF_CHANGED_BINARY = [
    f"{MISTAKE}[broker-at the same time: to wait]",
    "test_django.py::test_a_worker_runs_only_tasks_whatever_a_message_names",
    "test_inline.py::test_a_job_that_cannot_run_is_postponed_for_an_hour_and_then_fails",
    "test_outcomes.py::test_a_job_that_the_worker_cannot_run_is_postponed_despite_its_hooks",
]
"""The tests of the release that its own package fails on purpose with this binary."""

TESTS_OF_CHANGED_BEHAVIOR = [
    *TESTS_OF_CHANGED_BINARY,
    # Branches and asyncio tasks may wait at the same time.
    f"{MISTAKE}[inline-at the same time: to wait]",
    f"{MISTAKE}[inline-wait at the same time]",
    f"{MISTAKE}[broker-wait at the same time]",
    "test_wire.py::test_hello",
    # It drives the private has_tag, which now goes on to ask for the origin of the result.
    "test_wire.py::test_a_search_that_the_broker_gives_up_leaves_the_task_unchecked",
    # The jobs of a failed batch run alone in the same attempt, also if they have emitted output.
    "test_batch.py::test_output_appears_once_when_a_batch_is_repeated",
    "test_batch.py::test_a_job_that_was_released_before_gets_its_output_when_its_batch_ends",
    # They count the starts of a job, which inline now restarts after a saved step.
    "test_steps.py::test_the_function_starts_again_and_a_saved_step_returns_the_same_typed_value[inline]",
    "test_steps.py::test_names_and_keys_identify_steps_and_children_through_retries_and_changes[inline]",
    "test_steps.py::test_only_the_last_try_raises_and_every_replay_raises_the_same[inline]",
    "test_steps.py::TestParallel::test_all_branches_end_before_one_failure_that_each_replay_repeats[inline",
    # Their job waits for a thread to get past a step, which takes a minute after such a restart.
    "test_steps.py::TestOwnTasksAndThreads::test_no_booking_follows_the_compensation[inline]",
    "test_steps.py::TestOwnTasksAndThreads::test_a_job_may_compensate_when_all_of_them_have_ended[inline]",
]
"""The tests of the release that this package fails on purpose."""

TEST_OF_EQUAL_VERSIONS = "test_rules.py::test_the_durations_are_those_of_the_binary"
"""A test of the release that requires the package to know exactly the flags of the binary."""

SAMPLE_FOR_BINARY = ["test_examples.py::test_the_page_on_tasks"]
SAMPLE_FOR_PACKAGE = ["test_inline.py", "test_hooks.py", "test_wire.py", *SAMPLE_FOR_BINARY]


def unpack_release(directory):
    run(["git", "-C", ROOT, "archive", "--output", directory / "release.tar", LAST_RELEASE])
    run(["tar", "-xf", "release.tar"], cwd=directory)
    for name in "test_released.py", "test_steps_upgrade.py":  # they need the history of the repository
        (directory / "python/tests" / name).unlink()


def without(*tests):
    return [f"--deselect=tests/{name}" for name in tests]


def run_released_tests(directory, *arguments):
    """Runs pytest in an unpacked release, with the package in its python/src and without the long tests."""
    env = os.environ | {"PYTHONPATH": str(directory / "python/src")}
    assert run([sys.executable, "-c", "import leasemq; print(leasemq.__file__)"], env=env).startswith(str(directory))
    # The tests of the README install the package, and compare its version with that of this binary.
    command = [sys.executable, "-m", "pytest", "-q", "-k", "not readme", "--basetemp", directory / "temp", *arguments]
    done = subprocess.run(command, cwd=directory / "python/tests", env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def run_released_tests_with_this_package(directory, *arguments):
    shutil.rmtree(directory / "python/src")
    shutil.copytree(ROOT / "python/src", directory / "python/src")
    run_released_tests(directory, *without(*TESTS_OF_CHANGED_BEHAVIOR), *arguments)


def sample_or_all(sample):
    return pytest.mark.parametrize("arguments", [sample, pytest.param(["-n", "4"], marks=long)], ids=["sample", "all"])


@sample_or_all(SAMPLE_FOR_PACKAGE)
def test_the_tests_of_the_release_pass_with_this_package(tmp_path, arguments):
    unpack_release(tmp_path)
    run_released_tests_with_this_package(tmp_path, *arguments)


@sample_or_all(SAMPLE_FOR_BINARY)
def test_the_released_package_works_with_this_binary(tmp_path, arguments):
    unpack_release(tmp_path)
    run_released_tests(tmp_path, *without(*TESTS_OF_CHANGED_BINARY, TEST_OF_EQUAL_VERSIONS), *arguments)


@sample_or_all(SAMPLE_FOR_BINARY)
def test_this_package_works_with_the_released_broker_and_binary(tmp_path, monkeypatch, arguments):
    unpack_release(tmp_path)
    released = tmp_path / "bin/leasemq"
    run(["go", "build", "-o", released, "./cmd/leasemq"], cwd=tmp_path)
    current = find_binary()
    monkeypatch.setenv("LEASEMQ_BINARY", str(released))
    (tmp_path / "worker.py").write_text(
        "import leasemq\n"
        "app = leasemq.App()\n"
        "app.handler('t', group='g', result=True, max_failures=1)(lambda job: job.emit('x') or 1 / job.json())\n"
    )
    with Broker(timeout=PATIENCE) as broker, leasemq.Sender(broker.addr, timeout=PATIENCE) as sender:
        done, dead, delayed = sender.send_batch("t", [1, 0, leasemq.Message(1, delay="1h")])
        assert sender.cancel(delayed)
        run([sys.executable, "-m", "leasemq", "worker:app", "--addr", broker.addr, "--until-empty"], cwd=tmp_path)
        assert sender.wait(done).json() == 1
        assert sender.status(done).state == "done"
        assert "division by zero" in broker.run("message", "show", dead.id)

        admin = leasemq.Admin(sender)
        with pytest.raises(leasemq.Error, match="upgrade the binary"):
            admin.backlog("g")
        with monkeypatch.context() as upgraded:
            upgraded.setenv("LEASEMQ_BINARY", current)
            admin.pause_group("g", duration="1h")
            assert admin.backlog("g").paused
            assert [job.id for job in admin.dead_jobs("g")] == [dead.id]
            with pytest.raises(leasemq.Refused, match=r"needs version 0\.13"):
                admin.pause_key("g", "k", duration="1h")

    run_released_tests_with_this_package(tmp_path, *without(TEST_OF_EQUAL_VERSIONS), *arguments)
