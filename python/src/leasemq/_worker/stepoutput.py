"""Which step a job's output belongs to. ``leasemq work`` saves it with that step, or takes it back."""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence
from contextvars import ContextVar

type Write = Callable[[Sequence[str], bool], None]
"""Writes output of the named steps. The second argument says that it is unknown whether it is theirs."""


class TryOutput:
    """The output of one call of a step's function. The threads and tasks that it has started can outlast it."""

    def __init__(self, running: set[TryOutput], step: str, is_called_by_job: bool) -> None:
        self.running, self.step = running, step
        self.is_called_by_job = is_called_by_job  # and not by a branch, or by another task or thread
        self._has_raised = False
        self._lock = threading.RLock()  # keeps output from following the line that ends the step
        running.add(self)

    def emit(self, write: Write) -> None:
        with self._lock:
            if not self._has_raised:
                write([self.step] if self in self.running else [], False)

    def end(self, has_raised: bool) -> None:
        with self._lock:
            self._has_raised = has_raised
            self.running.discard(self)


running_output: ContextVar[TryOutput | None] = ContextVar("leasemq_output", default=None)


def emit(running: set[TryOutput], is_in_job: bool, write: Write) -> None:
    """Writes output of the job whose functions are running.

    A thread without the job's context works for the only running function. While the job's own function is in that
    step, so does any task or thread, such as one that forwards the tokens of a queue.
    """
    tries = [*running]
    if (own := running_output.get()) and own.running is running:
        own.emit(write)
    elif len(tries) == 1 and (tries[0].is_called_by_job or not is_in_job):
        tries[0].emit(write)
    elif is_in_job:
        write([], False)
    else:
        write([other.step for other in tries], True)
