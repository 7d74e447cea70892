"""The broker's side of the bodies in wire and jobwire, with which testing.inline answers a Sender."""

from __future__ import annotations

import struct
from datetime import UTC, datetime
from typing import Any, NamedTuple

from .._message import Message
from .._result import JobStep
from .._sender import history, jobwire, steplist, wire
from .._sender.jobwire import JobRef, WaitAnswer
from .._sender.wire import short

_MAX_TRACEBACK_BYTES = 8 << 10
_NUMBERS = {state: (number, 0) for number, state in jobwire._OPEN_STATES.items()}
_NUMBERS |= {state: (jobwire._ENDED, ending) for ending, state in jobwire._ENDINGS.items()}


class WaitRequest(NamedTuple):
    job: JobRef
    await_ms: int
    follow: bool
    token: int
    offset: int


def parse_message(encoded: wire.Encoded) -> Message:
    """Returns a message whose body is bytes. Its times are seconds or a datetime."""
    _, flags, *lengths, property_bytes, body_bytes, _ = wire._MESSAGE_HEAD.unpack_from(encoded.head)
    reader = jobwire._Reader(encoded.rest)
    tag, key, order_key, unique_key = (_text(reader.take(length)) for length in lengths)
    pairs, properties = jobwire._Reader(reader.take(property_bytes)), {}
    while pairs.has_more():
        name, value = (_text(pairs.take(length)) for length in struct.unpack("<BH", pairs.take(3)))
        properties[name] = value
    seconds = int.from_bytes(encoded.head[wire._MESSAGE_HEAD.size :], "little") / 1000
    priority: Any = properties.get("leasemq-priority", "normal")
    return Message(
        reader.take(body_bytes),
        key=key,
        order_key=order_key,
        unique_key=unique_key,
        tag=tag,
        properties=properties,
        delay=datetime.fromtimestamp(seconds, UTC) if flags & wire._CALENDAR else seconds,
        start_within=int(properties.get("leasemq-start-within-ms", 0)) / 1000,
        priority=priority,
        replace=bool(flags & wire._REPLACE),
    )


def parse_wait_request(body: bytes) -> WaitRequest:
    reader = jobwire._Reader(body)
    job = _take_ref(reader)._replace(group=reader.text())
    return WaitRequest(job, *jobwire._WAIT_TAIL.unpack(reader.take(jobwire._WAIT_TAIL.size)))


def parse_cancel_request(body: bytes) -> JobRef:
    reader = jobwire._Reader(body)
    group = reader.text()
    return _take_ref(reader)._replace(group=group)


def parse_signal_request(body: bytes) -> tuple[JobRef, str, str, bytes, str]:
    """Returns the job, the tag, the name, the value and the key."""
    reader = jobwire._Reader(body)
    fields = _take_ref(reader)._replace(group=reader.text()), reader.text(), reader.text(), reader.take(reader.u32())
    return *fields, reader.text() if reader.has_more() else ""


def parse_pause_request(body: bytes) -> tuple[str, str, float]:
    """Returns the group, the key and the seconds."""
    reader = jobwire._Reader(body)
    (pause_ms,) = jobwire.PAUSE_HEAD.unpack(reader.take(jobwire.PAUSE_HEAD.size))
    return reader.text(), _text(reader.take(reader.take(1)[0])), pause_ms / 1000


def steps_answer(rows: list[JobStep]) -> bytes:
    """The value of each row is bytes or None. The answer has no times."""
    numbers = {name: number for names in (steplist.KINDS, steplist.STATES) for number, name in names.items()}
    parts = [steplist.HEAD.pack(0, len(rows))]
    for row in rows:
        data = row.value or row.error.encode(errors="replace")
        parts += (
            bytes([numbers[row.kind], numbers.get(row.state, 0), 0]) + short(_fit(row.name)) + short(_fit(row.key)),
            steplist.TIMES.pack(0, 0, jobwire.parse_id(row.child_id) if row.child_id else jobwire.NO_ID) + short(b""),
            steplist.VALUE.pack(bool(row.value), len(data)) + data,
        )
    details = (steplist.DETAILS.pack(0, row.state == "unread") for row in rows)
    return b"".join((*parts, struct.pack("<I", len(rows)), *details))


