"""What operators see of the steps that a worker is running."""

import json
from datetime import datetime

import pytest
from conftest import wait_for

WORKER = """
    from leasemq import step

    def hold():
        note(time.time())
        while not os.path.exists("go"):
            time.sleep(0.01)

    def decline():
        raise leasemq.Reject("card declined")

    @app.handler("t", group="g", steps=True)
    {}
"""

IN_SEQUENCE = """def job(job):
        step.run("plan", int)
        step.run("search", hold)
"""

IN_BRANCHES = """def job(job):
        step.parallel({"a": lambda: step.run("charge", decline), "b": lambda: step.run("search", hold)})
"""

IN_TASKS = """async def job(job):
        await asyncio.gather(step.arun("charge", decline), step.arun("search", hold))
"""


@pytest.mark.parametrize(
    ("code", "other"),
    [(IN_SEQUENCE, ("plan", "done")), (IN_BRANCHES, ("charge", "failed")), (IN_TASKS, ("charge", "failed"))],
    ids=["sequence", "branches", "tasks"],
)
def test_message_show_has_the_running_step_with_its_true_start(project, sender, code, other):
    project.group()
    project.write(WORKER.format(code))
    id = sender.send("t", b"").id
    project.start()
    began = float(project.notes(1)[0])
    shown = {}

    def shows_both():
        shown.clear()
        shown.update(json.loads(project.broker.run("message", "show", id, "-o", "json")))
        return "running_steps" in shown and "steps" in shown

    try:
        wait_for(shows_both, "the running step and the other one")
    finally:
        (project.directory / "go").touch()
    assert [(s["name"], s["state"]) for s in shown["steps"] + shown["running_steps"]] == [other, ("search", "running")]
    # The process tells of a function only after 0.25 s, which must not count as its start.
    assert datetime.fromisoformat(shown["running_steps"][0]["began_at"]).timestamp() == pytest.approx(began, abs=0.24)
