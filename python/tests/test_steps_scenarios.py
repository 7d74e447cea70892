"""The scenarios that the Go package step runs too, against testing.inline and against a real broker."""

import json
import time

import pytest
import scenarios_app as tasks
from conftest import PATIENCE, ROOT
from steps_app import events
from test_steps import world as world  # a fixture

PATHS = sorted((ROOT / "client/step/testdata/scenarios").glob("*.json"))
SCENARIOS = {name: scenario for path in PATHS for name, scenario in json.loads(path.read_text()).items()}
CASES = [
    (name, form)
    for name, scenario in SCENARIOS.items()
    for form in ("parallel", "aparallel", "gather")
    if form != "gather" or not scenario.get("needs_parallel")
]
MOST_SLEEPS_IN_SEQUENCE = 10


def observe(job):
    """Returns what a stage can expect."""
    status = job.status()
    rows = job.steps() if status.state == "suspended" else []
    calls = {name.removeprefix("call of "): n for name, n in events(job.id).items() if name.startswith("call of ")}
    return status.state, sorted(row.name for row in rows if row.state == "open"), calls


def await_stage(world, job, expected):
    """Lets time pass, and returns the last observation."""
    if world.queue:
        for _ in range(MOST_SLEEPS_IN_SEQUENCE):
            world.queue.drain(delayed=True)
        return observe(job)
    deadline = time.monotonic() + PATIENCE
    while (seen := observe(job)) != expected and seen[0] not in ("done", "dead") and time.monotonic() < deadline:
        time.sleep(0.02)
    return seen


@pytest.mark.parametrize(("name", "form"), CASES)
def test_a_job_follows_the_shared_scenario(world, name, form):
    arguments = SCENARIOS[name]["program"], world.queue is None
    job = tasks.in_threads.send(*arguments) if form == "parallel" else tasks.in_tasks.send(*arguments, form == "gather")
    for stage in SCENARIOS[name]["stages"]:
        if "signal" in stage:
            job.signal(stage["signal"], "yes")
        expected = stage["state"], stage.get("waits", []), stage["calls"]
        assert await_stage(world, job, expected) == expected
        assert stage.get("error", "") in job.status().error
