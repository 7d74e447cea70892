"""The functions of one attempt under testing.inline: which run, which have failed, and which has timed out."""

from __future__ import annotations

import threading

from .._steps import Line, timeout_fields
from .._worker.call import Attempt


class Runs:
    def __init__(self) -> None:
        self.running: dict[str, threading.Timer | None] = {}
        self._late: dict[str, tuple[Line, Attempt]] = {}  # the begin lines of the functions that have timed out
        self.overdue: list[Line] = []  # the fail lines for the functions whose timeouts have stopped the job
        self.unstored: set[str] = set()  # the final failures that reset the job's failures once they are handled
        self.followers: dict[str, str] = {}  # by failed step
        self.escaped = ""

    def begin(self, line: Line, attempt: Attempt) -> None:
        def time_out() -> None:
            self._late[line["name"]] = line, attempt
            self._stop_if_all_are_late()

        timer = threading.Timer(line["timeout_ms"] / 1000, time_out) if line.get("timeout_ms") else None
        self.running[line["name"]] = timer
        if timer:
            timer.daemon = True
            timer.start()

    def end(self, name: str) -> None:
        if timer := self.running.pop(name, None):
            timer.cancel()
        self._late.pop(name, None)
        self._stop_if_all_are_late()

    def _stop_if_all_are_late(self) -> None:
        """Stopping the job earlier would repeat its other functions."""
        late = self._late.copy()  # timers have their own threads
        if late and (names := list(self.running)) and all(name in late for name in names):
            _, attempt = late[names[0]]
            if not attempt.cause:
                self.overdue = [line | timeout_fields(line["timeout_ms"]) for line, _ in late.values()]
                attempt.is_step_overdue = True
                attempt.stop("timeout", f"step {self.overdue[0]['name']!r}: {self.overdue[0]['error']}")

    def advice(self) -> str:
        """Returns the end of a dead job's error if the job has handled the failure that has then escaped."""
        if not (follower := self.followers.get(self.escaped)):
            return ""
        return f'; step "{self.escaped}" failed and "{follower}" followed: resume the job with dlq retry --from-step'
