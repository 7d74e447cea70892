"""The recipe for Sentry, with the real SDK and a transport that writes to a file."""

import json
import textwrap

import pytest
from conftest import code_blocks

SETUP = """
import json, logging, sentry_sdk
from sentry_sdk.integrations.logging import LoggingIntegration

class Transport(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        if event := envelope.get_event():
            note(json.dumps(event))

sentry_sdk.init("http://key@127.0.0.1/1", transport=Transport, integrations={integrations})
"""
(RECIPE,) = (block for block in code_blocks("docs/reference/tracing.md", "python") if "sentry" in block)


@pytest.mark.parametrize(
    ("kind", "integrations"),
    [("def", "[]"), ("async def", "[LoggingIntegration(event_level=logging.ERROR)]")],
    ids=["default settings", "log capture"],
)
def test_each_failure_is_reported_once_with_its_own_scope(project, sender, kind, integrations):
    handler = f"""
        @app.handler("t", group="g")
        {kind} handle(job):
            name = job.text()
            if name != "anonymous":
                sentry_sdk.set_user({{"id": name}})
            sentry_sdk.add_breadcrumb(message=name)
            if name == "postponed" and job.attempt == 1:
                raise leasemq.Postpone(0)
            errors = {{"duplicate": leasemq.Duplicate, "rejected": leasemq.Reject, "exited": SystemExit}}
            if name not in ("fine", "postponed"):
                raise errors.get(name, ValueError)(name)
    """
    project.group("--max-failures", "1")
    project.write(SETUP.format(integrations=integrations) + RECIPE + textwrap.dedent(handler))
    names = ["fine", "ada", "anonymous", "duplicate", "postponed", "rejected", "exited"]
    ids = {name: sender.send("t", name, key="one queue").id for name in names}
    events = [json.loads(line) for line in project.drain()]
    assert len({event["contexts"]["trace"]["trace_id"] for event in events}) == len(events)
    reported = [
        (
            event["exception"]["values"][-1]["value"],
            event.get("user"),
            [crumb["message"] for crumb in event["breadcrumbs"]["values"]],
            event["tags"]["leasemq.job"],
        )
        for event in events
    ]
    users = {"ada": {"id": "ada"}, "anonymous": None, "rejected": {"id": "rejected"}, "exited": {"id": "exited"}}
    assert reported == [(name, user, [name], ids[name]) for name, user in users.items()]


def test_timeouts_and_unknown_arguments_are_reported_once_with_log_capture(project, sender):
    tasks = """
        import leasemq._worker.call
        leasemq._worker.call._MAX_POSTPONED_ATTEMPTS = 0
        app.configure_tasks(max_failures=1, concurrency=4)

        @app.task(name="waits", timeout=1)
        async def waits():
            await asyncio.sleep(1000)

        @app.task(name="polls", timeout=1)
        def polls():
            while not leasemq.current_job().cancelled:
                time.sleep(0.01)

        @app.task(name="logs")
        def logs():
            logging.getLogger("leasemq").error("not an event")
    """
    setup = SETUP.format(integrations="[LoggingIntegration(event_level=logging.ERROR)]")
    project.write(setup + RECIPE + textwrap.dedent(tasks))
    jobs = [("waits", {}), ("polls", {}), ("logs", {"new": 1}), ("logs", {"new": 1}), ("logs", {})]
    ids = [sender.send("tasks", arguments, tag=name).id for name, arguments in jobs]
    events = [json.loads(line) for line in project.drain()]
    reported = [
        (event.get("tags", {}).get("leasemq.tag", ""), event["exception"]["values"][-1]["value"]) for event in events
    ]
    timeout = "the attempt exceeded its timeout of 1s"
    assert sorted(reported)[2:] == [("polls", timeout), ("waits", timeout)]
    assert all(not tag and "cannot decode the arguments" in error for tag, error in sorted(reported)[:2])
    assert len({event["contexts"]["trace"]["trace_id"] for event in events}) == len(events)
    logs = " ".join(event["contexts"]["leasemq"]["log"] for event in events)
    assert all(job_id in logs for job_id in ids[:4])


def test_a_mistake_with_steps_is_reported_and_a_suspension_is_not(project, sender):
    handler = """
        @app.handler("t", group="g", steps=True)
        def handle(job):
            leasemq.step.sleep(job.text(), "1h")
    """
    project.write(SETUP.format(integrations="[]") + RECIPE + textwrap.dedent(handler))
    asleep, _ = sender.send_batch("t", ["nap", ""])
    (event,) = map(json.loads, project.drain())
    assert "1 to 255 bytes" in event["exception"]["values"][-1]["value"]
    assert sender.status(asleep).state == "suspended"


@pytest.mark.parametrize(("kind", "run"), [("def", "step.run"), ("async def", "await step.arun")])
def test_each_failed_try_of_a_step_is_reported_once(project, sender, kind, run):
    task = f"""
        from leasemq import step
        app.configure_tasks(back_off="none")

        def charge():
            raise ConnectionError(f"try {{leasemq.current_job().attempt}}")

        @app.task(name="pay", step_retries=2)
        {kind} pay():
            {run}("charge", charge)
    """
    project.write(SETUP.format(integrations="[]") + RECIPE + textwrap.dedent(task))
    job = sender.send("tasks", {}, tag="pay")
    errors = [json.loads(line)["exception"]["values"][0] for line in project.drain()]
    assert [(error["type"], error["value"]) for error in errors] == [("ConnectionError", f"try {n}") for n in (1, 2, 3)]
    assert sender.status(job).state == "dead"
