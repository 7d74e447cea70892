"""Django's tasks as parents and children of steps."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from django import tasks
from django.utils import timezone

from .._definition import Definition, check_retries, check_switch
from .._errors import Error
from .._message import UNSTATED_PRIORITY
from .._sender import jobwire, search
from .._sender.history import split_token
from .._stepvalues import codec_of_type
from .._task import TaskJob, TaskMessage, _fields_of
from . import _tasks
from ._backend import Backend


def task(
    function: Callable[..., Any] | None = None, *, steps: bool = False, step_retries: int | None = None, **options: Any
) -> Any:
    """Is django.tasks.task with the options ``steps`` and ``step_retries`` of App.task, for leasemq.step."""

    def decorate(function: Callable[..., Any]) -> tasks.Task:
        if step_retries is not None:
            check_retries(step_retries, "step_")
            setattr(function, _tasks.STEP_RETRIES, step_retries)
        if check_switch("steps", steps) or step_retries is not None:
            setattr(function, _tasks.HAS_STEPS, True)
        return tasks.task(function, **options)

    return decorate if function is None else decorate(function)


def message(task: tasks.Task, /, *args: Any, **kwargs: Any) -> TaskMessage[Any]:
    """Returns a call of a Django task as a child for step.call, step.gather or step.send. Its result is plain JSON."""
    sent = _SentTask(task)
    sent.backend.validate_task(task)
    plain = sent.backend._message_of(_tasks.new_result(task, "", sent.backend.alias, args, kwargs, timezone.now()))
    fields: dict[str, Any] = _fields_of(plain) | ({} if task.priority else {"priority": UNSTATED_PRIORITY})
    return TaskMessage(**fields, _task=sent, _get_sender=lambda: sent.backend._options.app)


def job(task: tasks.Task, result_id: str, /) -> TaskJob[Any]:
    """Returns the job behind the id of a TaskResult, for example to send it a signal. It is like TaskSender.job."""
    sent = _SentTask(task)
    options = sent.backend._options
    # The option may have changed since the task was enqueued, so the form of the id overrides it.
    message_id, token = split_token(result_id)
    is_key = not jobwire.is_id(message_id) if options.outbox else search.is_token(result_id)
    found: TaskJob[Any] = TaskJob(options.app, sent, "" if is_key else message_id)
    found._is_confirmed = False
    if is_key:
        found._unique_keys, found._may_be_in_outbox = [result_id], True
    else:
        found._token = token
    return found


class _SentTask(Definition):
    """What a sender needs to know of a Django task."""

    def __init__(self, task: tasks.Task) -> None:
        if not isinstance(task, tasks.Task):
            raise TypeError(f"the first argument must be a Django task, not a {type(task).__name__}")
        if not isinstance(backend := task.get_backend(), Backend):
            raise Error(f"the task {task.module_path} does not use the backend leasemq.django.Backend")
        self.backend, self.name, self.topic = backend, task.module_path, backend._topic_of(task.queue_name)
        self.codec = codec_of_type(Any)
