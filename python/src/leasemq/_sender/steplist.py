"""Reads the steps of a job with LIST_STEPS. read_steps is a generator of requests, as in tracking."""

from __future__ import annotations

import json
import struct
import time
from collections.abc import Generator
from dataclasses import replace

from .._errors import Refused
from .._result import JobStep
from .._steps import MAX_VALUE_BYTES
from .._untyped import without_shape
from . import history, jobwire, wire
from .jobwire import JobRef, _Reader
from .requestqueue import Request
from .wire import short

KINDS = dict(enumerate(("run", "sleep", "wait", "send", "gather", "child", "signal", "rewind"), 1))
STATES = dict(enumerate(("open", "done", "failed", "failed", "timed_out", "lost", "expired", "cancelled"), 1))
PLACE = struct.Struct("<HQII")  # the queue, the offset, the first row and the limit on values
HEAD = struct.Struct("<9xII")  # the first row of the next page, and the number of rows
TIMES = struct.Struct("<QQ8x16s")  # when the step was stored, its duration, and the id of its child
VALUE = struct.Struct("<11x?4xI")  # whether there is a value, and its length
DETAILS = struct.Struct("<Q2x?")  # the end of the step, and whether a signal is unread


def read_steps(job: JobRef, patience: float) -> Generator[Request | list[JobStep], bytes]:
    """Yields the steps of a job in the group that has its topic's name."""
    place = yield from history._find(job, time.monotonic() + patience)
    if place.state == jobwire.UNKNOWN:
        raise jobwire.not_found(job)
    steps: list[JobStep] = []
    first, has_more = 0, place.state == jobwire.QUEUED
    while has_more:
        body = short(job.topic.encode()) * 2 + PLACE.pack(place.queue, place.offset, first, MAX_VALUE_BYTES)
        try:
            reader = _Reader((yield Request(wire.LIST_STEPS, body + short(b"") * 2, time.monotonic() + patience)))
        except Refused as error:
            if error.status in ("GROUP_NOT_FOUND", "TOPIC_NOT_FOUND"):  # no worker has started yet
                break
            raise
        following, count = HEAD.unpack(reader.take(HEAD.size))
        steps += _parse_rows(reader, count)
        first, has_more = following, following > first
    yield steps


def _parse_rows(reader: _Reader, count: int) -> list[JobStep]:
    rows = [_parse_row(reader) for _ in range(count)]
    for i in range(min(reader.u32(), count) if reader.has_more() else 0):
        ended_ms, is_unread = DETAILS.unpack(reader.take(DETAILS.size))
        ended_at = history._time_of(ended_ms) if ended_ms else None
        rows[i] = replace(rows[i], ended_at=ended_at, state="unread" if is_unread else rows[i].state)
    return rows


def _parse_row(reader: _Reader) -> JobStep:
    kind_number, state, _ = reader.take(3)
    kind, name, key = KINDS.get(kind_number, "unknown"), reader.text(), reader.text()
    added_ms, duration_ms, id = TIMES.unpack(reader.take(TIMES.size))
    reader.text()  # the child's topic
    has_value, length = VALUE.unpack(reader.take(VALUE.size))
    data = reader.take(length)
    error = "" if has_value else data.decode(errors="replace")
    if kind == "run":  # it is stored when it ends, and the key of its failure is the error's type
        added_ms, key, error = added_ms and added_ms - duration_ms, "", ": ".join(filter(None, (key, error)))
        error = error.removesuffix(" [final]")  # leasemq work marks the last try
    return JobStep(
        name,
        kind,
        STATES.get(state, "unknown"),
        key,
        _value_of(data) if has_value else None,
        error,
        "" if id == jobwire.NO_ID else jobwire.format_id(id),
        history._time_of(added_ms) if added_ms else None,
    )


def _value_of(data: bytes) -> object:
    try:
        return json.loads(without_shape(data))
    except ValueError:  # a program in another language can store any bytes
        return data
