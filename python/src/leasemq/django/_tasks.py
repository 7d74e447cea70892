"""Django's tasks as messages.

The tag is the task's module path. The body is a JSON object with ``args``, ``kwargs``, ``priority``, ``run_after`` and
``enqueued_at``, all of which are optional.
"""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from datetime import datetime
from itertools import pairwise
from typing import Any

from django.conf import settings
from django.tasks import Task, TaskResult, TaskResultStatus
from django.utils import timezone

from .._definition import CannotRun
from .._message import to_json
from .._sender.history import TOKEN, with_token
from ._modules import import_task_modules

HAS_STEPS = "_leasemq_has_steps"  # an attribute of the function, because Task.using keeps only Django's fields
STEP_RETRIES = "_leasemq_step_retries"
_TIMES = ("enqueued_at", "started_at", "last_attempted_at", "finished_at")

_known: dict[str, Task] = {}


def discover() -> dict[str, Task]:
    """Imports the module ``tasks`` of each installed app, and returns the tasks of all imported modules by path."""
    import_task_modules()
    return _of_imported_modules()


def _of_imported_modules() -> dict[str, Task]:
    for module in list(sys.modules.values()):
        # Neither vars nor isinstance is used, because both would load lazy objects.
        members = object.__getattribute__(module, "__dict__") if issubclass(type(module), type(sys)) else {}
        for value in list(members.values()):
            if issubclass(type(value), Task):
                _known.setdefault(value.module_path, value)
    return _known


def find(path: str) -> Task | None:
    """Looks a task up. The path comes from a message, so it is never imported."""
    # A web process that has the task need not load what the modules import lazily.
    return _known.get(path) or _of_imported_modules().get(path) or discover().get(path)


def result_id(message_id: str, properties: Mapping[str, str] | None) -> str:
    """Returns the id of a message's TaskResult, which may appear in a URL. Other senders' messages have no token."""
    return with_token(message_id, (properties or {}).get(TOKEN))


def new_result(task: Task, id: str, alias: str, args: Any, kwargs: Any, enqueued_at: datetime | None) -> TaskResult:
    """Returns the state of a job that has not started. Raises TypeError if an argument has no JSON form."""
    return TaskResult(
        task=task,
        id=id,
        status=TaskResultStatus.READY,
        enqueued_at=enqueued_at,
        started_at=None,
        finished_at=None,
        last_attempted_at=None,
        args=args,
        kwargs=kwargs,
        backend=alias,
        errors=[],
        worker_ids=[],
    )


def update(result: TaskResult, **fields: object) -> None:
    """Changes a TaskResult, which is frozen for everyone but its backend, and keeps its times in order.

    The times can contradict each other, because they come from several clocks and the broker rounds to milliseconds.
    """
    for name, value in fields.items():
        object.__setattr__(result, name, value)
    for earlier, later in pairwise(name for name in _TIMES if getattr(result, name)):
        object.__setattr__(result, later, max(getattr(result, earlier), getattr(result, later)))


def encode(result: TaskResult) -> bytes:
    """Returns the body of a message."""
    task = result.task
    fields = {"args": result.args, "kwargs": result.kwargs, "priority": task.priority}
    return to_json(
        fields | {"run_after": task.run_after and aware(task.run_after), "enqueued_at": aware(result.enqueued_at)}
    )


def decode(task: Task, id: str, alias: str, queue: str, body: bytes) -> TaskResult:
    """Reverses encode. Raises CannotRun."""
    try:
        fields = json.loads(body.strip() or b"{}")
        args, kwargs = fields.pop("args", []), fields.pop("kwargs", {})
        if not isinstance(args, list) or not isinstance(kwargs, dict):
            raise TypeError("args must be a list, and kwargs an object")
        run_after, enqueued_at = (_parse_time(fields.pop(name, None)) for name in ("run_after", "enqueued_at"))
        task = task.using(backend=alias, queue_name=queue, priority=fields.pop("priority", None), run_after=run_after)
        if fields:
            raise TypeError(f"the field {next(iter(fields))!r} is unknown")
        return new_result(task, id, alias, args, kwargs, enqueued_at)
    except Exception as error:  # any program can have sent the body
        raise CannotRun(f"task {task.module_path}: cannot decode the body: {error}") from None


def aware(moment: datetime) -> datetime:
    """Adds the time zone of the process, which Django sets, to a time of a project without USE_TZ."""
    return moment if timezone.is_aware(moment) else moment.astimezone()


def localize(moment: datetime | None) -> datetime | None:
    """Reverses aware."""
    if moment is None or settings.USE_TZ:
        return moment
    return moment.astimezone().replace(tzinfo=None)


def _parse_time(text: str | None) -> datetime | None:
    return localize(aware(datetime.fromisoformat(text))) if text else None
