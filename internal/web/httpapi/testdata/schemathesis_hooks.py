"""Adapts the requests and the checks of Schemathesis for .ci/openapi."""

import os
import re
from urllib.parse import quote

import requests
import schemathesis


@schemathesis.hook
def before_call(_context: schemathesis.HookContext, case: schemathesis.Case, _options: dict[str, object]) -> None:
    """Keeps a request from waiting for a job that would not end soon.

    It shortens waits, allows no topic without a worker, and cancels a job before its output is followed.
    """
    if isinstance(case.query, dict):
        if re.search(r"\d\s*[a-zA-Z]", str(case.query.get("wait"))):
            case.query["wait"] = "50ms"
        if case.query.get("create") and case.path_parameters.get("topic") != "prompts":
            del case.query["create"]
    if case.operation.path.endswith("/output"):
        job = quote(str(case.path_parameters.get("id")), safe="")
        url = f"{os.environ['API_URL']}/v1/topics/prompts/messages/{job}/cancel"
        requests.post(url, auth=(os.environ["LEASEMQ_USER"], os.environ["LEASEMQ_PASSWORD"]), timeout=60)


@schemathesis.check
def no_broker_failure(
    _context: schemathesis.CheckContext, response: schemathesis.Response, _case: schemathesis.Case
) -> None:
    """Rejects a status of 500 or more, except for an early signal, which gets 503 so that its sender tries again."""
    if response.status_code == 503 and response.json()["code"] == "too_early":
        return
    assert response.status_code < 500, f"the status is {response.status_code}"
