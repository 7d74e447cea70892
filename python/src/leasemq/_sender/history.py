"""Reads all that the broker knows about a job: its message, its state and its attempts. Django's get_result needs it.

The group is the one with the topic's name, as for tasks.
"""

from __future__ import annotations

import struct
import time
from datetime import datetime, timedelta, timezone
from typing import NamedTuple

from .._errors import Error, Refused
from . import jobwire, wire
from .jobwire import JobRef, WaitAnswer, _Reader
from .requestqueue import Request
from .tracking import Steps, _not_found
from .wire import short

_FOUND = struct.Struct("<B16sHQQ8xQ")
_GROUP_ROW = struct.Struct("<B7xQ24x")
_ATTEMPT = struct.Struct("<BHIQ8x")
_RECORD_ID, _RECORD_MESSAGE = slice(88, 104), slice(104, None)
_RUNNING, _FAILED, _REJECTED, _MISSED_DEADLINE = 2, 1, 2, 5


class PastAttempt(NamedTuple):
    """An attempt that has ended without an ack or a release."""

    number: int
    failed: bool
    """The worker has reported an error. Otherwise it has lost its lease."""
    started_at: datetime
    consumer: str
    error: str
    traceback: str = ""
    """Only the latest failure has one."""


class History(NamedTuple):
    answer: WaitAnswer
    tag: str
    body: bytes
    """Empty if another client has compressed it."""
    sent_at: datetime
    attempts: list[PastAttempt]
    """The last 16, oldest first."""
    leased_at: datetime
    """The start of the current attempt of a leased job."""
    holder: str


class _Place(NamedTuple):
    job: JobRef
    state: int
    queue: int
    offset: int
    sent_at: datetime
    has_group: bool
    leased_at: datetime
    holder: str


def read_history(id: bytes, patience: float) -> Steps[History]:
    """Raises JobNotFound, also for a job that has ended and whose message retention has deleted."""

    def ask(opcode: int, body: bytes) -> Request:
        return Request(opcode, body, time.monotonic() + patience)

    while True:
        place = _parse_place((yield ask(wire.FIND_MESSAGE, jobwire._message(JobRef(id)))))
        job, topic = place.job, short(place.job.topic.encode())
        if place.state == jobwire.QUEUED:
            record = _parse_peek((yield ask(wire.PEEK, struct.pack("<QHH", place.offset, place.queue, 1) + topic)))
            break
        if place.state != jobwire.DELAYED:
            raise _not_found(JobRef(id))
        try:
            record = (yield ask(wire.PEEK_DELAYED, struct.pack("<Q", job.handle) + id + topic))[4:]
            break
        except Refused as error:
            if error.status != "NOT_PENDING":  # this one means that the message has just moved
                raise
    answer = jobwire.parse_wait((yield ask(wire.WAIT, jobwire.wait_request(job, 0, False, 0, 0))))
    if answer.state is None or (answer.ended and record[_RECORD_ID] != id):
        raise _not_found(JobRef(id))
    if record[_RECORD_ID] != id:
        raise Error(f"the job {jobwire.format_id(id)} is {answer.state}, but too old for its message to be read")
    attempts = []
    if place.has_group:
        position = struct.pack("<HQ", place.queue, place.offset)
        attempts = _parse_attempts((yield ask(wire.SHOW_ATTEMPTS, topic + topic + position)))
    if answer.state == "leased":  # the attempt may have ended since
        attempts = [attempt for attempt in attempts if attempt.number < answer.attempt]
    yield History(answer, *_parse_record(record), place.sent_at, attempts, place.leased_at, place.holder)


def _parse_place(body: bytes) -> _Place:
    reader = _Reader(body)
    state, id, queue, offset, born_ms, handle = _FOUND.unpack(reader.take(_FOUND.size))
    topic, has_group, leased_at, holder = reader.text(), False, datetime.now(timezone.utc), ""
    for _ in range(reader.u32()):
        job_state, since_ms = _GROUP_ROW.unpack(reader.take(_GROUP_ROW.size))
        group, consumer, _, _ = reader.text(), reader.text(), reader.take(8), reader.text()
        has_group |= group == topic
        if group == topic and job_state == _RUNNING:
            leased_at, holder = leased_at - timedelta(milliseconds=since_ms), consumer
    job = JobRef(id, handle, topic, group=topic if has_group else "")
    return _Place(job, state, queue, offset, _time_of(born_ms), has_group, leased_at, holder)


def _parse_peek(body: bytes) -> bytes:
    """Returns the first record of a PEEK answer, or b"" if it has none."""
    reader = _Reader(body[16:])
    rows = [(reader.u32(), reader.u32()) for _ in range(reader.u32())]
    records = reader.take(reader.u32())
    return records[rows[0][0] :][: rows[0][1]] if rows else b""


def _parse_record(record: bytes) -> tuple[str, bytes]:
    """Returns the tag and the body. The package cannot decompress, so it returns a compressed body as empty."""
    message = record[_RECORD_MESSAGE]
    compression, _, *lengths, body_bytes, _ = wire._MESSAGE_HEAD.unpack_from(message)
    body_at = len(message) - body_bytes
    tag = message[body_at - sum(lengths) :][: lengths[0]].decode(errors="replace")
    return tag, b"" if compression else message[body_at:]


def _parse_attempts(body: bytes) -> list[PastAttempt]:
    def take_medium() -> bytes:
        return reader.take(int.from_bytes(reader.take(2), "little"))

    reader, attempts = _Reader(body), []
    take_medium()  # the checkpoint
    for _ in range(reader.u32()):
        end, number, ran_ms, ended_ms = _ATTEMPT.unpack(reader.take(_ATTEMPT.size))
        attempt = PastAttempt(
            number, end in (_FAILED, _REJECTED), _time_of(ended_ms - ran_ms), reader.text(), reader.text()
        )
        if end != _MISSED_DEADLINE:
            attempts.append(attempt)
    latest = next((i for i, attempt in enumerate(attempts) if attempt.failed), None)
    if reader.has_more() and latest is not None:
        attempts[latest] = attempts[latest]._replace(traceback=take_medium().decode(errors="replace"))
    return attempts[::-1]


def _time_of(unix_ms: int) -> datetime:
    return datetime.fromtimestamp(unix_ms / 1000, timezone.utc)
