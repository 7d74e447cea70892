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

LAST_RELEASE = "786b6279"

OBSOLETE_TESTS = [
    # A broker or a binary before 0.10 is refused as a whole.
    "test_results.py::test_an_old_binary",
    "test_rules.py::test_a_binary_without_rules_is_refused",
    "test_sender.py::test_an_old_broker_gets_no_priority",
    "test_sender.py::test_an_old_broker_gets_no_replacement",
    "test_steps_recovery.py::test_a_binary_without_steps_postpones_the_job_before_it_starts",
    # Pickles of 0.8 are not read.
    "test_task_message.py::test_pickles_pass_between_this_release_and_0_8",
    # --will-behind-proxy is removed.
    "test_launch.py::test_an_unknown_name_is_refused",
    # The failure of a step is saved once another step follows it.
    "test_steps.py::test_steps_after_an_unsaved_failure_give_it_no_new_retries",
    "test_steps_api.py::test_inline_warns_once_of_an_unsaved_failure_and_of_a_renamed_field",
    # A value that would arrive changed causes no warning: it is refused, or arrives unchanged.
    "test_values.py::test_a_factory_must_not_replace_what_the_code_has_filled_in",
    "test_values.py::test_a_field_that_only_its_factory_sets_arrives_with_one_warning_per_task",
    "test_values.py::test_a_garbled_result_that_does_not_fit_arrives_with_a_warning",
    "test_values.py::test_the_fields_of_a_subclass_are_checked",
]
"""The tests of the release whose behavior was deleted or corrected."""

TESTS_OF_THE_TOPICS_UNIQUE_RULE = [
    "test_deployments.py::test_a_worker_reports_keys_with_less_protection",
    "test_deployments.py::test_a_worker_sets_unique_for_on_an_existing_topic",
]
"""A worker stores a rule for each task, and neither changes nor checks the rule of the topic."""

SAMPLE = ["test_inline.py", "test_hooks.py", "test_wire.py", "test_examples.py::test_the_page_on_tasks"]


def unpack_release(directory):
    run(["git", "-C", ROOT, "archive", "--output", directory / "release.tar", LAST_RELEASE])
    run(["tar", "-xf", "release.tar"], cwd=directory)
    (directory / "python/tests/test_released.py").unlink(missing_ok=True)  # it needs the history of the repository


def give_shards_their_list(directory):
    """Takes the changelog's step for new shards in the fixture of the release."""
    path = directory / "python/tests/test_shards.py"
    start = 'yield {name: stack.enter_context(Broker(flags=["--shard", name], timeout=PATIENCE)) for name in "abc"}'
    step = start.replace("yield", "shards =") + "; shards['a'].run('shard', 'set', listed(shards)); yield shards"
    path.write_text(path.read_text().replace(start, step))


def deselect(names):
    return [f"--deselect=tests/{name}" for name in names]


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
    run_released_tests(directory, *deselect(OBSOLETE_TESTS + TESTS_OF_THE_TOPICS_UNIQUE_RULE), *arguments)


sample_or_all = pytest.mark.parametrize(
    "arguments", [SAMPLE, pytest.param(["-n", "4"], marks=long)], ids=["sample", "all"]
)


@sample_or_all
def test_the_tests_of_the_release_pass_with_this_package(tmp_path, arguments):
    unpack_release(tmp_path)
    give_shards_their_list(tmp_path)
    run_released_tests_with_this_package(tmp_path, *arguments)


@sample_or_all
def test_the_released_package_works_with_this_binary(tmp_path, arguments):
    unpack_release(tmp_path)
    give_shards_their_list(tmp_path)
    run_released_tests(tmp_path, *deselect(TESTS_OF_THE_TOPICS_UNIQUE_RULE), *arguments)


@sample_or_all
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

    run_released_tests_with_this_package(tmp_path, *arguments)
