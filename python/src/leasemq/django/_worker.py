"""The working side of django.tasks. Each Django task becomes a task of the backend's App, in every queue's topic."""

from __future__ import annotations

import inspect
import os
import socket
import traceback
from collections.abc import Callable, Collection
from functools import partial

from asgiref.sync import async_to_sync
from django.tasks import Task, TaskContext, TaskResult, TaskResultStatus, task_backends
from django.tasks.base import TaskError
from django.tasks.exceptions import InvalidTask
from django.tasks.signals import task_finished, task_started
from django.utils import timezone
from django.utils.json import normalize_json

from .._app import App
from .._definition import Definition
from .._errors import Duplicate
from .._job import Job
from .._message import to_json
from .._steps import Steps
from .._worker.call import Attempt, check_result_size
from .._worker.errorgroups import choose, first_unexpected, reason_of
from .._worker.launch import UsageError
from . import _tasks
from ._backend import Backend


def load(alias: str, queues: Collection[str]) -> tuple[App, list[str]]:
    """Returns the backend's App with all of Django's tasks, and the topics of the given queues."""
    if alias not in task_backends or not isinstance(backend := task_backends[alias], Backend):
        raise UsageError(f"TASKS[{alias!r}] does not have the BACKEND leasemq.django.Backend; see --backend and --app")
    if backend.queues and (unknown := [queue for queue in queues if queue not in backend.queues]):
        raise UsageError(f"TASKS[{alias!r}] has no queue {unknown[0]}; it has {', '.join(sorted(backend.queues))}")
    options, tasks = backend._options, list(_tasks.discover().values())
    if not tasks:
        raise UsageError("there are no tasks; define or import them in the module tasks of an installed app")
    try:
        for queue in sorted(backend.queues or {*queues, *(task.queue_name for task in tasks)}):
            topic = backend._topic_of(queue)
            options.configure(options.app, topic)
            for task in tasks:  # Task.using can send any task to any queue
                options.app._registry.subscribe_task(_DjangoTask(backend, task, topic))
    except InvalidTask as error:
        raise UsageError(str(error)) from None
    return options.app, [backend._topic_of(queue) for queue in queues]


class _DjangoTask(Definition):
    """It replaces the conversion by annotations with Django's JSON, and sends Django's signals."""

    def __init__(self, backend: Backend, task: Task, topic: str) -> None:
        self._backend, self._task = backend, task
        self.function, self.name, self.topic = task.func, task.module_path, topic
        self.retries = backend._options.retries
        self.is_async = False  # Task.call gives a coroutine an event loop, and keeps its queries in the job's thread
        self.has_steps = getattr(task.func, _tasks.HAS_STEPS, False)
        self.step_retries = getattr(task.func, _tasks.STEP_RETRIES, None)
        self.cron = None

    def bind(self, job: Job) -> Callable[[Job], object]:
        # This is the id that enqueue has returned.
        id = (self._backend._options.outbox and job.unique_key) or _tasks.result_id(job.id, job.properties)
        return partial(self._run, self._backend._decode(self._task, id, job.topic, job.body))

    def stores_none(self) -> bool:
        return False

    def encode_result(self, result: object) -> bytes:
        assert isinstance(result, bytes)
        return result

    def name_error(self, error: BaseException) -> str:
        return f"{type(error).__module__}.{type(error).__qualname__}"

    def _run(self, result: TaskResult, job: Job) -> bytes:
        now, sender = timezone.now(), type(self._backend)
        workers = [""] * job.failures + [f"{socket.gethostname()}-{os.getpid()}"]  # a job does not name earlier workers
        _tasks.update(
            result, status=TaskResultStatus.RUNNING, started_at=now, last_attempted_at=now, worker_ids=workers
        )
        assert isinstance(job._link, Attempt)
        try:
            task_started.send(sender, task_result=result)
            value = self._call(result, job._link.steps)
            if postponement := job._link.take_postponement():
                raise postponement
            if job._link.steps:
                job._link.steps.finish(None)
                job._link.steps.check()  # the task may have swallowed a suspension
            value = normalize_json(value)
            data = check_result_size(to_json(value))
        except BaseException as error:
            outcome = job._link.outcome_name(error)
            if outcome == "rejected" or (outcome == "failed" and job.is_last_attempt):
                path = self.name_error(first_unexpected(reason_of(choose(error))))
                result.errors.append(TaskError(exception_class_path=path, traceback=traceback.format_exc()))
                _tasks.update(result, status=TaskResultStatus.FAILED, finished_at=timezone.now())
                task_finished.send_robust(sender, task_result=result)
            raise
        if not job._link.noticed:  # otherwise the task has given up, and returning does not ack the job
            _tasks.update(result, status=TaskResultStatus.SUCCESSFUL, finished_at=timezone.now(), _return_value=value)
            task_finished.send_robust(sender, task_result=result)  # a failing receiver must not repeat the task
        return data

    def _call(self, result: TaskResult, steps: Steps | None) -> object:
        context = [TaskContext(task_result=result)] if result.task.takes_context else []

        async def call_and_drain(steps: Steps) -> object:
            steps.own.note_root()
            try:
                return await result.task.acall(*context, *result.args, **result.kwargs)
            except BaseException as error:
                if steps.will_run_again(error):
                    # The end of the event loop would cancel the steps.
                    await steps.busy.adrain(steps.root, steps.report_wait, False)
                raise

        try:
            if steps and inspect.iscoroutinefunction(self.function):
                return async_to_sync(call_and_drain)(steps)
            return result.task.call(*context, *result.args, **result.kwargs)
        except Exception as error:
            if isinstance(chosen := choose(error), Duplicate):  # Django has no such state
                return chosen.result
            del chosen  # the error's traceback has this frame
            raise
