"""The steps in progress. A failure and the attempt's outcome wait for them, so that they are saved and not repeated."""

import asyncio
import queue
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from ._branches import Branch

_REPORT_INTERVAL_SECONDS = 1

type ReportWait = Callable[[float, Callable[[], object]], None]
"""Takes the seconds that an outcome has waited for steps. If they have stalled, some thread calls the function."""


class _Step(NamedTuple):
    branch: Branch
    task: asyncio.Task[Any] | None  # None stands for a thread


class BusySteps:
    """Any thread may use it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._steps: dict[object, _Step] = {}
        self._waiters: list[tuple[Branch, asyncio.AbstractEventLoop | None, Callable[[], object]]] = []
        self.is_closed = False
        """The job's function has ended before some of its steps, so no further step may begin."""

    def begin(self, branch: Branch, task: asyncio.Task[Any] | None) -> Callable[[], None]:
        """Returns the function that ends the step. Only its first call counts."""
        with self._lock:
            self._steps[key := object()] = _Step(branch, task)
        return partial(self._end, key)

    def _end(self, key: object) -> None:
        with self._lock:
            self._steps.pop(key, None)
            waiters, self._waiters = self._waiters, []
        for waiter in waiters:
            self.call_when_idle(*waiter)

    def has_any(self, branch: Branch, loop: asyncio.AbstractEventLoop | None) -> bool:
        """Counts the steps of threads and of one event loop. Those of another loop may never continue."""
        return any(
            branch in step.branch.and_ancestors() and (step.task is None or step.task.get_loop() is loop)
            for step in self._steps.copy().values()
        )

    def call_when_idle(
        self, branch: Branch, loop: asyncio.AbstractEventLoop | None, wake: Callable[[], object]
    ) -> None:
        with self._lock:
            if self.has_any(branch, loop):
                self._waiters.append((branch, loop, wake))
                return
        with suppress(RuntimeError):  # the waiter's event loop is closed
            wake()

    def _cancel_tasks(self) -> None:
        for step in self._steps.copy().values():
            if step.task:
                with suppress(RuntimeError):  # its event loop is closed
                    step.task.get_loop().call_soon_threadsafe(step.task.cancel)

    def _give_up(self) -> None:
        """Cancels the steps in event loops, and leaves those in threads behind."""
        self._cancel_tasks()
        for key in self._steps.copy():
            self._end(key)

    def drain(self, root: Branch, report_wait: ReportWait) -> None:
        """Waits for the steps in other threads, until the job stalls."""
        if not self._steps:
            return
        ended: queue.SimpleQueue[None] = queue.SimpleQueue()
        self.is_closed, began = True, time.monotonic()
        self.call_when_idle(root, None, partial(ended.put, None))
        while True:
            with suppress(queue.Empty):
                return ended.get(timeout=_REPORT_INTERVAL_SECONDS)
            report_wait(time.monotonic() - began, self._give_up)

    async def adrain(self, root: Branch, report_wait: ReportWait, is_cancelled: bool) -> None:
        """Also waits for the steps in this event loop, and passes the cancellation of the job on to them."""
        if not self._steps:
            return
        loop, ended = asyncio.get_running_loop(), asyncio.Event()
        self.is_closed, began = True, time.monotonic()
        self.call_when_idle(root, loop, partial(loop.call_soon_threadsafe, ended.set))
        if is_cancelled:
            self._cancel_tasks()
        while not ended.is_set():
            try:
                await asyncio.wait_for(ended.wait(), _REPORT_INTERVAL_SECONDS)
            except TimeoutError:
                report_wait(time.monotonic() - began, self._give_up)
            except asyncio.CancelledError:
                self._cancel_tasks()
