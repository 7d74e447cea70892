"""The bodies of WAIT, CANCEL, RECALL and SIGNAL. This module does no I/O."""

from __future__ import annotations

import re
import struct
from datetime import UTC, datetime
from typing import NamedTuple

from .._errors import JobNotFound
from .._message import JobState
from .wire import ProtocolError, Status, short

MAX_AWAIT_MS = 20_000
NO_ID = bytes(16)
KNOWS_CUT = b"\1"  # the optional end of a WAIT request
NO_RELAY = b"\0"  # an answer to SHOW_OUTBOX
RESULT_STORED, RESULT_DISCARDED = 1, 2
UNKNOWN, QUEUED, DELAYED, RECALLED = range(4)
SIGNAL_NOT_FOUND, SIGNAL_STORED, SIGNAL_DUPLICATE, SIGNAL_TOO_LATE, SIGNAL_ENDED, SIGNAL_LATER = range(6)

_ID_TEXT = re.compile(r"([0-9a-fA-F]{8})-([0-9a-fA-F]{16})")
_ID = struct.Struct("<I4xQ")
_WAIT_TAIL = struct.Struct("<I?QI")
_WAIT_HEAD = struct.Struct("<BBB?16sQIQI")
_WAIT_DETAILS = struct.Struct("<?BQI")
PAUSE_HEAD = struct.Struct("<14xQ")  # a CHANGE_LIMITS request that sets no limit
_PAUSE_TAIL = struct.Struct("<?9x")  # whether it pauses the whole group, and no budget
_CANCEL_HEAD = struct.Struct("<B16s10xQ")
_OPEN_STATES: dict[int, JobState] = {1: "delayed", 2: "ready", 3: "blocked", 4: "leased", 5: "retrying", 7: "suspended"}
_ENDINGS: dict[int, JobState] = {1: "done", 2: "cancelled", 3: "dead", 4: "dropped", 5: "skipped"}
_HOLDUPS = {1: "no_group", 2: "not_subscribed", 3: "paused", 4: "no_workers", 5: "postponed", 6: "busy", 7: "memory"}
_ENDED, _ENDING_CANCELLED = 6, 2
_BODY_HASH_BYTES = 16


class JobRef(NamedTuple):
    """Names a job by its id, or by its topic and unique key."""

    id: bytes = NO_ID
    handle: int = 0
    topic: str = ""
    unique_key: bytes = b""
    group: str = ""
    shard: str = ""  # if it is known


class Origin(NamedTuple):
    """What a result remembers of its message."""

    tag: str
    token: str


class WaitAnswer(NamedTuple):
    job: JobRef
    """The job by its id, with all that helps the broker to find it again."""
    state: JobState | None
    """None if the broker does not know the job."""
    ended: bool
    attempt: int
    progress: str
    error: str
    token: int
    offset: int
    output: bytes
    output_incomplete: bool
    result_kind: int
    result: bytes
    output_cut: bool = False
    holdup: str = ""
    ended_at: datetime | None = None
    ran_seconds: float | None = None
    consumer: str = ""
    holdup_cause: str = ""
    """The most decisive holdup, if it has no number."""
    holdup_text: str = ""
    """The broker's words for that cause."""
    origin: Origin | None = None


class CancelAnswer(NamedTuple):
    job: JobRef
    place: int
    """UNKNOWN, QUEUED, DELAYED or RECALLED."""
    cancelled: list[bool]
    """For each group, whether the job is cancelled there, by this request or an earlier one."""


def is_id(text: str) -> bool:
    return bool(_ID_TEXT.fullmatch(text))


def parse_id(text: str) -> bytes:
    match = _ID_TEXT.fullmatch(text)
    if not match or (id := _ID.pack(int(match[1], 16), int(match[2], 16))) == NO_ID:
        raise ValueError(f"{text[:80]!r} is not a message id, which is like 6553f100-0000000000000f80")
    return id


def format_id(id: bytes) -> str:
    epoch, serial = _ID.unpack(id)
    return f"{epoch:08x}-{serial:016x}"


def not_found(job: JobRef) -> JobNotFound:
    if job.unique_key:
        key = job.unique_key.decode(errors="replace")
        return JobNotFound(
            f"the topic {job.topic} does not remember the unique key {key!r}: its job has not been sent, or has"
            " finished and is now found only by its id"
        )
    where = f" in the topic {job.topic}" if job.topic else ""
    return JobNotFound(f"there is no job {format_id(job.id)}{where}: it never existed, or retention has deleted it")


