"""The sending side of django.tasks: enqueue and get_result."""

from __future__ import annotations

import re
import secrets
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime, timedelta
from functools import cached_property
from itertools import takewhile
from typing import Any

from django.apps import apps
from django.core import checks
from django.core.exceptions import ImproperlyConfigured
from django.db import connections, transaction
from django.tasks import Task, TaskResult, TaskResultStatus, task_backends
from django.tasks.backends.base import BaseTaskBackend
from django.tasks.base import TaskError
from django.tasks.exceptions import InvalidTask, TaskResultDoesNotExist
from django.tasks.signals import task_enqueued
from django.utils import timezone

from .._definition import CannotRun
from .._errors import Error, JobNotFound, NoResult
from .._message import Message, Priority, check_name
from .._result import Result
from .._sender import jobwire
from .._sender.history import TOKEN, History, is_same_token, read_history, split_token
from . import _tasks
from ._options import Options

_CLASS_PATH = re.compile(r"\w+(\.[\w<>]+)+(?=:| \[|$)")  # a worker starts each error with it


class Backend(BaseTaskBackend):  # type: ignore[misc]
    """Stores each task as a job in the topic of its queue. ``manage.py leasemq_worker`` runs the jobs."""

    supports_defer = True
    supports_async_task = True
    supports_get_result = True
    supports_priority = True  # in three levels: above 0, 0, and below 0

    def __init__(self, alias: str, params: dict[str, Any]) -> None:
        super().__init__(alias, params)
        if self.options.get("outbox") is not None:
            self.supports_get_result = False  # a row has no message id
        # A system check would not do: without the app, nothing registers Django's check of TASKS in time.
        if apps.apps_ready and not apps.is_installed("leasemq.django"):
            raise ImproperlyConfigured(
                f'TASKS[{alias!r}] needs the command leasemq_worker; add "leasemq.django" to INSTALLED_APPS'
            )

    @cached_property
    def _options(self) -> Options:
        """The option "app" names a module that may import models, so it is not loaded with the first task."""
        return Options(self.alias, self.options)

    def check(self, **kwargs: Any) -> list[checks.CheckMessage]:
        """Reports mistakes in the settings, without connecting to the broker."""
        try:
            for queue in self.queues:
                self._topic_of(queue)
            _ = self._options
        except (ImproperlyConfigured, InvalidTask) as error:
            return [checks.Error(str(error), id="leasemq.E001")]
        earlier = takewhile(lambda alias: alias != self.alias, task_backends)
        return [
            checks.Warning(
                f"TASKS[{alias!r}] and TASKS[{self.alias!r}] share the topic {topic}, so the worker of each also runs"
                " the other's tasks, with its own options",
                hint="Give one of them another topic_prefix in OPTIONS, or other QUEUES.",
                id="leasemq.W001",
            )
            for alias in earlier
            if (topic := self._topic_shared_with(alias))
        ]

    def _topic_shared_with(self, alias: str) -> str:
        """Returns a topic that another backend uses on the same broker, or ""."""
        try:
            other = task_backends[alias]
            if not isinstance(other, Backend) or other._options.app._address() != self._options.app._address():
                return ""
            for one, two in ((self, other), (other, self)):
                for topic in sorted(map(one._topic_of, one.queues or ["default"])):
                    queue = topic.removeprefix(prefix := two._options.topic_prefix)
                    if topic.startswith(prefix) and (
                        queue in two.queues or not two.queues
                    ):  # without QUEUES, all count
                        return topic
        except ImproperlyConfigured, InvalidTask:  # the other backend reports its own mistakes
            pass
        return ""

    def enqueue(self, task: Task, args: Any, kwargs: Any) -> TaskResult:
        """Returns when the job is stored, or is in the outbox. Raises the errors of Sender.send, or of the database."""
        self.validate_task(task)
        result = _tasks.new_result(task, "", self.alias, args, kwargs, timezone.now())
        topic, message = self._topic_of(task.queue_name), self._message_of(result)
        if self._options.outbox is None:
            sent = self._options.app._send_one(topic, message)
            result = replace(result, id=_tasks.result_id(sent.id, message.properties))
        else:
            result = replace(result, id=self._add_to_outbox(self._options.outbox, topic, message))
        task_enqueued.send(type(self), task_result=result)
        return result

    def _message_of(self, result: TaskResult) -> Message:
        task = result.task
        level: Priority = "high" if task.priority > 0 else "low" if task.priority < 0 else "normal"
        return Message(
            _tasks.encode(result),
            tag=task.module_path,
            delay=_tasks.aware(task.run_after) if task.run_after else 0,
            # Even the priority "normal" gives a new topic priorities.
            properties={"leasemq-priority": level, TOKEN: secrets.token_urlsafe(16)},
            priority=level,
        )

    def _add_to_outbox(self, database: str, topic: str, message: Message) -> str:
        from .. import outbox  # the import makes this process wait for missing keys

        app, connection = self._options.app, connections[database]
        with connection.cursor() as cursor:
            unique_key = outbox.add(cursor, message, topic=topic, sender=app)

        def relay() -> None:
            with connection.cursor() as cursor:
                outbox.relay(cursor, app)

        if connection.vendor == "sqlite":  # leasemq outbox relay cannot read it
            transaction.on_commit(relay, using=database, robust=True)
        return unique_key

    def get_result(self, result_id: str) -> TaskResult:
        """Raises TaskResultDoesNotExist, or the errors of leasemq.Sender.status if the broker cannot be asked."""
        if not self.supports_get_result:
            raise NotImplementedError("a backend with the option outbox does not support get_result")
        app = self._options.app
        if app._stand_in:
            raise Error("inline does not imitate Django's get_result; test with one of Django's own backends")
        message_id, token = split_token(str(result_id))
        try:
            id = jobwire.parse_id(message_id)
        except ValueError as error:
            raise TaskResultDoesNotExist(str(error)) from None
        try:
            reading = app._on_shard(lambda _: read_history(id, app._timeout, self._topics()), jobwire.JobRef(id))
            history = app._finish(reading)
            if not is_same_token(token, history.token):
                raise jobwire.not_found(jobwire.JobRef(id))
            result = self._result_of(history)
            if result.status == TaskResultStatus.SUCCESSFUL:
                _tasks.update(result, _return_value=_return_value(history))
        except (JobNotFound, NoResult) as error:
            raise TaskResultDoesNotExist(str(error)) from None
        return result

    def _topics(self) -> Iterator[str]:
        """Yields the topics of the backend's queues, or those of the known tasks if it accepts any queue."""
        for queue in self.queues or {task.queue_name for task in _tasks.discover().values()}:
            yield self._options.topic_prefix + queue

    def _topic_of(self, queue: str) -> str:
        topic = self._options.topic_prefix + queue
        try:
            check_name("topic", topic)
        except ValueError as error:
            raise InvalidTask(f"the queue {queue!r} cannot be used: {error}") from None
        return topic

    def _decode(self, task: Task, id: str, topic: str, body: bytes) -> TaskResult:
        """Returns the state of a job that has not started. Raises CannotRun."""
        return _tasks.decode(task, id, self.alias, topic.removeprefix(self._options.topic_prefix), body)

    def _result_of(self, history: History) -> TaskResult:
        answer, id = history.answer, jobwire.format_id(history.answer.job.id)
        task = _tasks.find(history.tag) if answer.job.topic.startswith(self._options.topic_prefix) else None
        if task is None:
            raise JobNotFound(f"the job {id} does not belong to a task of this backend that this process has imported")
        try:
            body = history.body.decompress() if history.body else b""
        except ValueError as error:
            raise Error(f"the job {id} cannot be read: {error}") from None
        try:
            result = self._decode(task, _tasks.result_id(id, {TOKEN: history.token}), answer.job.topic, body)
        except CannotRun as error:
            raise JobNotFound(f"the job {id} cannot be read: {error}") from None
        if history.body is None:  # empty arguments would look like those of the call
            _tasks.update(result, args=None, kwargs=None)

        runs: list[tuple[datetime | None, str]] = [
            (attempt.started_at, attempt.consumer) for attempt in history.attempts
        ]
        errors = [_error_of(attempt.error, attempt.traceback) for attempt in history.attempts if attempt.failed]
        status, ended_at = TaskResultStatus.READY, answer.ended_at
        if answer.state == "leased":
            status = TaskResultStatus.RUNNING
            runs.append((history.leased_at, history.holder))
        elif answer.state == "done":
            status = TaskResultStatus.SUCCESSFUL
            runs.append((ended_at and ended_at - timedelta(seconds=answer.ran_seconds or 0), answer.consumer))
        elif answer.state == "ended":
            raise JobNotFound(f"the job {id} has ended, and the broker no longer knows how")
        elif answer.ended:
            status = TaskResultStatus.FAILED
            if not (answer.state == "dead" and history.attempts and history.attempts[-1].failed):
                errors.append(_error_of(f"the job is {answer.state}: {answer.error}", ""))
        _tasks.update(
            result,
            status=status,
            enqueued_at=result.enqueued_at or _tasks.localize(history.sent_at),
            started_at=_tasks.localize(runs[0][0]) if runs else None,
            last_attempted_at=_tasks.localize(runs[-1][0]) if runs else None,
            finished_at=_tasks.localize(ended_at),
            worker_ids=[consumer for _, consumer in runs],
            errors=errors,
        )
        return result


def _return_value(history: History) -> object:
    answer = history.answer
    id = jobwire.format_id(answer.job.id)
    if answer.result_kind != jobwire.RESULT_STORED:  # a worker stores even None
        reason = answer.result.decode(errors="replace") or "it has expired"
        raise NoResult(f"the job {id} is done, but its result is gone: {reason}")
    return Result(id, answer.result).json()


def _error_of(text: str, traceback: str) -> TaskError:
    """A crash, a lost lease or a cancellation has no exception of its own, so it counts as leasemq.Error."""
    if path := _CLASS_PATH.match(text):
        return TaskError(exception_class_path=path[0], traceback=traceback or text)
    return TaskError(exception_class_path="leasemq.Error", traceback=f"{traceback}\n{text}".lstrip("\n"))
