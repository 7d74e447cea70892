"""The failures of plain run steps, which the next step of their branch saves, as package attempt does in Go."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple


class _Pending(NamedTuple):
    branch: object  # None for the job's own function
    is_beside_other_side: bool  # a step was in progress in the job's function if this is a branch, or the reverse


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
        self._busy: list[object] = []  # the branches that are in a step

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
        self._busy.append(branch := self._branch())
        return partial(self._busy.remove, branch)

    def note_failure(self, name: str) -> None:
        branch = self._branch()
        with self._lock:
            self._pending[name] = _Pending(branch, any((b is None) != (branch is None) for b in self._busy.copy()))
        self.spend(name)

    def spend(self, name: str) -> None:
        self._spent.add(name)

    def followed_by(self, step: str, caught: str) -> list[str]:
        """Returns the failures that the caller knows of: its own, the one that it has ``caught``, and those that cross
        between the job's function and a branch while the receiving side has no step in progress.
        """
        if not self._pending:
            return []
        branch = self._branch()
        with self._lock:
            return [
                name
                for name, failure in self._pending.items()
                if failure.branch == branch
                or name in (caught, self._previous.get(step))
                or (None in (branch, failure.branch) and not failure.is_beside_other_side)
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


def qualified_name(kind: type) -> str:
    return kind.__qualname__ if kind.__module__ == "builtins" else f"{kind.__module__}.{kind.__qualname__}"


def with_original_class(failed: Exception, error_type: str, text: str) -> Exception:
    """Makes a saved failure an instance of its original class too, so that the same ``except`` catches its replay."""
    seen, classes = set(), [Exception]
    while classes:
        if (kind := classes.pop()) in seen or issubclass(kind, type(failed)):
            continue
        if qualified_name(kind) == error_type:
            with suppress(Exception):  # the class cannot be extended, or not be created without arguments
                both: type[Exception] = type(kind.__name__, (type(failed), kind), {"__str__": Exception.__str__})
                error = both.__new__(both)
                error.args = (text,)
                vars(error).update(vars(failed))
                return error
        seen.add(kind)
        classes += type.__subclasses__(kind)
    return failed
