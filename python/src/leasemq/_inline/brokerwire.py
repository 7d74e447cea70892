"""The broker's side of the bodies in wire and jobwire, with which testing.inline answers a Sender."""

from __future__ import annotations

import struct
from datetime import datetime, timezone
from typing import Any, NamedTuple

from .._message import Message
from .._sender import jobwire, wire
from .._sender.jobwire import JobRef, WaitAnswer
from .._sender.wire import short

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
        delay=datetime.fromtimestamp(seconds, timezone.utc) if flags & wire._CALENDAR else seconds,
        start_within=int(properties.get("leasemq-start-within-ms", 0)) / 1000,
        priority=priority,
    )


def parse_wait_request(body: bytes) -> WaitRequest:
    reader = jobwire._Reader(body)
    job = _take_ref(reader)._replace(group=reader.text())
    return WaitRequest(job, *jobwire._WAIT_TAIL.unpack(reader.take(jobwire._WAIT_TAIL.size)))


def parse_cancel_request(body: bytes) -> JobRef:
    reader = jobwire._Reader(body)
    group = reader.text()
    return _take_ref(reader)._replace(group=group)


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