def _message(job: JobRef) -> bytes:
    return job.id + job.handle.to_bytes(8, "little") + short(job.topic.encode()) + short(job.unique_key)


def wait_request(job: JobRef, await_ms: int, follow: bool, token: int, offset: int) -> bytes:
    return _message(job) + short(job.group.encode()) + _WAIT_TAIL.pack(await_ms, follow, token, offset)


def parse_wait(body: bytes) -> WaitAnswer:
    reader = _Reader(body)
    number, ending, kind, incomplete, id, handle, attempt, token, offset = _WAIT_HEAD.unpack(
        reader.take(_WAIT_HEAD.size)
    )
    topic, group, progress, error = reader.text(), reader.text(), reader.text(), reader.text()
    output, result = reader.take(reader.u32()), reader.take(reader.u32())
    ended = number == _ENDED
    state = _ENDINGS.get(ending, "ended") if ended else _OPEN_STATES.get(number)
    job = JobRef(id, handle, topic, b"", group)
    answer = WaitAnswer(job, state, ended, attempt, progress, error, token, offset, output, incomplete, kind, result)
    if not reader.has_more():
        return answer
    cut, holdup, ended_ms, ran_ms = _WAIT_DETAILS.unpack(reader.take(_WAIT_DETAILS.size))
    answer = answer._replace(
        output_cut=cut,
        holdup=_HOLDUPS.get(holdup, ""),
        ended_at=datetime.fromtimestamp(ended_ms / 1000, UTC) if ended_ms else None,
        ran_seconds=ran_ms / 1000 if ran_ms else None,
        consumer=reader.text(),
    )
    if not reader.has_more():
        return answer
    answer = answer._replace(holdup_cause=reader.text(), holdup_text=reader.text().replace("{group}", group))
    if not reader.has_more():
        return answer
    return answer._replace(origin=_parse_origin(reader.take(reader.take(1)[0])))


def _parse_origin(data: bytes) -> Origin | None:
    """Returns None for a malformed origin, which comes from a worker and not from the broker."""
    reader = _Reader(data[_BODY_HASH_BYTES:])
    try:
        return Origin(reader.text(), reader.text())
    except ProtocolError:
        return None


def cancel_request(job: JobRef) -> bytes:
    return short(job.group.encode()) + _message(job if job.unique_key else job._replace(topic=""))


def parse_cancel(body: bytes) -> CancelAnswer:
    reader = _Reader(body)
    place, id, handle = _CANCEL_HEAD.unpack(reader.take(_CANCEL_HEAD.size))
    topic = reader.text()
    cancelled = []
    for _ in range(reader.u32()):
        cancelled.append(bool(reader.take(2)[1]))
        reader.text()
    if reader.has_more():
        for i, ending in enumerate(reader.take(reader.u32())[: len(cancelled)]):
            cancelled[i] |= ending == _ENDING_CANCELLED
    return CancelAnswer(JobRef(id, handle, topic), place, cancelled)


def pause_request(group: str, key: bytes, pause_ms: int) -> bytes:
    """An empty key pauses the whole group."""
    return PAUSE_HEAD.pack(pause_ms) + short(group.encode()) + short(key) + _PAUSE_TAIL.pack(not key)


def recall_request(job: JobRef) -> bytes:
    return short(job.topic.encode()) + struct.pack("<IQ", 1, job.handle) + job.id


def parse_recall(body: bytes) -> Status:
    return Status(int.from_bytes(_Reader(body).take(6)[4:], "little"))


def signal_request(job: JobRef, tag: str, name: str, value: bytes) -> bytes:
    texts = b"".join(short(text.encode()) for text in (job.group, tag, name))
    return _message(job) + texts + struct.pack("<I", len(value)) + value


def parse_signal(body: bytes) -> tuple[int, bytes]:
    """Returns the outcome and the job's id."""
    reader = _Reader(body)
    return reader.take(1)[0], reader.take(16)


class _Reader:
    def __init__(self, body: bytes) -> None:
        self._body, self._at = body, 0

    def has_more(self) -> bool:
        return self._at < len(self._body)

    def take(self, count: int) -> bytes:
        start, self._at = self._at, self._at + count
        if self._at > len(self._body):
            raise ProtocolError("an answer of the broker is too short")
        return self._body[start : self._at]

    def u32(self) -> int:
        return int.from_bytes(self.take(4), "little")

    def text(self) -> str:
        return self.take(self.take(1)[0]).decode(errors="replace")