def signal_answer(outcome: int, job: JobRef) -> bytes:
    return bytes([outcome]) + job.id + short(job.topic.encode())


def id_at(offset: int) -> str:
    return f"00000001-{offset:016x}"


def parse_lookup_request(opcode: int, body: bytes) -> JobRef:
    """Returns the job that a FIND_MESSAGE, PEEK, SHOW_ATTEMPTS or LIST_STEPS asks about."""
    reader = jobwire._Reader(body)
    if opcode == wire.FIND_MESSAGE:
        return _take_ref(reader)
    group, offset = "", body[:8]
    if opcode != wire.PEEK:
        group, _topic, _queue, offset = reader.text(), reader.text(), reader.take(2), reader.take(8)
    return JobRef(jobwire.parse_id(id_at(int.from_bytes(offset, "little"))), group=group)


def find_answer(job: JobRef) -> bytes:
    state, offset = jobwire.QUEUED if job.topic else jobwire.UNKNOWN, jobwire._ID.unpack(job.id)[1]
    return history._FOUND.pack(state, job.id, 0, offset, 0, 0) + short(job.topic.encode()) + bytes(4)


def peek_answer(job: JobRef, message: Message) -> bytes:
    """The record has only the id, the tag and the properties."""
    encoded = wire.encode_message(Message(b"", tag=message.tag, properties=message.properties))
    record = bytes(history._RECORD_ID.start) + job.id + encoded.head + encoded.rest
    return bytes(16) + struct.pack("<IIII", 1, 0, len(record), len(record)) + record


def attempts_answer(traceback: str) -> bytes:
    """The answer has only the traceback, in one failed attempt."""
    text = traceback.encode(errors="replace")[-_MAX_TRACEBACK_BYTES:]
    attempt = history._ATTEMPT.pack(history._FAILED, 1, 0, 0) + short(b"") + short(b"")
    return struct.pack("<HI", 0, 1) + attempt + struct.pack("<H", len(text)) + text


def wait_answer(a: WaitAnswer) -> bytes:
    state, ending = _NUMBERS[a.state] if a.state else (0, 0)
    head = state, ending, a.result_kind, a.output_incomplete, a.job.id, 0, a.attempt, a.token, a.offset
    texts = (short(_fit(text)) for text in (a.job.topic, a.job.group, a.progress, a.error))
    blocks = (struct.pack("<I", len(data)) + data for data in (a.output, a.result))
    details = jobwire._WAIT_DETAILS.pack(a.output_cut, 0, 0, 0) + short(b"")
    return b"".join((jobwire._WAIT_HEAD.pack(*head), *texts, *blocks, details))


def cancel_answer(job: JobRef, cancelled: list[bool]) -> bytes:
    """``cancelled`` has an entry for each group, and is empty for an unknown job."""
    head = jobwire._CANCEL_HEAD.pack(jobwire.QUEUED if cancelled else jobwire.UNKNOWN, job.id, 0)
    groups = b"".join(bytes([0, entry]) + short(b"") for entry in cancelled)
    return head + short(job.topic.encode()) + struct.pack("<I", len(cancelled)) + groups


def _take_ref(reader: jobwire._Reader) -> JobRef:
    id, _handle, topic = reader.take(16), reader.take(8), reader.text()
    return JobRef(id, topic=topic, unique_key=reader.take(reader.take(1)[0]))


def _text(data: bytes) -> str:
    return data.decode(errors="surrogateescape")


def _fit(text: str) -> bytes:
    return text.encode(errors="replace")[: wire.MAX_FIELD_BYTES].decode(errors="ignore").encode()
