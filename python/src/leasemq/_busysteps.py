"""The steps that an attempt's outcome waits for. Otherwise its retry would run them again, even at the same time."""

from __future__ import annotations

import asyncio
import queue
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, suppress
from typing import Any


class BusySteps:
    """Any thread may use it."""

    def __init__(self) -> None:
        self._tasks: dict[object, asyncio.Task[Any] | None] = {}  # None stands for a thread
        self._on_end: Callable[[], object] | None = None
        self.is_closed = False
        """The job's function has ended before some of its steps, so no further step may begin."""

    def during(self, task: asyncio.Task[Any] | None) -> AbstractContextManager[object, None]:
        """contextmanager would assign to the exception of a step's function, which fails if that is frozen."""
        key = object()
        self._tasks[key] = task
        stack: ExitStack[None] = ExitStack()
        stack.callback(self._end, key)
        return stack

    def _end(self, key: object) -> None:
        del self._tasks[key]
        if self._on_end:
            with suppress(RuntimeError):  # the waiter's event loop is closed
                self._on_end()

    def drain(self) -> None:
        """Waits for the steps in other threads. Those of an event loop may never continue."""
        if self._tasks:
            ended: queue.SimpleQueue[None] = queue.SimpleQueue()
            self.is_closed, self._on_end = True, lambda: ended.put(None)
            while None in list(self._tasks.values()):
                ended.get()

    async def adrain(self, is_cancelled: bool) -> None:
        """Also waits for the steps in this event loop, and passes the cancellation of the job on to them."""
        if not self._tasks:
            return
        loop, ended = asyncio.get_running_loop(), asyncio.Event()
        self.is_closed, self._on_end = True, lambda: loop.call_soon_threadsafe(ended.set)
        while tasks := [task for task in list(self._tasks.values()) if task is None or task.get_loop() is loop]:
            for task in filter(None, tasks if is_cancelled else ()):
                task.cancel()
            try:
                await ended.wait()
                is_cancelled = False
            except asyncio.CancelledError:
                is_cancelled = True
            ended.clear()
