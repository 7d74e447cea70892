"""Orders the steps of a job's asyncio tasks around a failure, as internal/steps/attempt/branches.go does in Go.

A failure reaches the job's code only when the other branches are between steps, and they start no new step until the
code has reacted. A cancellation therefore cuts no function short. The same holds in a replay, where a branch could
otherwise overtake the failure, and run a step after its compensation.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from typing import Any, TypeVar

from .._children import Failed
from .._job import running_job
from .._steps import Steps
from .steprun import running_step
from .tasktree import TaskTree

_T = TypeVar("_T")

_TURNS = 16  # of the event loop, in which a branch gets from one step to the next, also through nested tasks
_REACTION_SECONDS = 0.1
_REPLAY_PATIENCE_SECONDS = 3  # for stored steps, which a deployment may have removed from the code
_SIBLING_PATIENCE_SECONDS = 60  # after a failure that is not saved, because a sibling may run until it is cancelled


def in_branch(name: str, step: Callable[[], Awaitable[_T]]) -> Awaitable[_T]:
    """Runs the asynchronous form of a step."""
    job = running_job.get()
    if not job or not (steps := job._link.steps) or running_step.get()[0] is job or not isinstance(name, str):
        return step()  # the step itself reports the mistake, if it is one
    steps.check()
    if (loop := asyncio.get_running_loop()) not in steps.branches:
        steps.branches[loop] = Branches(steps, loop)
    branches: Branches = steps.branches[loop]
    return branches.run(name, step)


class Branches:
    """The steps of one attempt in one event loop."""

    def __init__(self, steps: Steps, loop: asyncio.AbstractEventLoop) -> None:
        self._steps, self._loop = steps, loop
        self._tree = TaskTree(self._abandon)
        # None if the job has no stored steps
        self._listed = asyncio.wrap_future(listing) if (listing := steps.list_saved()) else None
        self._busy: set[object] = set()  # the steps in progress
        self._failed: dict[str, asyncio.Future[None]] = {}  # the steps whose failure waits for those
        self._replaying: set[str] = set()  # the steps in progress that were in Steps.unreached
        self._starting: list[asyncio.Future[None]] = []  # the new steps that wait for the code's reaction
        self._abandoned: list[asyncio.Future[Any]] = []  # the branches to cancel when no step is in progress
        self._is_reacting = False
        # Other jobs may rely on asyncio's rule that a gather cancels nothing.
        self._saves_failures = steps.retries is not None
        self._next: asyncio.Handle | None = None  # what happens unless another step is called

    async def run(self, name: str, step: Callable[[], Awaitable[_T]]) -> _T:
        steps, key = self._steps, object()
        is_compensation = steps.comes_from_failure(sys.exc_info()[1])
        if self._is_reacting and not self._busy:
            self._tree.report_errors()
        self._begin(key)
        try:
            if self._listed and not self._listed.done():
                await asyncio.shield(self._listed)
            if name in steps.unreached:
                self._replaying.add(name)
            elif not is_compensation and self._must_wait(name):
                self._starting.append(may_start := self._loop.create_future())
                self._end(key)
                with steps.delaying(name):
                    await may_start
                self._begin(key)
            try:
                value = await step()
            except Exception as error:
                self._saves_failures |= isinstance(error, Failed) and bool(error.error_type)
                await self._delay_failure(name, key, is_saved=isinstance(error, Failed))
                raise
            await self._delay_failure(name, key, is_saved=True)  # some steps return their failure
            return value
        finally:
            self._replaying.discard(name)
            if self._starting and not self._may_cancel():
                self._start_steps()
            self._end(key)

    def _may_cancel(self) -> bool:
        """Reports whether the code may be about to cancel branches because of a failure."""
        return bool(self._failed or self._is_reacting or self._replaying or self._steps.unreached)

    def _must_wait(self, name: str) -> bool:
        if not self._may_cancel() or self._steps.is_stored(name):
            return False
        return self._is_reacting or self._has_other_steps() or self._tree.explore()

    def _has_other_steps(self) -> bool:
        return len(self._busy) > 1 or bool(self._failed or self._starting)

    async def _delay_failure(self, name: str, key: object, is_saved: bool) -> None:
        """If the step has failed, waits until the other branches are between steps."""
        if not self._steps.is_unhandled(name) or not (self._has_other_steps() or self._tree.is_in_subtask()):
            return
        is_parallel = self._tree.explore() or self._has_other_steps()
        if not (is_parallel if is_saved else self._tree.has_task_group):
            return
        self._failed[name] = may_raise = self._loop.create_future()
        self._end(key)
        limit = None if is_saved else self._loop.call_later(_SIBLING_PATIENCE_SECONDS, self._ignore_busy_steps)
        try:
            with self._steps.hiding_failure(name):
                await may_raise
        finally:
            if limit:
                limit.cancel()
        if is_saved:
            self._steps.check()

    def _abandon(self, error: BaseException, branches: list[asyncio.Future[Any]]) -> None:
        """Makes a gather that has raised Failed cancel its branches, which would go on beside the compensation."""
        if self._saves_failures and self._steps.comes_from_saved_failure(error):
            self._abandoned += branches
            self._is_reacting = True
            self._cancel_next()
            self._watch_for_rest()

    def _begin(self, key: object) -> None:
        self._busy.add(key)
        self._cancel_next()

    def _cancel_next(self) -> None:
        if self._next:
            self._next.cancel()
            self._next = None

    def _end(self, key: object) -> None:
        self._busy.discard(key)
        self._watch_for_rest()

    def _watch_for_rest(self) -> None:
        while self._abandoned and not self._busy:
            self._abandoned.pop().cancel()
        if not self._busy and not self._next and (self._failed or self._starting or self._is_reacting):
            self._after_turns(self._on_rest)

    def _ignore_busy_steps(self) -> None:
        self._busy.clear()
        self._watch_for_rest()

    def _after_turns(self, action: Callable[[], None], turns: int = _TURNS) -> None:
        """A timer needs these turns too, because a loop that was blocked runs all of its due timers at once."""
        if turns:
            self._next = self._loop.call_soon(self._after_turns, action, turns - 1)
        else:
            action()

    def _on_rest(self) -> None:
        if self._failed:  # a branch that is outside steps may still have stored ones to replay
            are_all_waiting = self._tree.count_open_branches() == len(self._failed) + len(self._starting)
            delay = _REACTION_SECONDS if self._listed and not are_all_waiting else 0
            self._next = self._loop.call_later(delay, self._after_turns, self._raise_failures)
        elif self._steps.unreached and not self._steps.is_stopped:
            self._next = self._loop.call_later(_REPLAY_PATIENCE_SECONDS, self._after_turns, self._start_steps)
        else:
            self._next = self._loop.call_later(_REACTION_SECONDS, self._after_turns, self._start_steps)

    def _raise_failures(self) -> None:
        failed, self._failed, self._is_reacting = self._failed, {}, True
        _wake([failed[name] for name in sorted(failed)])  # every replay must raise the same one first
        self._after_turns(self._on_rest)

    def _start_steps(self) -> None:
        self._cancel_next()
        starting, self._starting, self._is_reacting = self._starting, [], False
        if not all(waiter.cancelled() for waiter in starting):
            self._steps.unreached.clear()
        _wake(starting)


def _wake(waiters: list[asyncio.Future[Any]]) -> None:
    for waiter in waiters:
        if not waiter.cancelled():
            waiter.set_result(None)
