"""Orders the steps of a job's asyncio tasks around a failure, as internal/work/attempt/branches.go does in Go.

A saved failure reaches the job's code only when the other branches are between steps, and they start no new step until
the code has reacted. A cancellation therefore cuts no function short. The same holds in a replay, where a branch could
otherwise overtake the failure, and run a step after its compensation.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Awaitable, Callable
from typing import Any

from .._busysteps import StallWatch
from .._children import Failed
from .._handled import REACTION_SECONDS
from .._job import running_job
from .._steps import Steps
from .steprun import running_step
from .tasktree import TaskTree

_TURNS = 16  # of the event loop, in which a branch gets from one step to the next, also through nested tasks
_REPLAY_PATIENCE_SECONDS = 3  # for stored steps, which a deployment may have removed from the code
_REPLAY_POLL_SECONDS = 0.005  # a thread can reach a stored step too


def in_branch[T](name: str, step: Callable[[], Awaitable[T]]) -> Awaitable[T]:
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
        self._num_passed = 0  # the first steps of Steps.order, for which no failure has to wait anymore
        self._num_early_failures = 0  # they wait for such steps
        self._is_reacting = False
        # Other jobs may rely on asyncio's rule that a gather cancels nothing.
        self._saves_failures = steps.retries is not None
        self._stall_watch: StallWatch | None = None
        self._next: asyncio.Handle | None = None  # what happens unless another step is called

    async def run[T](self, name: str, step: Callable[[], Awaitable[T]]) -> T:
        steps, key = self._steps, object()
        is_compensation = steps.comes_from_failure(sys.exc_info()[1])
        is_cleanup = is_compensation or isinstance(sys.exc_info()[1], asyncio.CancelledError)
        self._tree.note_step()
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
            if not is_cleanup and self._tree.is_in_spared_branch():
                raise asyncio.CancelledError
            try:
                value = await step()
            except Failed as error:
                self._saves_failures |= bool(error.error_type)
                await self._delay_failure(name, key)
                raise
            await self._delay_failure(name, key)  # some steps return their failure
            return value
        finally:
            self._replaying.discard(name)
            if self._starting and not self._may_cancel():
                self._start_steps()
            self._end(key)

    def _may_cancel(self) -> bool:
        """Reports whether the code may be about to cancel branches because of a failure."""
        has_failure = self._failed or self._num_early_failures
        return bool(has_failure or self._is_reacting or self._replaying or self._steps.unreached)

    def _must_wait(self, name: str) -> bool:
        if not self._may_cancel() or self._steps.is_stored(name):
            return False
        if self._is_reacting or self._has_other_steps() or self._tree.explore():
            return True
        return self._may_compensate() and asyncio.current_task() is not self._steps.root

    def _may_compensate(self) -> bool:
        return self._saves_failures or self._steps.has_saved_failure

    def _has_other_steps(self) -> bool:
        return len(self._busy) > 1 or bool(self._failed or self._starting or self._num_early_failures)

    async def _delay_failure(self, name: str, key: object) -> None:
        """If the step has failed, waits until the other branches are between steps."""
        if not self._steps.is_unhandled(name):
            return
        order = self._steps.order if self._may_compensate() else []
        num_earlier = order.index(name) if name in order else len(order)
        is_early = not self._has_passed(num_earlier) and self._tree.has_other_tasks()
        is_parallel = is_early or self._has_other_steps()
        if is_parallel or self._tree.is_in_subtask():
            is_parallel |= self._tree.explore()
        if not is_parallel:
            return
        with self._steps.hiding_failure(name):
            if is_early:
                await self._await_earlier_steps(num_earlier, key)
            self._failed[name] = may_raise = self._loop.create_future()
            self._end(key)
            await may_raise
        self._steps.check()

    def _has_passed(self, count: int) -> bool:
        while self._num_passed < count and self._steps.has_begun(self._steps.order[self._num_passed]):
            self._num_passed += 1
        return self._num_passed >= count

    async def _await_earlier_steps(self, count: int, key: object) -> None:
        """Waits for the replay of what was stored before a failure, so that the code knows what it has to undo."""
        self._num_early_failures += 1
        self._end(key)
        try:
            num_passed, passed_at = self._num_passed, self._loop.time()
            while not self._has_passed(count) and not self._steps.is_stopped:
                if self._num_passed > num_passed:
                    num_passed, passed_at = self._num_passed, self._loop.time()
                elif self._loop.time() - passed_at >= _REPLAY_PATIENCE_SECONDS:
                    # Each later failure could wait as long, for example if they share a lock with those steps.
                    self._num_passed = len(self._steps.order)
                await asyncio.sleep(_REPLAY_POLL_SECONDS)
        finally:
            self._num_early_failures -= 1
            self._begin(key)

    def _abandon(self, error: BaseException, branches: list[asyncio.Future[Any]]) -> None:
        """Makes a gather that has raised Failed cancel its branches, which would go on beside the compensation."""
        if self._saves_failures and self._steps.comes_from_saved_failure(error):
            self._abandoned += branches
            self._is_reacting = True
            self._cancel_next()
            self._watch_for_rest()

    def _begin(self, key: object) -> None:
        self._busy.add(key)
        self._watch_for_stall()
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
            self._tree.cancel(self._abandoned.pop())
        self._watch_for_stall()
        if not self._busy and not self._next and (self._failed or self._starting or self._is_reacting):
            self._after_turns(self._on_rest)

    def _watch_for_stall(self) -> None:
        is_waiting = self._busy and (self._failed or self._starting or self._abandoned)
        if is_waiting and not self._stall_watch:
            self._stall_watch = StallWatch(self._report_wait, self._ignore_busy_steps)
        elif not is_waiting and self._stall_watch:
            self._stall_watch.close()
            self._stall_watch = None

    def _report_wait(self, seconds: float, on_stall: Callable[[], object]) -> None:
        if not all(waiter.done() for waiter in (*self._failed.values(), *self._starting, *self._abandoned)):
            self._steps.report_wait(seconds, on_stall, may_compensate=bool(self._failed or self._abandoned))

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
            delay = REACTION_SECONDS if self._listed and not are_all_waiting else 0
            self._next = self._loop.call_later(delay, self._after_turns, self._raise_failures)
        elif self._num_early_failures:
            self._next = None
        elif self._steps.unreached and not self._steps.is_stopped:
            self._next = self._loop.call_later(_REPLAY_PATIENCE_SECONDS, self._after_turns, self._start_steps)
        else:
            self._next = self._loop.call_later(REACTION_SECONDS, self._after_turns, self._start_steps)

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
