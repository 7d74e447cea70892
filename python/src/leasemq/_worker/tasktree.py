"""Finds out how a job's code awaits its asyncio tasks.

asyncio has no public way to do that, so this module reads the callbacks of the tasks. If a version of Python hides
them, it finds nothing, which test_steps.py detects.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextvars import Context
from typing import Any
from weakref import WeakMethod, WeakSet

from .._handled import futures_of
from .._job import running_job
from .steprun import running_step


class TaskTree:
    """``on_error`` gets the error and the branches of each asyncio.gather that explore has found, if that raises."""

    def __init__(self, on_error: Callable[[BaseException, list[asyncio.Future[Any]]], None]) -> None:
        self._on_error = WeakMethod(on_error)  # a cycle would keep the job's saved values in memory
        self._branches: WeakSet[asyncio.Future[Any]] = WeakSet()
        self._gathers: WeakSet[asyncio.Future[Any]] = WeakSet()
        self._with_steps: WeakSet[asyncio.Future[Any]] = WeakSet()
        self._spared: WeakSet[asyncio.Future[Any]] = WeakSet()

    def note_step(self) -> None:
        if task := asyncio.current_task():
            self._with_steps.add(task)

    def cancel(self, branch: asyncio.Future[Any]) -> None:
        """Spares a branch that is or awaits a task which other jobs may share; see is_in_spared_branch."""
        if self._is_private(branch):
            branch.cancel()
        elif not branch.done():
            self._spared.add(branch)

    def _is_private(self, future: Any) -> bool:
        if hasattr(future, "_children"):
            return all(child.done() or self._is_private(child) for child in future._children)
        is_made_by_gather = not getattr(future, "_log_destroy_pending", True)
        if not is_made_by_gather and future not in self._with_steps:
            return False
        awaited = _awaited_by(future)
        return not (isinstance(awaited, asyncio.Task) or hasattr(awaited, "_children")) or self._is_private(awaited)

    def is_in_spared_branch(self) -> bool:
        """Reports whether a branch that cancel has spared is the current task, or awaits it."""
        futures: list[Any] = [asyncio.current_task()] if self._spared else []
        for future in futures:
            if future in self._spared:
                return True
            for callback in self._callbacks_of(future):
                futures += [waiter for waiter in futures_of(callback) if waiter not in futures]
        return False

    def has_other_tasks(self) -> bool:
        """Reports whether another task of the job waits for something or, from Python 3.12 on, is about to run."""
        return any(
            any(self._callbacks_of(getattr(task, "_fut_waiter", None)))
            or (hasattr(task, "get_context") and _is_job_code(task.get_context()))
            for task in asyncio.all_tasks() - {asyncio.current_task()}
        )

    def is_in_subtask(self) -> bool:
        return any(self._callbacks_of(asyncio.current_task()))

    def explore(self) -> bool:
        """Watches the job's gathers, and reports whether the job has parallel branches."""
        if asyncio.current_task() in self._branches:  # an earlier call has seen everything that awaits it
            return True
        self._branches.clear()
        futures: list[asyncio.Future[Any]] = list(asyncio.all_tasks())
        seen_callbacks = set()
        while futures:
            for callback in self._callbacks_of(future := futures.pop()):
                owner = getattr(callback, "__qualname__", "").partition(".")[0]
                if owner in ("gather", "TaskGroup", "_wait"):
                    self._branches.add(future)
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
        for callback, context in getattr(future, "_callbacks", None) or ():
            if _is_job_code(context):
                yield callback

    def _watch_gather(self, callback: Any) -> Iterator[asyncio.Future[Any]]:
        """Yields the future of the gather that has added a callback to its branches."""
        for gather in futures_of(callback):
            if hasattr(gather, "_children"):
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


def _is_job_code(context: Context) -> bool:
    """Reports whether a context belongs to the current job, outside the functions of its steps."""
    job = running_job.get()
    return context.get(running_job) is job and context.get(running_step, (None,))[0] is not job


def _awaited_by(task: Any) -> object:
    """Returns the future to which a task passes on its cancellation."""
    coroutine = getattr(task, "_coro", None)
    while frame := getattr(coroutine, "cr_frame", None):
        # Before Python 3.12, wait_for awaits a future of its own, and cancels its argument itself.
        is_wait_for = frame.f_code.co_name == "wait_for" and frame.f_globals is vars(asyncio.tasks)
        if is_wait_for and asyncio.isfuture(argument := frame.f_locals.get("fut")):
            return argument
        coroutine = getattr(coroutine, "cr_await", None)
    return getattr(task, "_fut_waiter", None)
