"""The registry of handlers and hooks."""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import dataclass
from functools import cached_property
from typing import TypeVar

from ._job import Job
from ._message import check_name
from ._sender import Sender

_Handler = TypeVar("_Handler", bound=Callable[[Job], object])
_Hook = TypeVar("_Hook", bound=Callable[[], object])

_MAX_CONCURRENCY = 4096


@dataclass(frozen=True, eq=False)
class Subscription:
    topic: str
    group: str
    concurrency: int
    function: Callable[[Job], object]


class Registry:
    def __init__(self) -> None:
        self.subscriptions: dict[tuple[str, str], Subscription] = {}
        self.startup: list[Callable[[], object]] = []
        self.shutdown: list[Callable[[], object]] = []


class App(Sender):
    """A set of handlers, which ``python -m leasemq module:app`` runs. It is also a Sender, with the same arguments."""

    @cached_property
    def _registry(self) -> Registry:
        return Registry()

    def handler(self, topic: str, *, group: str, concurrency: int = 1) -> Callable[[_Handler], _Handler]:
        """Registers a ``def`` or ``async def`` function that takes a Job, and returns the function unchanged.

        Each worker process runs up to ``concurrency`` jobs of this handler at the same time, in threads or in tasks.
        Returning acks the job. An exception fails the attempt, except for Reject, Postpone and Duplicate.
        """
        check_name("group", group)
        check_name("topic", topic.removeprefix("%DLQ%"))
        if not isinstance(concurrency, int) or not 1 <= concurrency <= _MAX_CONCURRENCY:
            raise ValueError(f"concurrency must be between 1 and {_MAX_CONCURRENCY}, not {concurrency!r}")

        def register(function: _Handler) -> _Handler:
            if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
                raise TypeError("a handler cannot be a generator: its jobs would be acked without running")
            if (topic, group) in self._registry.subscriptions:
                raise ValueError(f"the topic {topic} already has a handler in the group {group}")
            self._registry.subscriptions[topic, group] = Subscription(topic, group, concurrency, function)
            return function

        return register

    def on_startup(self, hook: _Hook) -> _Hook:
        """Registers a ``def`` or ``async def`` function that each worker process runs before it gets any job."""
        self._registry.startup.append(hook)
        return hook

    def on_shutdown(self, hook: _Hook) -> _Hook:
        """Registers a function that each worker process runs after its last job, during a graceful shutdown."""
        self._registry.shutdown.append(hook)
        return hook
