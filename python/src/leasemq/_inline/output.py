"""The live output of a job of testing.inline, with that of its saved steps."""

from __future__ import annotations

import threading

from .._worker.channel import MAX_OUTPUT_BYTES

_KEPT_BYTES = MAX_OUTPUT_BYTES + 1  # one more byte marks the cut


class InlineOutput:
    """Any thread may use it."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._parts: list[tuple[str, bytes]] = []  # of this attempt, each with the running step that has emitted it
        self._sizes: dict[str, int] = {}  # of the parts, by step
        self._saved: dict[str, bytes] = {}
        self._unreached: dict[str, bytes] = {}
        self._token, self._shown = 1, b""  # what readers have got
        self.unsure: set[str] = set()  # the steps that may have emitted output which does not name them
        self.is_incomplete = False

    def read(self) -> tuple[int, bytes]:
        """Returns the output, and a token that changes when it starts again. A replay by itself does not restart it."""
        with self._lock:
            output = b"".join(data for _, data in self._parts)[:_KEPT_BYTES]
            if self._unreached and self._shown.startswith(output):
                return self._token, self._shown
            if not output.startswith(self._shown):
                self._token += 1
            self._shown = output
            return self._token, output

    def add(self, data: bytes, step: str) -> None:
        with self._lock:
            size = self._sizes.get(step, 0)
            if data := data[: max(_KEPT_BYTES - size, 0)]:
                self._parts.append((step, data))
                self._sizes[step] = size + len(data)

    def restart(self) -> None:
        with self._lock:
            self._parts, self._sizes = [], {}
            self._token, self._shown = self._token + 1, b""

    def begin_attempt(self) -> None:
        with self._lock:
            # As on a worker, saved output that has exceeded the limit makes room for new output.
            has_exceeded = sum(map(len, self._saved.values())) > MAX_OUTPUT_BYTES
            self._parts, self._sizes, self._unreached = [], {}, {} if has_exceeded else self._saved.copy()
            self.is_incomplete = has_exceeded or bool(self.unsure)
            if not self._unreached:
                self.restart()

    def end_attempt(self) -> None:
        """Takes back the output of unsaved functions, and adds that of the steps which the attempt has not reached."""
        with self._lock:
            for step in [*filter(None, self._sizes)]:
                self.drop(step)
            for step in [*self._unreached]:
                self.replay(step)

    def save(self, step: str) -> None:
        with self._lock:
            if self._sizes.pop(step, 0):
                self._saved[step] = b"".join(data for owner, data in self._parts if owner == step)
                self._parts = [("" if owner == step else owner, data) for owner, data in self._parts]

    def drop(self, step: str) -> None:
        with self._lock:
            self.is_incomplete |= step in self.unsure
            self.unsure.discard(step)
            if self._sizes.pop(step, 0):
                self._parts = [part for part in self._parts if part[0] != step]

    def replay(self, step: str) -> None:
        with self._lock:
            self.add(self._unreached.pop(step, b""), "")
