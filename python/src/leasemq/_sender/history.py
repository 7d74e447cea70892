"""Reads the message of a job and its attempts. The functions are generators of requests, as in tracking."""

from __future__ import annotations

import hmac
import struct
import time
from collections.abc import Generator, Iterable
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from .._errors import Error, Refused
from . import jobwire, wire
from .jobwire import JobRef, WaitAnswer, _Reader, not_found
from .requestqueue import Request
from .storedbody import StoredBody
from .wire import short

_FOUND = struct.Struct("<B16sHQQ8xQ")
_GROUP_ROW = struct.Struct("<B7xQ24x")
_ATTEMPT = struct.Struct("<BHIQ8x")
_RECORD_ID, _RECORD_MESSAGE = slice(88, 104), slice(104, None)
TOKEN = "django-token"
"""The property with the random part of a Django result's id. Message ids can be guessed."""
_PROPERTY_HEAD = struct.Struct("<BH")
_RUNNING, _FAILED, _REJECTED, _MISSED_DEADLINE = 2, 1, 2, 5
_WITHOUT_RESULT = ("GROUP_MODE_CONFLICT", "GROUP_NOT_FOUND", "HANDLE_NOT_FOUND", "NOT_ALLOWED", "TOPIC_NOT_FOUND")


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
    body: StoredBody | None
    """None if only the result is left of the job, whose other times and attempts are then unknown too."""
    token: str
    """The property TOKEN, or ""."""
    sent_at: datetime | None
    attempts: list[PastAttempt]
    """The last 16, oldest first."""
    leased_at: datetime | None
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


def read_history(id: bytes, patience: float, topics: Iterable[str] = ()) -> Generator[Request | History, bytes]:
    """Reads all that Django's get_result needs. The group is the one with the topic's name, as for tasks.

    ``topics`` are those that the job may have. Raises JobNotFound, also for a job that has ended, and of which
    retention has left neither the message nor a result with an origin.
    """
    place, record = yield from _read_record(JobRef(id), time.monotonic() + patience)
    if not record:
        left = yield from _find_result_by_id(id, topics, time.monotonic() + patience)
        if left and left.origin:
            yield History(left, left.origin.tag, None, left.origin.token, None, [], None, "")
            return
    if place.state not in (jobwire.QUEUED, jobwire.DELAYED):
        raise not_found(JobRef(id))
    body = jobwire.wait_request(place.job, 0, False, 0, 0)
    answer = jobwire.parse_wait((yield Request(wire.WAIT, body, time.monotonic() + patience)))
    if answer.state is None or (answer.ended and not record):
        raise not_found(JobRef(id))
    if not record:
        raise Error(f"the job {jobwire.format_id(id)} is {answer.state}, but too old for its message to be read")
    attempts = []
    if place.has_group:
        attempts = yield from _read_attempts(place, place.job.topic, time.monotonic() + patience)
    if answer.state == "leased":  # the attempt may have ended since
        attempts = [attempt for attempt in attempts if attempt.number < answer.attempt]
    yield History(answer, *_parse_record(record), place.sent_at, attempts, place.leased_at, place.holder)


def find_id(job: JobRef, answer_by: float) -> Generator[Request, bytes, bytes]:
    """Returns the id of a job that has a message or a result. Raises JobNotFound."""
    try:
        place = yield from _find(job, answer_by)
    except Refused as error:
        if error.status == "TOPIC_NOT_FOUND":
            raise not_found(job) from None
        raise
    if place.state != jobwire.UNKNOWN:
        return place.job.id
    if left := (yield from _find_result(job._replace(group=job.topic), answer_by)):
        return left.job.id
    raise not_found(job)


def _find_result(job: JobRef, answer_by: float) -> Generator[Request, bytes, WaitAnswer | None]:
    """Returns the job if it has a result, which outlives its message."""
    try:
        answer = jobwire.parse_wait((yield Request(wire.WAIT, jobwire.wait_request(job, 0, False, 0, 0), answer_by)))
    except Refused as error:
        if error.status in _WITHOUT_RESULT:
            return None
        raise
    return answer if answer.result_kind else None


def _find_result_by_id(
    id: bytes, topics: Iterable[str], answer_by: float
) -> Generator[Request, bytes, WaitAnswer | None]:
    """Is _find_result for a job whose topic is unknown. ``topics`` is read only if several groups read that topic."""
    try:
        return (yield from _find_result(JobRef(id), answer_by))
    except Refused as error:
        if error.status != "INVALID":
            raise
    for topic in topics:
        if answer := (yield from _find_result(JobRef(id, topic=topic, group=topic), answer_by)):
            return answer
    return None


def has_tag(
    job: JobRef, tag: str, answer_by: float, must_exist: bool, token: str | None = None
) -> Generator[Request, bytes, bool | None]:
    """Reports whether the job's message is in the job's topic and has the tag, and the token unless that is None.

    Without the message, it checks the origin of the job's result. Returns None if there is none, or if the user may not
    read either. An unknown message that ``must_exist`` is False instead: another task's message could get its id next.
    """
    matches = yield from _message_has_tag(job, tag, answer_by, must_exist, token)
    if matches is None:
        left = yield from _find_result(job._replace(group=job.topic), answer_by)
        if left and left.origin:
            return left.origin.tag == tag and (token is None or is_same_token(token, left.origin.token))
    return matches


