"""The steps in progress. A failure and the attempt's outcome wait for them, so that they are saved and not repeated."""

import asyncio
import queue
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from ._branches import Branch

_REPORT_INTERVAL_SECONDS = 1
# The end of a step takes two or three turns of the event loop to pass each gather, TaskGroup or lock around it.
_QUIET_TURNS = 30

type ReportWait = Callable[[float, Callable[[], object]], None]
"""Takes the seconds that an outcome has waited for steps. If they have stalled, some thread calls the function."""


class _Tally:
    """The steps of a branch, with those of the branches within it."""

    def __init__(self) -> None:
        self.num_busy: dict[asyncio.AbstractEventLoop | None, int] = {}  # None stands for threads; no count is 0
        self.num_begun = 0
        self.waiters: list[tuple[asyncio.AbstractEventLoop | None, Callable[[], object]]] = []

    def has_any(self, loop: asyncio.AbstractEventLoop | None) -> bool:
        return None in self.num_busy or loop in self.num_busy


class _Step(NamedTuple):
    tallies: list[_Tally]
    task: asyncio.Task[Any] | None  # None stands for a thread


class BusySteps:
    """Any thread may use it."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._steps: dict[object, _Step] = {}
        self._tallies: defaultdict[Branch, _Tally] = defaultdict(_Tally)
        self.is_closed = False
        """The job's function has ended before some of its steps, so no further step may begin."""

    def begin(self, branch: Branch, task: asyncio.Task[Any] | None) -> Callable[[], None]:
        """Returns the function that ends the step. Only its first call counts."""
        loop = task.get_loop() if task else None
        with self._lock:
            tallies = [self._tallies[outer] for outer in branch.and_ancestors()]
            self._steps[key := object()] = _Step(tallies, task)
            for tally in tallies:
                tally.num_busy[loop] = tally.num_busy.get(loop, 0) + 1
                tally.num_begun += 1
        return partial(self._end, key)

    def _end(self, key: object) -> None:
        woken: list[tuple[_Tally, asyncio.AbstractEventLoop | None, Callable[[], object]]] = []
        with self._lock:
            if not (step := self._steps.pop(key, None)):
                return
            loop = step.task.get_loop() if step.task else None
            for tally in step.tallies:
                tally.num_busy[loop] -= 1
                if not tally.num_busy[loop]:
                    del tally.num_busy[loop]
                    woken += ((tally, *waiter) for waiter in tally.waiters)
                    tally.waiters.clear()
        for waiter in woken:
            self._call_when_idle(*waiter)

    def _tally(self, branch: Branch) -> _Tally:
        with self._lock:
            return self._tallies[branch]

    def has_any(self, branch: Branch, loop: asyncio.AbstractEventLoop | None) -> bool:
        """Counts the steps of threads and of one event loop. Those of another loop may never continue."""
        return self._tally(branch).has_any(loop)

    def has_any_in_tasks(self, branch: Branch) -> bool:
        return any(self._tally(branch).num_busy.copy())

    def call_when_idle(
        self, branch: Branch, loop: asyncio.AbstractEventLoop | None, wake: Callable[[], object]
    ) -> None:
        self._call_when_idle(self._tally(branch), loop, wake)

    def _call_when_idle(
        self, tally: _Tally, loop: asyncio.AbstractEventLoop | None, wake: Callable[[], object]
    ) -> None:
        with self._lock:
            if tally.has_any(loop):
                tally.waiters.append((loop, wake))
                return
        with suppress(RuntimeError):  # the waiter's event loop is closed
            wake()

    def call_when_quiet(self, branch: Branch, loop: asyncio.AbstractEventLoop, wake: Callable[[], object]) -> None:
        """Like call_when_idle, but also lets the tasks run that the end of the last step has made ready."""
        tally = self._tally(branch)

        def start() -> None:
            loop.call_soon_threadsafe(count_down, _QUIET_TURNS, tally.num_begun)

        def count_down(num_turns: int, num_begun: int) -> None:
            if tally.num_begun != num_begun or tally.has_any(loop):
                self._call_when_idle(tally, loop, start)
            elif num_turns:
                loop.call_soon(count_down, num_turns - 1, num_begun)
            else:
                wake()

        self._call_when_idle(tally, loop, start)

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
