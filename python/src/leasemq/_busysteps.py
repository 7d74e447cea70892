"""The steps that an attempt's outcome waits for. Otherwise its retry would run them again, even at the same time."""

from __future__ import annotations

import asyncio
import queue
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, closing, suppress
from functools import partial
from typing import Any

_CHECK_INTERVAL_SECONDS = 1

type ReportWait = Callable[[float, Callable[[], object]], None]
"""Takes the seconds that a failure has waited for steps. If they have stalled, some thread calls the function."""


class StallWatch:
    """Calls ``on_stall`` in the running event loop if the job stalls before close."""

    def __init__(self, report_wait: ReportWait, on_stall: Callable[[], object]) -> None:
        self._report_wait, self._on_stall = report_wait, on_stall
        self._loop, self._began = asyncio.get_running_loop(), time.monotonic()
        self._timer = self._loop.call_later(_CHECK_INTERVAL_SECONDS, self._check)
        self._is_closed = False

    def close(self) -> None:
        self._is_closed = True
        self._timer.cancel()

    def _check(self) -> None:
        self._timer = self._loop.call_later(_CHECK_INTERVAL_SECONDS, self._check)
        self._report_wait(time.monotonic() - self._began, self._pass_to_loop)

    def _pass_to_loop(self) -> None:
        with suppress(RuntimeError):  # the event loop is closed
            self._loop.call_soon_threadsafe(self._stall)

    def _stall(self) -> None:
        if not self._is_closed:
            self._on_stall()


class BusySteps:
    """Any thread may use it."""

    def __init__(self) -> None:
        self._tasks: dict[object, asyncio.Task[Any] | None] = {}  # None stands for a thread
        self._on_end: Callable[[], object] | None = None
        self.is_closed = False
        """The job's function has ended before some of its steps, so no further step may begin."""

    def begin(self, task: asyncio.Task[Any] | None) -> Callable[[], None]:
        """Returns the function that ends the step. Only its first call counts."""
        self._tasks[key := object()] = task
        return partial(self._end, key)

    def during(self, task: asyncio.Task[Any] | None) -> AbstractContextManager[object, None]:
        """contextmanager would assign to the exception of a step's function, which fails if that is frozen."""
        stack: ExitStack[None] = ExitStack()
        stack.callback(self.begin(task))
        return stack

    def _end(self, key: object) -> None:
        self._tasks.pop(key, None)
        if self._on_end:
            with suppress(RuntimeError):  # the waiter's event loop is closed
                self._on_end()

    def _give_up(self) -> None:
        """Cancels the steps in event loops, and leaves those in threads behind."""
        for key, task in self._tasks.copy().items():
            if task:
                with suppress(RuntimeError):  # its event loop is closed
                    task.get_loop().call_soon_threadsafe(task.cancel)
            self._end(key)

    def drain(self, report_wait: ReportWait) -> None:
        """Waits for the steps in other threads. Those of an event loop may never continue."""
        if not self._tasks:
            return
        ended: queue.SimpleQueue[None] = queue.SimpleQueue()
        self.is_closed, self._on_end, began = True, lambda: ended.put(None), time.monotonic()
        while None in list(self._tasks.values()):
            try:
                ended.get(timeout=_CHECK_INTERVAL_SECONDS)
            except queue.Empty:
                report_wait(time.monotonic() - began, self._give_up)

    async def adrain(self, report_wait: ReportWait, is_cancelled: bool) -> None:
        """Also waits for the steps in this event loop, and passes the cancellation of the job on to them."""
        if not self._tasks:
            return
        loop, ended = asyncio.get_running_loop(), asyncio.Event()
        self.is_closed, self._on_end = True, lambda: loop.call_soon_threadsafe(ended.set)
        with closing(StallWatch(report_wait, self._give_up)):
            while tasks := [task for task in list(self._tasks.values()) if task is None or task.get_loop() is loop]:
                for task in filter(None, tasks if is_cancelled else ()):
                    task.cancel()
                try:
                    await ended.wait()
                    is_cancelled = False
                except asyncio.CancelledError:
                    is_cancelled = True
                ended.clear()
