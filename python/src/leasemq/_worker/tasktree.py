"""Finds out how a job's code awaits its asyncio tasks.

asyncio has no public way to do that, so this module reads the callbacks of the tasks. If a version of Python hides
them, it finds nothing, which test_steps.py detects.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any
from weakref import WeakMethod, WeakSet

from .._job import running_job
from .steprun import running_step


class TaskTree:
    """``on_error`` gets the error and the branches of each asyncio.gather that explore has found, if that raises."""

    def __init__(self, on_error: Callable[[BaseException, list[asyncio.Future[Any]]], None]) -> None:
        self._on_error = WeakMethod(on_error)  # a cycle would keep the job's saved values in memory
        self._branches: WeakSet[asyncio.Future[Any]] = WeakSet()
        self._gathers: WeakSet[asyncio.Future[Any]] = WeakSet()
        self.has_task_group = False

    def is_in_subtask(self) -> bool:
        return any(self._callbacks_of(asyncio.current_task()))

    def explore(self) -> bool:
        """Watches the job's gathers, and reports whether the job has parallel branches."""
        if asyncio.current_task() in self._branches:  # an earlier call has seen everything that awaits it
            return True
        self._branches.clear()
        self.has_task_group = False
        futures: list[asyncio.Future[Any]] = list(asyncio.all_tasks())
        seen_callbacks = set()
        while futures:
            for callback in self._callbacks_of(future := futures.pop()):
                owner = getattr(callback, "__qualname__", "").partition(".")[0]
                if owner in ("gather", "TaskGroup", "_wait"):
                    self._branches.add(future)
                self.has_task_group |= owner == "TaskGroup"
                if owner == "gather" and callback not in seen_callbacks:
                    seen_callbacks.add(callback)
                    futures += self._watch_gather(callback)
        return bool(self._branches)

    def count_open_branches(self) -> int:
        return sum(not branch.done() for branch in self._branches)

    def report_errors(self) -> None:
        """Calls on_error now, because the code that awaits a gather runs before this object's callback."""
        for gather in [gather for gather in self._gathers if gather.done()]:
            self._report(gather)

    def _callbacks_of(self, future: object) -> Iterator[Any]:
        """Yields the callbacks that the job's code has added outside the functions of its steps."""
        job = running_job.get()
        for callback, context in getattr(future, "_callbacks", None) or ():
            if context.get(running_job) is job and context.get(running_step, (None,))[0] is not job:
                yield callback

    def _watch_gather(self, callback: Any) -> Iterator[asyncio.Future[Any]]:
        """Yields the future of the gather that has added a callback to its branches."""
        for cell in getattr(callback, "__closure__", None) or ():
            with suppress(ValueError):  # the cell is empty
                if asyncio.isfuture(gather := cell.cell_contents) and hasattr(gather, "_children"):
                    if not gather.done() and gather not in self._gathers:
                        self._gathers.add(gather)
                        gather.add_done_callback(self._report)
                    yield gather

    def _report(self, gather: Any) -> None:
        if gather not in self._gathers:
            return
        self._gathers.remove(gather)
        if not gather.cancelled() and (error := gather.exception()) and (on_error := self._on_error()):
            on_error(error, gather._children)