def _message_has_tag(
    job: JobRef, tag: str, answer_by: float, must_exist: bool, token: str | None
) -> Generator[Request, bytes, bool | None]:
    try:
        place, record = yield from _read_record(job, answer_by)
        if place.state == jobwire.UNKNOWN and must_exist:
            # A search by id hides what the user may not look at, but a search by any key is refused.
            yield from _find(JobRef(topic=job.topic, unique_key=b"-"), answer_by)
    except Refused as error:
        if error.status in ("NOT_ALLOWED", "HANDLE_NOT_FOUND", "TOPIC_NOT_FOUND"):
            return False if error.status == "TOPIC_NOT_FOUND" else None
        raise
    if place.state == jobwire.UNKNOWN:
        return False if must_exist else None
    if place.job.topic != job.topic:
        return False
    if place.state == jobwire.RECALLED:  # it cannot be read, but it has no result either
        return True
    if not record:
        return None
    stored_tag, _, stored_token = _parse_record(record)
    return stored_tag == tag and (token is None or is_same_token(token, stored_token))


def read_token(job: JobRef, patience: float) -> Generator[Request | str, bytes]:
    """Yields the token of the job's message, or "". Raises JobNotFound if neither the message nor a result has it."""
    _, record = yield from _read_record(job, time.monotonic() + patience)
    if record:
        yield _parse_record(record)[2]
    elif (left := (yield from _find_result_by_id(job.id, (), time.monotonic() + patience))) and left.origin:
        yield left.origin.token
    else:
        raise not_found(job)


def with_token(message_id: str, token: str | None) -> str:
    """Returns the id of a Django result. It fits the path converter slug."""
    return f"{message_id}_{token}" if token else message_id


def split_token(result_id: str) -> tuple[str, str]:
    """Undoes with_token."""
    message_id, _, token = result_id.partition("_")
    return message_id, token


def is_same_token(given: str, stored: str) -> bool:
    """Compares two tokens in constant time."""
    return hmac.compare_digest(given.encode(errors="replace"), stored.encode())


def read_traceback(job: JobRef, answer_by: float) -> Generator[Request, bytes, str]:
    """Returns the traceback of the job's last attempt, or ""."""
    place = yield from _find(job, answer_by)
    attempts = (yield from _read_attempts(place, job.group, answer_by)) if place.state == jobwire.QUEUED else []
    return attempts[-1].traceback if attempts else ""


def _find(job: JobRef, answer_by: float) -> Generator[Request, bytes, _Place]:
    body = jobwire._message(job if job.unique_key else job._replace(topic=""))
    return _parse_place((yield Request(wire.FIND_MESSAGE, body, answer_by)))


def _read_record(job: JobRef, answer_by: float) -> Generator[Request, bytes, tuple[_Place, bytes]]:
    """Returns the place of a message and its record, which is empty if it cannot be read."""
    while True:
        place, record = (yield from _find(job, answer_by)), b""
        topic = short(place.job.topic.encode())
        if place.state == jobwire.QUEUED:
            body = struct.pack("<QHH", place.offset, place.queue, 1) + topic
            record = _parse_peek((yield Request(wire.PEEK, body, answer_by)))
        elif place.state == jobwire.DELAYED:
            body = struct.pack("<Q", place.job.handle) + job.id + topic
            try:
                record = (yield Request(wire.PEEK_DELAYED, body, answer_by))[4:]
            except Refused as error:
                if error.status == "NOT_PENDING":  # the message has just moved
                    continue
                raise
        return place, record if record[_RECORD_ID] == job.id else b""


def _read_attempts(place: _Place, group: str, answer_by: float) -> Generator[Request, bytes, list[PastAttempt]]:
    body = short(group.encode()) + short(place.job.topic.encode()) + struct.pack("<HQ", place.queue, place.offset)
    return _parse_attempts((yield Request(wire.SHOW_ATTEMPTS, body, answer_by)))


def _parse_place(body: bytes) -> _Place:
    reader = _Reader(body)
    state, id, queue, offset, born_ms, handle = _FOUND.unpack(reader.take(_FOUND.size))
    topic, has_group, leased_at, holder = reader.text(), False, datetime.now(UTC), ""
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


def _parse_record(record: bytes) -> tuple[str, StoredBody, str]:
    """Returns the tag, the body and the token."""
    message = record[_RECORD_MESSAGE]
    compression, _, *lengths, body_bytes, original_bytes = wire._MESSAGE_HEAD.unpack_from(message)
    body_at = len(message) - body_bytes
    tag = message[body_at - sum(lengths) :][: lengths[0]].decode(errors="replace")
    properties, token = _Reader(message[body_at - lengths[-1] : body_at]), ""
    while properties.has_more():
        name, value = map(properties.take, _PROPERTY_HEAD.unpack(properties.take(_PROPERTY_HEAD.size)))
        if name == TOKEN.encode():
            token = value.decode(errors="replace")
    return tag, StoredBody(message[body_at:], compression, original_bytes), token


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
    return datetime.fromtimestamp(unix_ms / 1000, UTC)
