"""The last release: its tests with this package, its package with this binary, and its binary with this package."""

import os
import shutil
import subprocess
import sys

import pytest
from conftest import PATIENCE, ROOT, long
from test_examples import run

import leasemq
from leasemq.testing import Broker

LAST_RELEASE = "dc2aa4ee"

TESTS_OF_CHANGED_BEHAVIOR = [
    "test_batch.py::test_a_list_for_reordered_jobs_fails_them_if_its_entries_differ",
    "test_batch.py::test_cancelling_one_job_releases_the_others_of_its_batch",
    "test_deployments.py::test_a_schedule_follows_its_task_and_not_that_of_another_program",
    "test_deployments.py::test_a_worker_stores_the_unique_rule_of_each_task",
    "test_deployments.py::test_a_worker_warns_if_its_task_has_two_schedules",
    "test_deployments.py::test_strict_unique_is_refused",
    "test_outbox.py::test_relay_sends_what_a_direct_send_would",
    "test_outcomes.py::test_handlers_and_batches",
    "test_results.py::test_a_batch_has_a_result_for_each_job",
    "test_rules.py::test_a_schedule_ends_when_its_task_no_longer_has_it",
    "test_rules.py::test_an_existing_group_gets_a_stricter_rule_once_and_none_that_ends_jobs",
    "test_steps.py::test_a_step_whose_function_raises_can_be_called_again",
    "test_steps.py::test_steps_after_a_failure_give_the_job_no_new_retries",
    "test_steps.py::test_a_compensated_plain_step_never_runs_again_and_the_same_except_catches_its_replay",
    "test_steps.py::test_a_loop_can_call_a_failed_step_again_with_the_same_key",
    "test_steps.py::test_neither_an_unrelated_branch_nor_a_replayed_step_saves_a_failure",
    "test_steps.py::test_a_task_that_failed_during_a_step_never_runs_after_its_compensation",
    "test_steps.py::test_the_failure_of_a_thread_is_retried_unless_it_is_compensated",
    "test_steps.py::test_a_replayed_failure_has_its_original_attributes_or_refuses_them",
    "test_steps.py::test_only_the_first_failure_of_a_replay_waits_for_missing_steps",
    "test_steps.py::TestBranches",
    "test_steps_api.py::test_inline_warns_of_a_step_that_follows_a_cancelled_one",
    "test_steps_recovery.py::test_a_saved_step_does_not_run_again_after_its_replay_was_cancelled",
    "test_values.py::test_a_harmless_change_is_delivered",
    "test_values.py::test_a_key_that_only_a_later_member_of_a_union_has_is_not_dropped",
    "test_values.py::test_a_stored_dict_still_shows_a_rename_and_a_result_keeps_its_other_keys",
    "test_values.py::test_an_error_names_the_field_that_would_change",
    "test_values.py::test_pydantic_converts_what_keeps_its_meaning",
]
"""The tests of the release that this package fails on purpose."""

TESTS_OF_CHANGED_BINARY = [
    "test_deployments.py::test_a_schedule_follows_its_task_and_not_that_of_another_program",
    "test_deployments.py::test_a_worker_stores_the_unique_rule_of_each_task",
    "test_deployments.py::test_a_worker_warns_if_its_task_has_two_schedules",
    "test_rules.py::test_an_existing_group_gets_a_stricter_rule_once_and_none_that_ends_jobs",
    "test_steps.py::test_only_the_last_try_raises_and_every_replay_raises_the_same[broker]",
]
"""The tests of the release that its own package fails on purpose with this binary."""

TEST_OF_EQUAL_VERSIONS = "test_rules.py::test_the_durations_are_those_of_the_binary"
"""A test of the release that requires the package to know exactly the flags of the binary."""

SAMPLE_FOR_BINARY = ["test_examples.py::test_the_page_on_tasks"]
SAMPLE_FOR_PACKAGE = ["test_inline.py", "test_hooks.py", "test_wire.py", *SAMPLE_FOR_BINARY]


def unpack_release(directory):
    run(["git", "-C", ROOT, "archive", "--output", directory / "release.tar", LAST_RELEASE])
    run(["tar", "-xf", "release.tar"], cwd=directory)
    (directory / "python/tests/test_released.py").unlink(missing_ok=True)  # it needs the history of the repository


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

    run_released_tests_with_this_package(tmp_path, *without(TEST_OF_EQUAL_VERSIONS), *arguments)
