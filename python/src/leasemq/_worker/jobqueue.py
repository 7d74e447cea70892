"""The jobs that wait for the threads of a handler."""

from __future__ import annotations

import queue
import threading
import time
from collections import deque
from collections.abc import Iterator

from .._app import Batch
from .call import Attempt


class JobQueue:
    """Hands out one job at a time. There are as many threads as jobs, so no job waits for long."""

    def __init__(self) -> None:
        self._jobs: queue.SimpleQueue[list[Attempt]] = queue.SimpleQueue()  # gevent replaces this attribute

    def put(self, attempt: Attempt) -> None:
        self._jobs.put([attempt])

    def calls(self) -> Iterator[list[Attempt]]:
        """Yields the jobs of one thread. After close, it ends in one thread."""
        return iter(self._jobs.get, [])

    def close(self) -> None:
        self._jobs.put([])


class BatchQueue:
    """Collects jobs into batches."""

    def __init__(self, batch: Batch) -> None:
        self._batch = batch
        self._collecting = threading.Lock()  # threads that collected side by side would each get a small batch
        self._changed = threading.Condition()
        self._jobs: deque[Attempt] = deque()
        self._isolated: deque[Attempt] = deque()
        self._is_due = False
        self._closed = False

    def put(self, attempt: Attempt) -> None:
        with self._changed:
            self._jobs.append(attempt)
            if len(self._jobs) in (1, self._batch.size):
                self._changed.notify()

    def put_back(self, attempts: list[Attempt]) -> None:
        """Returns jobs whose batch has not started. They have waited already, so the next batch is due at once."""
        with self._changed:
            for attempt in reversed(attempts):
                (self._isolated if attempt.is_isolated else self._jobs).appendleft(attempt)
                self._is_due |= not attempt.is_isolated
            self._changed.notify()

    def isolate(self, attempts: list[Attempt]) -> None:
        """Makes each job a batch of its own, ahead of all other jobs."""
        with self._changed:
            for attempt in attempts:
                attempt.is_isolated = True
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

    def remove_all(self) -> list[Attempt]:
        """Removes the jobs that are waiting, and returns them."""
        with self._changed:
            waiting = [*self._isolated, *self._jobs]
            self._isolated.clear()
            self._jobs.clear()
        return waiting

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
                    return _as_batch([self._isolated.popleft()])
                if not self._jobs:
                    deadline = None
                    self._changed.wait()
                    continue
                now = time.monotonic()
                deadline = deadline or now + self._batch.wait_seconds
                if len(self._jobs) >= self._batch.size or now >= deadline or self._is_due:
                    self._is_due = False
                    return _as_batch([self._jobs.popleft() for _ in range(min(len(self._jobs), self._batch.size))])
                self._changed.wait(deadline - now)
            return []

    def close(self) -> None:
        with self._changed:
            self._closed = True
            self._changed.notify()


def _as_batch(attempts: list[Attempt]) -> list[Attempt]:
    """Runs under the queue's lock, so that a job which BatchQueue.remove does not find knows its batch."""
    for attempt in attempts:
        attempt.batch = attempts
    return attempts
