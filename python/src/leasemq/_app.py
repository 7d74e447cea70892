"""The registry of tasks, handlers and hooks."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from contextlib import ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any, overload

from . import _rules
from ._admin.calls import Admin
from ._definition import DEFAULT_TOPIC, Definition, UniqueRule, UniqueUntil, check_switch
from ._errors import Error
from ._job import Job
from ._message import UNSTATED_PRIORITY, Duration, Priority, check_name, milliseconds
from ._sender.sender import Sender
from ._signature import check_function, check_signature
from ._task import AsyncTask, RemoteTaskDecorator, Task, TaskDecorator, TaskSender

type AroundHook = Callable[[Any], Any]
"""Takes the argument of a handler, and returns a context manager or an asynchronous one."""

_MAX_CONCURRENCY = 4096


@dataclass(frozen=True)
class Batch:
    size: int
    wait_seconds: float


@dataclass(frozen=True)
class TaskSettings:
    """What configure_tasks states about a topic."""

    concurrency: int = 1
    rules: dict[str, str] = field(default_factory=dict)
    unique_rule: UniqueRule | None = None


@dataclass(frozen=True, eq=False)
class Subscription:
    """A handler, or all tasks of a topic."""

    topic: str
    group: str
    concurrency: int
    rules: dict[str, str]
    batch: Batch | None
    stores_result: bool
    function: Callable[[Any], object] | None
    """The handler. It is None for tasks."""
    is_async: bool
    """All functions are ``async def``."""
    tasks: Mapping[str, Definition] = field(default_factory=dict)
    has_steps: bool = False
    """The handler has declared steps."""

    @property
    def retries(self) -> dict[str, int]:
        """The retries of the tasks that state them, by name."""
        return {name: task.retries for name, task in self.tasks.items() if task.retries is not None}

    @property
    def timeouts_ms(self) -> dict[str, int]:
        """The timeouts of the tasks that state them, by name."""
        return {name: task.timeout_ms for name, task in self.tasks.items() if task.timeout_ms}

    @property
    def max_jobs(self) -> int:
        """The number of jobs that a process leases at the same time."""
        return self.concurrency * (self.batch.size if self.batch else 1)


class Registry:
    def __init__(self) -> None:
        self.subscriptions: dict[tuple[str, str], Subscription] = {}
        self.startup: list[Callable[[], object]] = []
        self.thread_start: list[Callable[[], object]] = []
        self.shutdown: list[Callable[[], object]] = []
        self.around: list[tuple[AroundHook, bool]] = []  # the bool is True for an async hook
        self.tasks: dict[str, Definition] = {}  # including the remote ones
        self.task_settings: dict[str, TaskSettings] = {}  # by topic
        self.task_sets: set[TaskSet] = set()

    def add_task(self, task: Definition) -> None:
        if other := self.tasks.get(task.name):
            if task.is_copy_of(other):
                return
            raise ValueError(f"two tasks have the name {task.name}; give one of them another with name=")
        if other := next((t for t in self.tasks.values() if t.topic == task.topic and t.remote != task.remote), None):
            raise ValueError(
                f"{task} and {other} run in different programs, so they cannot share the topic {task.topic}; give one"
                " of them another with topic="
            )
        if not task.remote:
            self.subscribe_task(task)
        self.tasks[task.name] = task

    def subscribe_task(self, task: Definition) -> None:
        key = task.topic, task.topic
        if (old := self.subscriptions.get(key)) and not old.tasks:
            raise ValueError(f"the topic {task.topic} already has a handler in the group {task.topic}")
        tasks = {**(old.tasks if old else {}), task.name: task}
        is_async = task.is_async and (old is None or old.is_async)
        stated = self.task_settings.get(task.topic, TaskSettings())
        self.subscriptions[key] = Subscription(
            *key, stated.concurrency, stated.rules, None, True, None, is_async, tasks
        )

    def unique_rules(self, topic: str) -> dict[str, UniqueRule]:
        """Returns the rules of a topic's tasks by name, without the tasks that follow the topic's own rule."""
        subscription = self.subscriptions.get((topic, topic))
        default = self.task_settings.get(topic, TaskSettings()).unique_rule
        tasks = subscription.tasks if subscription else {}
        return {name: rule for name, task in tasks.items() if (rule := task.unique_rule or default)}

    def configure_tasks(self, topic: str, settings: TaskSettings) -> None:
        if self.task_settings.setdefault(topic, settings) != settings:
            raise ValueError(f"the tasks of the topic {topic} are already configured")
        if (old := self.subscriptions.get((topic, topic))) and old.tasks:
            self.subscriptions[topic, topic] = replace(old, concurrency=settings.concurrency, rules=settings.rules)


class _TaskDecorators:
    """The methods that App and TaskSet share."""

    def _add_task(self, task: Definition) -> None:
        raise NotImplementedError

    def _get_sender(self) -> Sender:
        raise NotImplementedError

    @overload
    def task[**P, R](self, function: Callable[P, Coroutine[Any, Any, R]], /) -> AsyncTask[P, R]: ...  # type: ignore[overload-overlap]
    @overload
    def task[**P, R](self, function: Callable[P, R], /) -> Task[P, R]: ...
    @overload
    def task(
        self,
        /,
        *,
        name: str | None = None,
        topic: str = DEFAULT_TOPIC,
        retries: int | None = None,
        timeout: Duration | None = None,
        priority: Priority = UNSTATED_PRIORITY,
        cron: str | None = None,
        zone: str | None = None,
        every: Duration | None = None,
        skip_if_open: bool | None = None,
        steps: bool = False,
        step_retries: int | None = None,
        unique_for: Duration | None = None,
        unique_until: UniqueUntil | None = None,
    ) -> TaskDecorator: ...
    def task(
        self,
        function: Callable[..., object] | None = None,
        /,
        *,
        name: str | None = None,
        topic: str = DEFAULT_TOPIC,
        retries: int | None = None,
        timeout: Duration | None = None,
        priority: Priority = UNSTATED_PRIORITY,
        cron: str | None = None,
        zone: str | None = None,
        every: Duration | None = None,
        skip_if_open: bool | None = None,
        steps: bool = False,
        step_retries: int | None = None,
        unique_for: Duration | None = None,
        unique_until: UniqueUntil | None = None,
    ) -> Any:
        """Makes a ``def`` or ``async def`` function a task, so that ``function.send(...)`` runs it in a worker.

        Arguments and results are converted to JSON by the function's annotations. This needs the extra [tasks].
        Returning acks the job. An exception fails the attempt, except for Reject, Postpone and Duplicate.

        ``name`` identifies the task in stored jobs and in other programs, and defaults to module.function. The tasks of
        a ``topic`` share their workers. With ``retries``, from 0 to 253, a job is dead after retries + 1 failures.
        Otherwise only the group's limit applies, by default 25 failures. ``cron`` has the broker send the task on a
        schedule such as "30 2 * * *", in the time ``zone``, which defaults to UTC. ``every`` is an interval in whole
        seconds instead, such as 30 or "10m", which counts from 1970. ``skip_if_open`` skips a tick while the previous
        job is open. If it is None, the schedule keeps what an operator has set.

        After ``timeout``, an attempt is cancelled and has failed: an ``async def`` gets CancelledError, and a ``def``
        gets Cancelled from its next call of Job.progress. If it still runs after --kill-after, it gets Cancelled when
        its blocking call returns. Its process is replaced if the other jobs there finish first.

        ``unique_for`` is how long a job holds its unique key, up to 30 days. ``unique_until`` lets the start or the end
        of the job free the key; without ``unique_for``, the key then has no time limit. Workers store both in the
        broker, so they apply to every sender. A task with neither follows App.configure_tasks, or else its topic.

        With ``steps=True``, the function can use leasemq.step. Keep the option until the task's last job has ended.
        ``step_retries`` implies it, and replaces ``retries`` as the number of retries of each step.run.
        """

        def register(function: Callable[..., object]) -> Task[Any, Any] | AsyncTask[Any, Any]:
            task = Definition(
                function,
                name,
                topic,
                priority,
                retries,
                cron,
                zone,
                skip_if_open,
                timeout=timeout,
                steps=steps,
                step_retries=step_retries,
                every=every,
                unique_rule=UniqueRule.parse(unique_for, unique_until),
            )
            self._add_task(task)
            return AsyncTask(self._get_sender, task) if task.is_async else Task(self._get_sender, task)

        return register if function is None else register(function)

    def remote_task(
        self, name: str, *, topic: str = DEFAULT_TOPIC, priority: Priority = UNSTATED_PRIORITY
    ) -> RemoteTaskDecorator:
        """Declares a task that another program runs, in any language. The function supplies only the types."""
        if not isinstance(name, str):
            raise TypeError('remote_task needs the name of the task, as in @app.remote_task("images.resize")')

        def declare(function: Callable[..., object]) -> TaskSender[Any, Any]:
            task = Definition(function, name, topic, priority, remote=True)
            self._add_task(task)
            return TaskSender(self._get_sender, task)

        return declare


class TaskSet(_TaskDecorators):
    """The tasks of a library, which an application adds to its own with App.include. Only then can they be sent."""

    def __init__(self) -> None:
        self._tasks: list[Definition] = []
        self._app: App | None = None
        self._topic = DEFAULT_TOPIC  # of the tasks that name no other

    def _add_task(self, task: Definition) -> None:
        if self._app:
            self._add_to(self._app, task)
        self._tasks.append(task)

    def _add_to(self, app: App, task: Definition) -> None:
        if task.topic == DEFAULT_TOPIC and not task.remote:
            task.topic = self._topic
        if app._registry.tasks.get(task.name) is not task:
            app._add_task(task)

    def _get_sender(self) -> Sender:
        if self._app is None:
            raise Error("no App has included the task's TaskSet; call app.include(...) before its tasks are used")
        return self._app


class App(Sender, _TaskDecorators):
    """Tasks and handlers, which ``python -m leasemq module:app`` runs. It is also a Sender, with its arguments."""

    @cached_property
    def _registry(self) -> Registry:
        return Registry()

    @cached_property
    def admin(self) -> Admin:
        """Pauses, limits, backlogs, dead jobs and schedules on this App's broker."""
        return Admin(self)

    def _add_task(self, task: Definition) -> None:
        self._registry.add_task(task)

    def _get_sender(self) -> Sender:
        return self

    def include(self, tasks: TaskSet, *, topic: str = DEFAULT_TOPIC) -> None:
        """Adds the tasks of a library, also those that it defines later. They then use this App's broker and hooks.

        ``topic`` replaces the default topic for them. If several Apps include one set, its tasks send through the App
        that the worker runs or that is under test, and otherwise through the last.
        """
        if not isinstance(tasks, TaskSet):
            raise TypeError(f"include takes a leasemq.TaskSet, not {type(tasks).__name__}")
        check_name("topic", topic)
        if tasks._app and topic != tasks._topic:
            raise ValueError(f"these tasks are already included with the topic {tasks._topic}")
        tasks._app, tasks._topic = self, topic
        self._registry.task_sets.add(tasks)
        for task in tasks._tasks:
            tasks._add_to(self, task)

    def _claim_task_sets(self) -> ExitStack:
        """Makes the included tasks send through this App, until the result is closed. Another App may include them."""
        undo = ExitStack()
        for tasks in self._registry.task_sets:
            undo.callback(setattr, tasks, "_app", tasks._app)
            tasks._app = self
            for task in tasks._tasks:  # those that were defined while the set belonged to another App
                tasks._add_to(self, task)
        return undo

    def configure_tasks(
        self,
        topic: str = DEFAULT_TOPIC,
        *,
        concurrency: int = 1,
        unique_for: Duration | None = None,
        unique_until: UniqueUntil | None = None,
        **rules: _rules.Rule,
    ) -> None:
        """Sets how many of a topic's tasks each worker process runs at the same time, and the rules of their group.

        Both mean the same as for handler. ``unique_for`` and ``unique_until`` mean the same as for task, and apply to
        the tasks that state neither.

        Call this once per topic, before or after the tasks are defined.
        """
        check_name("topic", topic)
        check_count("concurrency", concurrency)
        settings = TaskSettings(int(concurrency), _rules.encode(rules), UniqueRule.parse(unique_for, unique_until))
        self._registry.configure_tasks(topic, settings)

    def handler[H: Callable[[Job], object]](
        self,
        topic: str,
        *,
        group: str,
        concurrency: int = 1,
        result: bool = False,
        steps: bool = False,
        **rules: _rules.Rule,
    ) -> Callable[[H], H]:
        """Registers a ``def`` or ``async def`` function that takes a Job, and returns the function unchanged.

        Each worker process runs up to ``concurrency`` jobs of this handler at the same time, in threads or in tasks.
        Returning acks the job. An exception fails the attempt, except for Reject, Postpone and Duplicate.

        With ``result=True``, the return value is stored with the ack, for Sender.wait. It is encoded like a body. A
        value that cannot be encoded or exceeds 256 KiB is discarded, and the job is still done. With ``steps=True``,
        the function can use leasemq.step.

        ``rules`` are the flags of ``leasemq group create``, as in ``ordered=True`` or ``max_failures=3``. They apply
        unless an operator has set them. While the running workers differ, the safest value applies.
        """
        return self._subscribe(topic, group, concurrency, rules, None, result, check_switch("steps", steps))

    def batch_handler[H: Callable[[list[Job]], object]](
        self,
        topic: str,
        *,
        group: str,
        size: int,
        wait: Duration = 0.05,
        concurrency: int = 1,
        result: bool = False,
        **rules: _rules.Rule,
    ) -> Callable[[H], H]:
        """Like handler, for a function that takes a list of jobs. ``concurrency`` counts batches.

        A batch starts when it has ``size`` jobs, or ``wait`` seconds after the handler could have started its first
        job. The function returns None to ack all jobs, or a dict from each job to its entry: an exception is the
        outcome of its job, and any other entry acks the job. With ``result=True``, the entries are the results. A
        function that neither has results nor reorders its jobs can also return a list of the entries. Raising Postpone
        or Retry applies to all jobs. After any other exception, the function is called again for each job alone.

        A cancellation only sets ``job.cancelled``, until all jobs of the batch are cancelled.
        """
        check_count("size", size)
        if "steps" in rules:
            raise TypeError("a batch handler cannot have steps; use a handler or a task")
        batch = Batch(size, milliseconds("wait", wait) / 1000)
        return self._subscribe(topic, group, concurrency, rules, batch, result, False)

    def _subscribe[F: Callable[[Any], object]](
        self,
        topic: str,
        group: str,
        concurrency: int,
        rules: dict[str, _rules.Rule],
        batch: Batch | None,
        result: bool,
        steps: bool,
    ) -> Callable[[F], F]:
        check_name("group", group)
        check_name("topic", topic.removeprefix("%DLQ%") if isinstance(topic, str) else topic)
        check_count("concurrency", concurrency)
        if batch:
            check_count("size times concurrency", batch.size * concurrency)
        check_switch("result", result)
        flags = _rules.encode(rules)

        def register(function: F) -> F:
            check_function("a handler", function, "jobs" if batch else "job")
            if (topic, group) in self._registry.subscriptions:
                raise ValueError(f"the topic {topic} already has a handler or tasks in the group {group}")
            is_async = inspect.iscoroutinefunction(function)
            self._registry.subscriptions[topic, group] = Subscription(
                topic, group, int(concurrency), flags, batch, result, function, is_async, has_steps=steps
            )
            return function

        return register

    def on_startup[F: Callable[[], object]](self, hook: F) -> F:
        """Registers a ``def`` or ``async def`` function that each worker process runs before it gets any job."""
        check_function("an on_startup hook", hook)
        self._registry.startup.append(hook)
        return hook

    def on_thread_start[F: Callable[[], object]](self, hook: F) -> F:
        """Registers a ``def`` function that each thread of a ``def`` handler runs once, after the startup hooks."""
        check_function("an on_thread_start hook", hook)
        if inspect.iscoroutinefunction(hook):
            raise TypeError("an on_thread_start hook must be a def, because an async def does not run in that thread")
        self._registry.thread_start.append(hook)
        return hook

    def on_shutdown[F: Callable[[], object]](self, hook: F) -> F:
        """Registers a function that each worker process runs after its last job, during a graceful shutdown."""
        check_function("an on_shutdown hook", hook)
        self._registry.shutdown.append(hook)
        return hook

    def around_job[F: Callable[[Any], Iterator[object] | AsyncIterator[object]]](self, hook: F) -> F:
        """Registers a generator function that surrounds each call of a task or handler, as a context manager would.

        It takes the Job, or the jobs of a batch, and yields once. An exception is raised at the yield, and the outcome
        is reported after the hook has ended. An ``async def`` hook surrounds only ``async def`` functions.
        """
        function: Any = hook
        is_async = inspect.isasyncgenfunction(function)
        if not is_async and not inspect.isgeneratorfunction(function):
            raise TypeError("an around_job hook must be a generator function that yields where the handler runs")
        check_signature("an around_job hook", function, "job")
        self._registry.around.append(
            (asynccontextmanager(function) if is_async else contextmanager(function), is_async)
        )
        return hook


def check_count(name: str, count: int) -> None:
    if not isinstance(count, int) or not 1 <= count <= _MAX_CONCURRENCY:
        raise ValueError(f"{name} must be an int between 1 and {_MAX_CONCURRENCY}, not {count!r}")
