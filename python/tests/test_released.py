"""Released versions: their tests with this package, their packages with this binary, and their brokers."""

import os
import re
import shutil
import subprocess
import sys

import pytest
from conftest import PATIENCE, ROOT, long
from test_examples import run

import leasemq
from leasemq.testing import Broker

RELEASE_0_5, RELEASE_0_6, RELEASE_0_7, RELEASE_0_8 = "6c7f89e4", "ed7e2e7a", "ba6d8ed3", "f381ecbc"
LAST_RELEASE = "08b6c059"
MIDDLE_RELEASES = [RELEASE_0_6, RELEASE_0_7, RELEASE_0_8]

# The private names that the tests of 0.5 use.
MOVED_MODULES = {
    "_call": "_worker.call",
    "_channel": "_worker.channel",
    "_connection": "_sender.connection",
    "_history": "_sender.history",
    "_jobwire": "_sender.jobwire",
    "_lender": "_sender.lender",
    "_outbox": "_sender.sendqueue",
    "_pipeline": "_sender.requestqueue",
    "_scram": "_sender.scram",
    "_tracking": "_sender.tracking",
    "_wire": "_sender.wire",
}
RENAMED = {
    r"\bOutbox\b": "SendQueue",
    r"\bPipeline\b": "RequestQueue",
    r"\._outbox\b": "._send_queue",
    r"\._pipeline\(\)\._lender\._socket": "._send_queue()._lender._socket",
    r"\._pipeline\b": "._request_queue",
    r"\b_history\.read\b": "_history.read_history",
}
OBSOLETE_IN_0_5 = [
    # Handler threads do not borrow the input, and waits do not borrow their connection.
    "test_inbox.py",
    "test_lender.py::test_a_lone_call_needs_no_other_thread[status]",
    "test_lender.py::test_the_thread_reads_the_rest_of_a_late_answer[0-status]",
    "test_lender.py::test_the_thread_reads_the_rest_of_a_late_answer[10-status]",
    "test_lender.py::test_the_thread_reads_the_rest_of_a_late_answer[30-status]",
    "test_lender.py::test_a_signal_handler_can_use_the_sender_of_a_borrower[status]",
    "test_lender.py::test_other_requests_do_not_queue_behind_a_borrowed_wait",
    # A body that is not a JSON object is rejected instead of postponed.
    "test_django.py::test_a_worker_runs_only_tasks_whatever_a_message_names",
    # Spans name their task, which those of the release's Go package do not.
    "test_otel.py::test_one_trace_goes_from_http_through_python_to_go",
]
OBSOLETE_IN_0_6 = [
    # Some of their cases expect an error for a harmless change. The current test_values.py has the other cases.
    "test_values.py::test_an_error_names_the_field_that_would_change",
    "test_values.py::test_an_untyped_part_of_a_result_is_stored_as_json[Iterable",
    "test_values.py::test_the_items_of_an_iterable_are_checked",
    "test_values.py::test_the_items_of_a_nested_iterable_are_compared",
    "test_values.py::test_an_argument_that_a_validator_changes_in_place_is_refused",
    "test_values.py::test_any_value_arrives_equal_or_an_error_names_its_field",
    # The function of a step needs no return annotation.
    "test_steps_api.py::test_outside_a_job_run_calls_its_function_and_the_other_steps_raise",
    "test_steps.py::test_a_mistake_rejects_the_job_even_if_it_is_swallowed[inline-has no return annotation]",
    "test_steps.py::test_a_mistake_rejects_the_job_even_if_it_is_swallowed[broker-has no return annotation]",
    # A step after the timeout of a wait writes one more line.
    "test_steps_recovery.py::test_a_resumption_replays_sleeps_and_small_values_without_a_line_for_each",
    # A new sender first asks its addresses for their identity, with a private time-out that these tests extend.
    "test_cluster.py::test_a_sender_that_cannot_reach_the_leader_stays_relayed",
    "test_cluster.py::test_a_name_lookup_that_hangs_does_not_hold_up_the_search",
    # An address that is listed three times counts once.
    "test_cluster.py::test_the_search_waits_longer_in_a_slow_cluster",
]
OBSOLETE_IN_0_7 = [
    # A garbled value that does not fit its annotation arrives with a warning.
    "test_values.py::test_a_result_that_does_not_fit_must_not_arrive_garbled",
    "test_values.py::test_the_fields_of_a_subclass_are_checked",
    # After a failure that is not saved, a TaskGroup cancels the other steps at once.
    "test_steps.py::TestBranches::test_an_unsaved_failure_in_a_task_group_does_not_repeat_its_sibling",
    "test_steps.py::TestBranches::test_a_task_group_still_cancels_a_sibling_that_does_not_end",
]
OBSOLETE_UP_TO_0_8 = [
    # A negative delay means now.
    "test_sender.py::test_invalid_messages_are_refused_before_anything_is_sent[t-message6-between 0 and 365 days]",
    "test_sender.py::test_invalid_messages_are_refused_before_anything_is_sent[t-message13-delay must be",
]
OBSOLETE_FROM_0_7 = [
    # Several dials share the timeout, because one that hangs is replaced.
    "test_identity.py::test_a_single_broker_with_both_address_families_gets_the_whole_timeout",
]
OBSOLETE_TESTS = {
    RELEASE_0_5: OBSOLETE_IN_0_5 + OBSOLETE_UP_TO_0_8,
    RELEASE_0_6: OBSOLETE_IN_0_6 + OBSOLETE_UP_TO_0_8,
    RELEASE_0_7: OBSOLETE_IN_0_7 + OBSOLETE_UP_TO_0_8 + OBSOLETE_FROM_0_7,
    RELEASE_0_8: OBSOLETE_UP_TO_0_8 + OBSOLETE_FROM_0_7,
    LAST_RELEASE: OBSOLETE_FROM_0_7,
}
"""The tests of each release whose behavior was deleted or corrected."""

