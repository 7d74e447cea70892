"""The lines that a worker process exchanges with ``leasemq work``, as docs/reference/work-protocol.md defines them."""

from __future__ import annotations

import base64
import itertools
import json
import os
import select
import threading
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from datetime import datetime
from typing import Any

from .._errors import CheckpointError, Error
from .._interrupts import release_leaked
from .._job import Job, Link
from .._steps import Line
from . import process

_INPUT, _OUTPUT = 3, 4
_READ_BYTES = 1 << 16
_OUTPUT_LINE_BYTES = 256 << 10
MAX_OUTPUT_BYTES = 1 << 20
_DECODER = json.JSONDecoder()
_COMMON_FIELDS = frozenset(
    ("type", "job", "id", "topic", "group", "attempt", "failures", "token", "queue", "body", "tag", "properties")
)


def hide_descriptors() -> None:
    """Keeps the protocol's descriptors from programs that the application starts."""
    os.set_inheritable(_INPUT, False)
    os.set_inheritable(_OUTPUT, False)


class Channel:
    """Any thread may write, and one at a time reads. With ``green``, the threads are greenlets."""

    def __init__(self, green: bool) -> None:
        self._green = green
        self._pid = os.getpid()
        self._write_lock = threading.RLock()
        self._replies_lock = threading.RLock()
        self._replies: dict[int, deque[Future[None]]] = {}  # the unanswered checkpoints of each job
        self._step_requests = itertools.count(1)
        self._step_replies: dict[int, Callable[[Line], None]] = {}  # by request
        self._unfinished: list[bytes] = []  # the parts of a line whose end has not arrived

    def write(self, line: dict[str, object]) -> None:
        self.write_bytes(json.dumps(line).encode() + b"\n")

    def write_bytes(self, data: bytes) -> None:
        if os.getpid() != self._pid:
            raise RuntimeError("a job cannot be used in a process that its handler has forked")
        with self._write_lock:
            while data:
                data = data[os.write(_OUTPUT, data) :]

    def write_output(self, number: int, data: bytes, steps: Sequence[str], is_unsure: bool) -> None:
        of_step = b""
        if steps and is_unsure:
            of_step = b',"possible_steps":%b' % json.dumps(steps).encode()
        elif steps:
            of_step = b',"step":%b' % json.dumps(steps[0]).encode()
        with self._write_lock:  # the output of another thread must not land between the parts
            for start in range(0, len(data), _OUTPUT_LINE_BYTES):
                part = base64.b64encode(data[start : start + _OUTPUT_LINE_BYTES])
                self.write_bytes(b'{"type":"output","job":%d%b,"data_base64":"%b"}\n' % (number, of_step, part))

    def restart_output(self, number: int) -> None:
        if "output_restart" in process.features:
            self.write({"type": "output", "job": number, "restart": True})
        else:  # a binary of 0.12 can only cut the output, which tells its readers that it is incomplete
            self.write({"type": "output", "job": number, "data": " " * (MAX_OUTPUT_BYTES + 1)})

    def request_checkpoint(self, number: int, data: bytes) -> Future[None]:
        reply: Future[None] = Future()
        reply.set_running_or_notify_cancel()  # cancelling a task that awaits it must not cancel it
        with self._write_lock:  # the replies come in the order of the lines
            with self._replies_lock:
                self._replies.setdefault(number, deque()).append(reply)
            self.write({"type": "checkpoint", "job": number, "data_base64": base64.b64encode(data).decode()})
        return reply

    def request_step(self, line: Line, on_reply: Callable[[Line], None] | None, parts: list[bytes]) -> None:
        if on_reply:
            line["request"] = next(self._step_requests)
            self._step_replies[line["request"]] = on_reply
        if not parts:
            self.write(line)
        for i, part in enumerate(parts, 1):
            head = json.dumps(line | {"more": i < len(parts)}).encode().removesuffix(b"}")
            self.write_bytes(b'%b,"children":%b}\n' % (head, part))

    def request_booking(self, line: Line, on_reply: Callable[[Line], None] | None) -> None:
        if "bookings" not in process.features:  # doing nothing could exceed a budget that an operator has set
            raise Error("a booking needs the leasemq binary of version 0.13 or later")
        self.request_step(line, on_reply, [])

    def resolve_step(self, line: Line) -> None:
        self._step_replies.pop(line["request"])(line)

    def release_leaked_locks(self) -> None:
        """Is called after a handler, whose alarm may have interrupted a write."""
        release_leaked(self._write_lock)
        release_leaked(self._replies_lock)

    def read_lines(self) -> list[dict[str, Any]]:
        """Waits for a line, and returns all that have arrived. Returns none when ``leasemq work`` closes the pipe."""
        while data := self._read():
            whole, newline, rest = data.rpartition(b"\n")
            if newline:
                text = b"".join((b"[", *self._unfinished, whole.replace(b"\n", b","), b"]"))
                self._unfinished = [rest]
                lines: list[dict[str, Any]] = _DECODER.raw_decode(text.decode())[0]
                return lines
            self._unfinished.append(rest)
        return []

    def _read(self) -> bytes:
        if self._green:
            select.select([_INPUT], [], [])  # it is patched to run the other greenlets, which a read would block
        return os.read(_INPUT, _READ_BYTES)

    def resolve_checkpoint(self, line: dict[str, Any]) -> None:
        with self._replies_lock:
            reply = self._replies[line["job"]].popleft()
            if not self._replies[line["job"]]:
                del self._replies[line["job"]]
        if "error" in line:
            reply.set_exception(CheckpointError(line["error"]))
        else:
            reply.set_result(None)


def decode_job(line: dict[str, Any], link: Link) -> Job:
    get = line.get
    job = Job(
        get("body", "").encode(),
        id=line["id"],
        topic=line["topic"],
        group=line["group"],
        attempt=line["attempt"],
        failures=line["failures"],
        token=int(line["token"]),
        tag=get("tag", ""),
        properties=get("properties", {}),
        _link=link,
    )
    if not _COMMON_FIELDS.issuperset(line):
        _decode_rare_fields(line, job)
    return job


def _decode_rare_fields(line: dict[str, Any], job: Job) -> None:
    if "body_base64" in line:
        job.body = base64.b64decode(line["body_base64"])
    job.key = _text_field(line, "key", "key_base64")
    job.order_key = _text_field(line, "order_key", "order_key_base64")
    job.unique_key = _text_field(line, "unique_key", "unique_key_base64")
    job.tag = _text_field(line, "tag", "tag_base64")
    for name, value in line.get("properties_base64", {}).items():
        job.properties[_text_from_base64(name)] = _text_from_base64(value)
    if "tick" in line:
        job.tick = datetime.fromisoformat(line["tick"])
    job.is_last_attempt = line.get("last_attempt", False)
    job.saved = _bytes_field(line, "checkpoint", "checkpoint_base64")


def _bytes_field(line: dict[str, str], name: str, encoded_name: str) -> bytes:
    return base64.b64decode(line[encoded_name]) if encoded_name in line else line.get(name, "").encode()


def _text_field(line: dict[str, str], name: str, encoded_name: str) -> str:
    return _text_from_base64(line[encoded_name]) if encoded_name in line else line.get(name, "")


def _text_from_base64(encoded: str) -> str:
    return base64.b64decode(encoded).decode(errors="surrogateescape")
