"""The asyncio tasks that wait for their branch to stop. _owntasks.py says why, and decides which tasks must."""

import asyncio
from collections.abc import Callable, Generator
from contextlib import suppress
from functools import partial
from typing import Any

from ._branches import Branch, current_task
from ._busysteps import BusySteps

type _Wake = Callable[[dict[str, Any]], None]
type _Held = dict[object, _Wake]  # by task


class HeldTasks:
    """Any thread may use it."""

    def __init__(self, busy: BusySteps) -> None:
        self._busy = busy
        self._held: dict[Branch, dict[asyncio.AbstractEventLoop, _Held]] = {}

    def wait(self, branch: Branch, loop: asyncio.AbstractEventLoop) -> Generator[Callable[[_Wake], None], Any]:
        """This Exchange ends when the tasks of a branch have no more steps to begin. One count of turns serves all."""
        held, task = self._held.setdefault(branch, {}).setdefault(loop, {}), current_task()

        def join(wake: _Wake) -> None:
            held[task] = wake
            if branch.stop:
                _release(branch, held)
            elif len(held) == 1:
                self._busy.call_when_quiet(branch, loop, partial(_release, branch, held))

        try:
            yield join
        finally:
            held.pop(task, None)

    def release(self, branch: Branch) -> None:
        """Ends the waits of a branch that has been stopped."""
        for held in self._held.get(branch, {}).copy().values():
            _release(branch, held)


def _release(branch: Branch, held: _Held) -> None:
    """Stops a branch, unless its code has cancelled all held tasks."""
    with suppress(KeyError):  # another thread has taken the last
        while held:
            _, wake = held.popitem()
            branch.stop = branch.stop or branch.tasks.stop
            wake({})