SAMPLE = ["test_inline.py", "test_hooks.py", "test_wire.py", "test_examples.py::test_the_page_on_tasks"]


def unpack_release(directory, commit):
    run(["git", "-C", ROOT, "archive", "--output", directory / "release.tar", commit])
    run(["tar", "-xf", "release.tar"], cwd=directory)
    (directory / "python/tests/test_released.py").unlink(missing_ok=True)  # it needs the history of the repository
    # Project.write must remove stale bytecode, as the current one does.
    conftest, write = directory / "python/tests/conftest.py", "textwrap.dedent(prelude) + textwrap.dedent(source))"
    remove = 'Path(cache_from_source(self.directory / "worker.py")).unlink(missing_ok=True)'
    source = conftest.read_text().replace(write, f"{write}; {remove}")
    conftest.write_text(f"from importlib.util import cache_from_source\n{source}")
    if commit in ("486eae6", RELEASE_0_5):
        # The release's test_fork can crash the interpreter. It needs the same precaution as the current one.
        sender_tests, fork = directory / "python/tests/test_sender.py", "child = {fork}()"
        sender_tests.write_text(sender_tests.read_text().replace(fork, f"threading.stack_size(32 << 20)\n{fork}"))


def run_released_tests(directory, *arguments):
    """Runs pytest in an unpacked release, with the package in its python/src and without the long tests."""
    env = os.environ | {"PYTHONPATH": str(directory / "python/src")}
    assert run([sys.executable, "-c", "import leasemq; print(leasemq.__file__)"], env=env).startswith(str(directory))
    # The tests of the README install the package, and compare its version with that of this binary.
    command = [sys.executable, "-m", "pytest", "-q", "-k", "not readme", "--basetemp", directory / "temp", *arguments]
    done = subprocess.run(command, cwd=directory / "python/tests", env=env, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def adapt_private_names(source):
    def split_import(match):
        indent, lines = match[1], []
        for name in match[2].split(", "):
            moved = name in MOVED_MODULES
            lines.append(f"import leasemq.{MOVED_MODULES[name]} as {name}" if moved else f"from leasemq import {name}")
        return indent + "; ".join(lines)

    source = re.sub(r"\bleasemq\.(_\w+)", lambda match: "leasemq." + MOVED_MODULES.get(match[1], match[1]), source)
    source = re.sub(r"(?m)^( *)from leasemq import ([\w, ]+)$", split_import, source)
    for pattern, name in RENAMED.items():
        source = re.sub(pattern, name, source)
    return source


@pytest.mark.parametrize("arguments", [SAMPLE, pytest.param(["-n", "4"], marks=long)], ids=["sample", "all"])
@pytest.mark.parametrize(
    "commit", [RELEASE_0_5, *(pytest.param(commit, marks=long) for commit in MIDDLE_RELEASES), LAST_RELEASE]
)
def test_the_tests_of_a_release_pass_with_this_package(tmp_path, commit, arguments):
    unpack_release(tmp_path, commit)
    shutil.rmtree(tmp_path / "python/src")
    shutil.copytree(ROOT / "python/src", tmp_path / "python/src")
    for path in tmp_path.glob("python/tests/*.py"):
        if path.name in OBSOLETE_TESTS[commit]:
            path.unlink()
        elif commit == RELEASE_0_5:
            path.write_text(adapt_private_names(path.read_text()))
    run_released_tests(tmp_path, *(f"--deselect=tests/{name}" for name in OBSOLETE_TESTS[commit]), *arguments)


@long
@pytest.mark.parametrize("commit", ["486eae6", RELEASE_0_5, *MIDDLE_RELEASES, LAST_RELEASE])
def test_a_released_package_works_with_this_binary(tmp_path, commit):
    unpack_release(tmp_path, commit)
    if commit == "486eae6":
        # A send that creates a topic gives it priorities, so only an existing topic can refuse a priority.
        sender_tests = tmp_path / "python/tests/test_sender.py"
        refusal = 'with pytest.raises(leasemq.Refused, match="the topic has no priorities"):'
        create = 'broker.run("topic", "create", "plain")'
        sender_tests.write_text(sender_tests.read_text().replace(refusal, f"{create}\n    {refusal}"))
    # This test of 0.5 starts no binary, and depends on how its threads are scheduled.
    unreliable = "tests/test_inbox.py::test_slow_calls_end_the_loan_although_jobs_keep_starting"
    # This test of 0.6 compares two texts of the schema, and the command's text has a more exact collation.
    outdated = "tests/test_outbox.py::test_the_schema_is_that_of_the_command[mysql]"
    run_released_tests(tmp_path, "-n", "4", f"--deselect={unreliable}", f"--deselect={outdated}")


@long
def test_results_with_a_released_broker(tmp_path, monkeypatch):
    unpack_release(tmp_path, "486eae6")
    released = tmp_path / "released"
    run(["go", "build", "-o", released, "./cmd/leasemq"], cwd=tmp_path)
    with monkeypatch.context() as patch:
        patch.setenv("LEASEMQ_BINARY", str(released))
        broker = Broker(timeout=PATIENCE)
    (tmp_path / "worker.py").write_text(
        "import leasemq\n"
        "app = leasemq.App()\n"
        "app.handler('t', group='g', result=True, max_failures=1)(lambda job: job.emit('x') or 1 / job.json())\n"
    )
    with broker, leasemq.Sender(broker.addr, timeout=PATIENCE) as sender:
        done, dead, delayed = sender.send_batch("t", [1, 0, leasemq.Message(1, delay="1h")])
        for call in (sender.status, sender.wait, lambda job: list(sender.follow(job))):
            with pytest.raises(leasemq.Refused, match="the broker is too old"):
                call(done)
        assert sender.cancel(delayed)
        worker = [sys.executable, "-m", "leasemq", "worker:app", "--addr", broker.addr, "--until-empty"]
        log = subprocess.run(worker, cwd=tmp_path, capture_output=True, text=True, timeout=PATIENCE, check=True).stderr
        assert "its result is discarded" in log and "output is dropped" in log
        assert '"ending":"done"' in broker.run("message", "show", done.id, "-o", "json")
        assert "division by zero" in broker.run("message", "show", dead.id)
