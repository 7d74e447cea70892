"""The jobs that wait for the threads of a handler."""

from __future__ import annotations

import queue
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from functools import partial

from .._app import Batch
from .call import Attempt

_QUICK_SECONDS = 0.00005  # about what it costs to pass a job to another thread
_LEND_AFTER_JOBS = 64
_WATCH_SECONDS = 0.002


class _Loan:
    """The right of one handler thread to read the input. ``read`` returns False when the input has ended."""

    def __init__(self, read: Callable[[], bool]) -> None:
        self.read = read
        self.reading = threading.Lock()  # guards jobs and the calls of read
        self.active = True
        self.jobs: deque[list[Attempt]] = deque()  # those that the borrower has read and not started
        self.started = 0
        self.excess_seconds = 0.0  # by how much the latest calls were slower than quick ones


class JobQueue:
    """Hands out one job at a time. There are as many threads as jobs, so no job waits for long.

    Waking a thread, which then competes for the GIL, costs more than a quick job. While the jobs are quick, the reader
    therefore lends the input to one handler thread, which reads jobs and runs them one after the other. The reader
    takes the input and the unstarted jobs back when the calls have become slower, or when no job has started for
    _WATCH_SECONDS. A slow call therefore delays other jobs and lines by at most twice that time.
    """

    def __init__(self) -> None:
        self._jobs: queue.SimpleQueue[list[Attempt] | _Loan] = queue.SimpleQueue()  # gevent replaces this attribute
        self._loan: _Loan | None = None
        self._quick_jobs = 0  # quick calls less slower ones, since the last loan

    def put(self, attempt: Attempt) -> None:
        if self._loan:
            self._loan.jobs.append([attempt])
        else:
            self._jobs.put([attempt])

    def note_call(self, seconds: float) -> None:
        """Records how long a handler has run. It needs no lock, because a lost update only shifts a loan."""
        if loan := self._loan:
            if seconds > _QUICK_SECONDS or loan.excess_seconds > 0:
                loan.excess_seconds += seconds - _QUICK_SECONDS
        elif seconds < _QUICK_SECONDS:
            self._quick_jobs += 1
        else:  # a quick call can look a little slow because it has waited for the GIL
            self._quick_jobs = max(self._quick_jobs - 1, 0) if seconds < _WATCH_SECONDS else 0

    def lend_if_quick(self, read: Callable[[], bool]) -> None:
        """Has a handler thread call ``read`` for as long as that is faster. No such call outlasts this one."""
        if self._quick_jobs < _LEND_AFTER_JOBS:
            return
        self._loan = loan = _Loan(read)
        self._jobs.put(loan)
        started = -1
        while loan.started > started and loan.excess_seconds < _WATCH_SECONDS:
            started = loan.started
            time.sleep(_WATCH_SECONDS)
        loan.active = False
        with loan.reading:
            self._loan, self._quick_jobs = None, 0
            while loan.jobs:
                self._jobs.put(loan.jobs.popleft())

    def calls(self) -> Iterator[list[Attempt]]:
        """Yields the jobs of one thread. After close, it ends in one thread."""
        while entry := self._jobs.get():
            if isinstance(entry, _Loan):
                yield from iter(partial(_take_borrowed, entry), [])
            else:
                yield entry
            del entry  # an idle thread must not keep the bodies

    def close(self) -> None:
        self._jobs.put([])


def _take_borrowed(loan: _Loan) -> list[Attempt]:
    """Returns the borrower's next job, or none if the loan has ended."""
    with loan.reading:
        while loan.active:
            if loan.jobs:
                loan.started += 1
                return loan.jobs.popleft()
            if not loan.read():
                break
    return []


class BatchQueue:
    """Collects jobs into batches."""

    def __init__(self, batch: Batch) -> None:
        self._batch = batch
        self._collecting = threading.Lock()  # threads that collected side by side would each get a small batch
        self._changed = threading.Condition()
        self._jobs: deque[Attempt] = deque()
        self._isolated: deque[Attempt] = deque()
        self._closed = False

    def put(self, attempt: Attempt) -> None:
        with self._changed:
            self._jobs.append(attempt)
            if len(self._jobs) in (1, self._batch.size):
                self._changed.notify()

    def isolate(self, attempts: list[Attempt]) -> None:
        """Makes each job a batch of its own, ahead of all other jobs."""
        with self._changed:
            self._isolated += attempts
            self._changed.notify()

    def remove(self, attempt: Attempt) -> bool:
        """Removes a job, and reports whether it was still waiting."""
        with self._changed:
            for jobs in (self._jobs, self._isolated):
                if attempt in jobs:
                    jobs.remove(attempt)
                    return True
        return False

    def calls(self) -> Iterator[list[Attempt]]:
        """Yields the batches of one thread, until close."""
        return iter(self._take, [])

    def _take(self) -> list[Attempt]:
        """Waits for a batch. After close, it returns no jobs.

        The wait does not include the time for which the thread was busy. The jobs that replace the previous batch
        arrive only after its outcomes, so one small batch would otherwise keep all later batches small.
        """
        with self._collecting, self._changed:
            deadline = None
            while not self._closed:
                if self._isolated:
                    return [self._isolated.popleft()]
                if not self._jobs:
                    deadline = None
                    self._changed.wait()
                    continue
                now = time.monotonic()
                deadline = deadline or now + self._batch.wait_seconds
                if len(self._jobs) >= self._batch.size or now >= deadline:
                    return [self._jobs.popleft() for _ in range(min(len(self._jobs), self._batch.size))]
                self._changed.wait(deadline - now)
            return []

    def close(self) -> None:
        with self._changed:
            self._closed = True
            self._changed.notify()
