"""The live output of a job of testing.inline."""

from __future__ import annotations

from .._worker.channel import MAX_OUTPUT_BYTES


class InlineOutput:
    def __init__(self) -> None:
        self.token = 0  # changes whenever the output starts again
        self._data = bytearray()

    @property
    def is_cut(self) -> bool:
        return len(self._data) > MAX_OUTPUT_BYTES

    def read(self, offset: int) -> bytes:
        return bytes(self._data[offset:MAX_OUTPUT_BYTES])

    def add(self, data: bytes) -> None:
        self._data += data[: MAX_OUTPUT_BYTES + 1 - len(self._data)]

    def restart(self) -> None:
        self.token, self._data = self.token + 1, bytearray()
