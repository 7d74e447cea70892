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
    (recipe,) = (block for block in code_blocks("docs/reference/tracing.md", "python") if "sentry" in block)
    project.group("--max-failures", "1")
    project.write(SETUP.format(integrations=integrations) + recipe + textwrap.dedent(handler))
    names = ["fine", "ada", "anonymous", "duplicate", "postponed", "rejected", "exited"]
    ids = {name: sender.send("t", name, key="one queue").id for name in names}
    reported = [
        (
            event["exception"]["values"][-1]["value"],
            event.get("user"),
            [crumb["message"] for crumb in event["breadcrumbs"]["values"]],
            event["tags"]["leasemq.job"],
        )
        for event in map(json.loads, project.drain())
    ]
    users = {"ada": {"id": "ada"}, "anonymous": None, "rejected": {"id": "rejected"}, "exited": {"id": "exited"}}
    assert reported == [(name, user, [name], ids[name]) for name, user in users.items()]
