"""The failures of plain run steps. A step saves those that its caller can know of, as package attempt does in Go."""

from __future__ import annotations

import asyncio
import gc
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from typing import Any, NamedTuple
from weakref import WeakSet

REACTION_SECONDS = 0.1
"""How long the code between two steps may take."""

# The marks of the failures that this branch has got, or that its creator had got before it started this branch.
_known: ContextVar[frozenset[object]] = ContextVar("leasemq_failures", default=frozenset())


class _Pending(NamedTuple):
    mark: object
    carriers: list[Any]  # the asyncio task that has failed, and then the futures that pass its outcome on
    older_tasks: WeakSet[Any]

    def has_reached(self, branch: object) -> bool:
        """Reports whether the job's function, a task that awaits the failure, or a new task can have read it."""
        if branch in self.carriers:
            return not any(map(self._holds_error, self.carriers[: self.carriers.index(branch)]))
        is_new = bool(self.carriers) and isinstance(branch, asyncio.Task) and branch not in self.older_tasks
        return (branch is None or is_new) and not any(map(self._holds_error, self.carriers))

    def _holds_error(self, future: Any) -> bool:
        if future.done():
            return bool(getattr(future, "_log_traceback", False))  # nothing has retrieved its exception
        if not isinstance(future, asyncio.Task) or getattr(future, "_fut_waiter", None) in self.carriers:
            return True
        coroutine: object = future.get_coro()
        while (
            coroutine
        ):  # a coroutine that awaits in ``finally`` or ``__aexit__`` refers to the error that it will raise
            if any(isinstance(referent, Exception) for referent in gc.get_referents(coroutine)):
                return True
            coroutine = getattr(coroutine, "cr_await", None)
        return False


def futures_of(callback: Any) -> list[asyncio.Future[Any]]:
    """Returns what a callback wakes: a task, the parent of a TaskGroup, or the future of a gather, wait or wait_for."""
    owner = getattr(callback, "__self__", None)
    candidates = [owner, getattr(owner, "_parent_task", None), *getattr(callback, "args", ())]
    for cell in getattr(callback, "__closure__", None) or ():
        with suppress(ValueError):  # the cell is empty
            candidates.append(cell.cell_contents)
    return [candidate for candidate in candidates if asyncio.isfuture(candidate)]


def _current_branch() -> object:
    with suppress(RuntimeError):  # no event loop is running
        if task := asyncio.current_task():
            return task
    return threading.get_ident()  # gevent makes this the greenlet's


class PlainFailures:
    """Any thread may use it."""

    def __init__(self) -> None:
        self._root: object = None  # the _current_branch of the job's own function
        self._lock = threading.Lock()
        self._pending: dict[str, _Pending] = {}
        self._spent: set[str] = set()  # the steps whose failure is pending or saved
        self._previous: dict[str, str] = {}  # for a repeated call, the one before it
        self._is_root_in_step = False
        self._root_step_ended_at = 0.0

    def note_root(self) -> None:
        self._root = _current_branch()

    def _branch(self) -> object:
        return None if (branch := _current_branch()) == self._root else branch

    def name_of_call(self, name: str) -> str:
        """A call after a failure is a step of its own, so that a replay repeats the same sequence."""
        call, number = name, 1
        while isinstance(call, str) and call in self._spent:
            number += 1
            previous, call = call, f"{name} (call {number})"
            self._previous[call] = previous
        return call

    def begin_step(self) -> Callable[[], None]:
        """Returns the function that ends the step."""
        if self._branch() is not None:
            return lambda: None
        self._is_root_in_step = True
        return self._end_root_step

    def _end_root_step(self) -> None:
        self._root_step_ended_at, self._is_root_in_step = time.monotonic(), False

    def must_delay_failure(self, began: float) -> bool:
        """Nothing shows whether the job's function has read a thread's error, so that error waits until it is idle."""
        if not isinstance(self._branch(), int):
            return False
        return self._is_root_in_step or time.monotonic() - max(began, self._root_step_ended_at) < REACTION_SECONDS

    def note_failure(self, name: str) -> None:
        """Is called just before the error leaves the step."""
        branch, mark = self._branch(), object()
        carriers: list[Any] = [branch] if isinstance(branch, asyncio.Task) else []
        for future in carriers:
            for callback, _ in getattr(future, "_callbacks", None) or ():
                carriers += [f for f in futures_of(callback) if f is not self._root and f not in carriers]
        with self._lock:
            self._pending[name] = _Pending(mark, carriers, WeakSet(asyncio.all_tasks() if carriers else ()))
            _known.set(_known.get().intersection(failure.mark for failure in self._pending.values()) | {mark})
        self.spend(name)

    def spend(self, name: str) -> None:
        self._spent.add(name)

    def followed_by(self, step: str, caught: str) -> list[str]:
        """Returns the failures that the caller can know of. It is handling the one that it has ``caught``."""
        if not self._pending:
            return []
        branch = self._branch()
        with self._lock:
            return [
                name
                for name, failure in self._pending.items()
                if failure.mark in _known.get()
                or name in (caught, self._previous.get(step))
                or failure.has_reached(branch)
            ]

    def note_reported(self, names: list[str], unsaved: list[str]) -> None:
        with self._lock:
            for name in names:
                self._pending.pop(name, None)
        self._spent.difference_update(unsaved)

    def release(self) -> None:
        self._root = None
        with self._lock:
            self._pending.clear()
