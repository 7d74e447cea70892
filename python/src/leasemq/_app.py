"""The registry of handlers and hooks."""

from __future__ import annotations

import inspect
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass
from functools import cached_property
from typing import Any, TypeAlias, TypeVar

from . import _rules
from ._job import Job
from ._message import Duration, check_name, milliseconds
from ._sender import Sender

_Handler = TypeVar("_Handler", bound=Callable[[Job], object])
_BatchHandler = TypeVar("_BatchHandler", bound=Callable[[list[Job]], object])
_Function = TypeVar("_Function", bound=Callable[[Any], object])
_Hook = TypeVar("_Hook", bound=Callable[[], object])
_Around = TypeVar("_Around", bound=Callable[[Any], Iterator[object] | AsyncIterator[object]])

AroundHook: TypeAlias = Callable[[Any], Any]
"""Takes the argument of a handler, and returns a context manager or an asynchronous one."""

_MAX_CONCURRENCY = 4096


@dataclass(frozen=True)
class Batch:
    size: int
    wait_seconds: float


@dataclass(frozen=True, eq=False)
class Subscription:
    topic: str
    group: str
    concurrency: int
    rules: dict[str, str]
    batch: Batch | None
    stores_result: bool
    function: Callable[[Any], object]
    is_async: bool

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


class App(Sender):
    """A set of handlers, which ``python -m leasemq module:app`` runs. It is also a Sender, with the same arguments."""

    @cached_property
    def _registry(self) -> Registry:
        return Registry()

    def handler(
        self, topic: str, *, group: str, concurrency: int = 1, result: bool = False, **rules: _rules.Rule
    ) -> Callable[[_Handler], _Handler]:
        """Registers a ``def`` or ``async def`` function that takes a Job, and returns the function unchanged.

        Each worker process runs up to ``concurrency`` jobs of this handler at the same time, in threads or in tasks.
        Returning acks the job. An exception fails the attempt, except for Reject, Postpone and Duplicate.

        With ``result=True``, the return value is stored with the ack, for Sender.wait. It is encoded like a body. A
        value that cannot be encoded or exceeds 256 KiB is discarded, and the job is still done.

        ``rules`` apply if the worker creates the group. They are the flags of ``leasemq group create``, as in
        ``max_failures=3`` or ``max_total="10m"``. A group that exists keeps its rules.
        """
        return self._subscribe(topic, group, concurrency, rules, None, result)

    def batch_handler(
        self,
        topic: str,
        *,
        group: str,
        size: int,
        wait: Duration = 0.05,
        concurrency: int = 1,
        result: bool = False,
        **rules: _rules.Rule,
    ) -> Callable[[_BatchHandler], _BatchHandler]:
        """Like handler, for a function that takes a list of jobs. ``concurrency`` counts batches.

        A batch starts when it has ``size`` jobs, or ``wait`` seconds after the handler could have started its first
        job. The function returns None to ack all jobs, or a list with one entry per job: an exception is the outcome of
        its job, and any other entry acks the job. If the function raises Postpone, all jobs are postponed. If it raises
        anything else, it is called again for each job alone. With ``result=True``, the entries are the jobs' results.
        """
        _check_count("size", size)
        batch = Batch(size, milliseconds("wait", wait) / 1000)
        return self._subscribe(topic, group, concurrency, rules, batch, result)

    def _subscribe(
        self, topic: str, group: str, concurrency: int, rules: dict[str, _rules.Rule], batch: Batch | None, result: bool
    ) -> Callable[[_Function], _Function]:
        check_name("group", group)
        check_name("topic", topic.removeprefix("%DLQ%") if isinstance(topic, str) else topic)
        _check_count("concurrency", concurrency)
        if batch:
            _check_count("size times concurrency", batch.size * concurrency)
        if not isinstance(result, bool):
            raise TypeError(f"result must be True or False, not {result!r}")
        flags = _rules.encode(rules)

        def register(function: _Function) -> _Function:
            _check_function("a handler", function, "jobs" if batch else "job")
            if (topic, group) in self._registry.subscriptions:
                raise ValueError(f"the topic {topic} already has a handler in the group {group}")
            self._registry.subscriptions[topic, group] = Subscription(
                topic, group, int(concurrency), flags, batch, result, function, inspect.iscoroutinefunction(function)
            )
            return function

        return register

    def on_startup(self, hook: _Hook) -> _Hook:
        """Registers a ``def`` or ``async def`` function that each worker process runs before it gets any job."""
        _check_function("an on_startup hook", hook)
        self._registry.startup.append(hook)
        return hook

    def on_thread_start(self, hook: _Hook) -> _Hook:
        """Registers a ``def`` function that each thread of a ``def`` handler runs once, after the startup hooks."""
        _check_function("an on_thread_start hook", hook)
        if inspect.iscoroutinefunction(hook):
            raise TypeError("an on_thread_start hook must be a def, because an async def does not run in that thread")
        self._registry.thread_start.append(hook)
        return hook

    def on_shutdown(self, hook: _Hook) -> _Hook:
        """Registers a function that each worker process runs after its last job, during a graceful shutdown."""
        _check_function("an on_shutdown hook", hook)
        self._registry.shutdown.append(hook)
        return hook

    def around_job(self, hook: _Around) -> _Around:
        """Registers a generator function that surrounds each call of a handler, as a context manager would.

        It takes the handler's argument and yields once. The handler's exception is raised at the yield, and the outcome
        is reported after the hook has ended. An ``async def`` hook surrounds only ``async def`` handlers.
        """
        function: Any = hook
        is_async = inspect.isasyncgenfunction(function)
        if not is_async and not inspect.isgeneratorfunction(function):
            raise TypeError("an around_job hook must be a generator function that yields where the handler runs")
        _check_signature("an around_job hook", function, "job")
        self._registry.around.append(
            (asynccontextmanager(function) if is_async else contextmanager(function), is_async)
        )
        return hook


def _check_count(name: str, count: int) -> None:
    if not isinstance(count, int) or not 1 <= count <= _MAX_CONCURRENCY:
        raise ValueError(f"{name} must be an int between 1 and {_MAX_CONCURRENCY}, not {count!r}")


def _check_function(kind: str, function: Callable[..., object], *parameters: str) -> None:
    if not callable(function):
        raise TypeError(f"{kind} must be a function, not {type(function).__name__}")
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{kind} cannot be a generator: calling it would not run its code")
    _check_signature(kind, function, *parameters)


def _check_signature(kind: str, function: Callable[..., object], *parameters: str) -> None:
    try:
        signature = inspect.signature(function, follow_wrapped=False)  # a decorator may supply arguments
    except (TypeError, ValueError):  # many functions in C have none
        return
    try:
        signature.bind(*parameters)
    except TypeError:
        raise TypeError(f"{kind} is called with ({', '.join(parameters)}), but it takes {signature}") from None
