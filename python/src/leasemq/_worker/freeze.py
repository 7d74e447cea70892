"""Keeps a process that resumes from a freeze from starting jobs that were cancelled meanwhile.

``leasemq work`` passes no new job on until it has caught up with the broker. This module does the same for the jobs
that the process already has. client/session_freeze.go has the same times.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable

from .call import Attempt

_MIN_FREEZE_SECONDS = 0.5
TICK_SECONDS = _MIN_FREEZE_SECONDS / 2


class FreezeGate:
    """It closes when the process has not run for half a second, and opens at the reply to a later sync line.

    A call that holds the GIL for as long closes it too, but ``leasemq work`` then replies at once. Such calls may
    follow each other, so a job that has waited for one reply never waits for another.
    """

    def __init__(self, write_sync: Callable[[], None]) -> None:
        self._write_sync = write_sync
        self._lock = threading.Lock()
        self._ran_at = time.monotonic()
        self._missing_replies = 0  # 2 if another freeze has followed the unanswered sync line
        self._held: dict[int, Attempt] = {}

    def is_open(self) -> bool:
        """Checks the clock itself, because a job's thread may resume before the next tick."""
        if time.monotonic() - self._ran_at >= TICK_SECONDS:
            self.note_running()
        return not self._missing_replies

    def note_running(self) -> None:
        """Must be called every TICK_SECONDS."""
        with self._lock:
            now, was_open = time.monotonic(), not self._missing_replies
            if has_frozen := now - self._ran_at >= _MIN_FREEZE_SECONDS:
                self._missing_replies = 1 if was_open else 2
            self._ran_at = now
        if has_frozen and was_open:
            self._write_sync()

    def hold(self, attempt: Attempt) -> bool:
        """Keeps a job for note_synced. Returns False if the gate is open, or the job has to stop."""
        with self._lock:
            if not self._missing_replies or attempt.cause or attempt.is_withdrawn:
                return False
            self._held[attempt.number] = attempt
        return True

    def remove(self, attempt: Attempt) -> bool:
        """Removes a job that has to stop, and reports whether it was held."""
        with self._lock:
            return self._held.pop(attempt.number, None) is not None

    def note_synced(self) -> list[Attempt]:
        """Handles the reply to a sync line, and returns the jobs that may start now."""
        with self._lock:
            self._missing_replies -= 1
            held, self._held, must_ask_again = list(self._held.values()), {}, bool(self._missing_replies)
        if must_ask_again:
            self._write_sync()
        for attempt in held:
            attempt.is_synced = True
        return held
