"""Messages as users describe them, and the conversion of their values."""

from __future__ import annotations

import json
import math
import re
from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field, fields, is_dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Literal, cast
from uuid import UUID

type Duration = float | timedelta | str
"""Seconds, a timedelta, or a text with units, such as "10m" or "1h30m"."""

Priority = Literal["high", "normal", "low"]


class _Marked(str):
    def __reduce__(self) -> tuple[type[str], tuple[str]]:
        return str, (str(self),)


UNSTATED_PRIORITY = cast(Priority, _Marked("normal"))
"""The default priority of a task. It equals "normal", but a child with this very object gets its parent's priority."""

NO_ORDER_KEY: str = _Marked("")
"""An empty order key that the code has stated. A child with this very object does not inherit its parent's key."""

JobState = Literal[
    "delayed",
    "ready",
    "blocked",
    "leased",
    "suspended",
    "retrying",
    "done",
    "cancelled",
    "dead",
    "dropped",
    "skipped",
    "ended",
]

MAX_DELAY_MS = 365 * 24 * 60 * 60 * 1000


@dataclass(frozen=True, slots=True)
class Message:
    """A message to send. A body of bytes is sent as it is, a str as UTF-8, and anything else as JSON.

    In JSON, a datetime, date, UUID or Decimal is a string, an enum is its value, and a dataclass is an object.
    """

    body: object
    _: KW_ONLY
    key: str = ""
    """The application's key. It chooses the queue unless there is an order key."""
    order_key: str = ""
    """Messages with the same order key go to one queue, and an ordered group runs them one at a time."""
    unique_key: str = ""
    """While the topic keeps this key taken, another message with it is not stored, and gets the first's result."""
    tag: str = ""
    """Groups can filter by the tag."""
    properties: Mapping[str, str] | None = None
    delay: Duration | datetime = 0
    """The message becomes ready after this time, or at this datetime, which must have a time zone.

    A negative duration or a time in the past means now.
    """
    start_within: Duration = 0
    """A job that has not started this long after it became ready is dead. 0 means no limit."""
    priority: Priority = "normal"
    """Consumers get high messages first and low ones last. An existing topic must have --priorities for both."""
    replace: bool = False
    """The message is stored even if its unique key is taken, and cancels that key's job if it is still delayed."""


@dataclass(frozen=True, slots=True)
class Sent:
    """Where a message is stored. A delayed message has the offset 0."""

    id: str
    queue: int
    offset: int
    duplicate: bool = False
    """The message was dropped because of its unique key. The other fields describe the earlier message."""

    @property
    def shard(self) -> str:
        """The shard that a Sender with ``shards`` has chosen, or "". Store it together with the id."""
        return ""


@dataclass(frozen=True, slots=True)
class SentToShard(Sent):
    """The Sent of a Sender with ``shards``. Sent itself keeps four fields, because programs unpack and store them."""

    shard: str = ""


@dataclass(slots=True)
class Sending:
    """One call that sends messages, as an around_send hook sees it."""

    topic: str
    messages: list[Message]
    """Before its yield, the hook may replace entries, as with ``dataclasses.replace(message, properties=...)``."""
    is_batch: bool
    """The call is send_batch or asend_batch."""
    sent: list[Sent] = field(default_factory=list)
    """After the yield, where each message is stored, or empty after a failure. Steps and the outbox give empty ids."""


def to_bytes(name: str, value: object) -> bytes:
    if isinstance(value, bytes | bytearray | memoryview):
        return bytes(value)
    if isinstance(value, str):
        return value.encode(errors="surrogateescape")
    try:
        return to_json(value)
    except TypeError as error:
        raise TypeError(f"{name} must be bytes, a str or a JSON value: {error}") from None
    except ValueError as error:
        raise ValueError(f"{name} cannot be encoded as JSON: {error}") from None


def to_json(value: object) -> bytes:
    text = _ENCODER.encode(value)
    try:
        return text.encode()
    except UnicodeEncodeError:  # JSON must be UTF-8, but it can escape the surrogates of an undecodable file name
        return _BYTE_SURROGATE.sub(lambda match: f"\\u{ord(match[0]):x}", text).encode()


def _json_form(value: object) -> object:
    if isinstance(value, date):
        return value.isoformat()
    if isinstance(value, UUID | Decimal):
        return str(value)
    if isinstance(value, Enum):
        return value.value
    if isinstance(value, Message):
        raise TypeError("a Message is not a body; pass it to send_batch")
    if is_dataclass(value) and not isinstance(value, type):
        return {member.name: getattr(value, member.name) for member in fields(value)}
    raise TypeError(f"Object of type {type(value).__name__} is not JSON serializable")


_BYTE_SURROGATE = re.compile("[\udc80-\udcff]")
_ENCODER = json.JSONEncoder(ensure_ascii=False, allow_nan=False, separators=(",", ":"), default=_json_form)


def check_priority(priority: Priority) -> None:
    if priority not in ("high", "normal", "low"):
        raise ValueError(f"priority must be 'high', 'normal' or 'low', not {priority!r}")


_UNIT_SECONDS = {"ms": 0.001, "s": 1, "m": 60, "h": 3600, "d": 86400, "w": 7 * 86400}
_DURATION_FORMS = 'seconds, a timedelta or a text like "1h30m" with the units ms, s, m, h, d and w'
_QUANTITY = re.compile(r"([0-9]{1,15}(?:\.[0-9]{1,15})?)(ms|[smhdw]) ?")


def seconds(name: str, duration: Duration) -> float:
    """Converts the duration in the argument with the given name."""
    if isinstance(duration, timedelta):
        return duration.total_seconds()
    if isinstance(duration, str):
        if not duration or _QUANTITY.sub("", duration):
            raise ValueError(f"{name} must be {_DURATION_FORMS}, not {duration!r}")
        return sum(float(number) * _UNIT_SECONDS[unit] for number, unit in _QUANTITY.findall(duration))
    if not hasattr(duration, "__float__"):
        raise TypeError(f"{name} must be {_DURATION_FORMS}, not {type(duration).__name__}")
    return float(duration)


def milliseconds(name: str, duration: Duration) -> int:
    """Converts a duration, rounding up."""
    length = seconds(name, duration)
    if not 0 <= length <= MAX_DELAY_MS / 1000:
        raise ValueError(f"{name} must be between 0 and 365 days, not {duration!r}")
    return math.ceil(round(length * 1000, 6))


def delay_milliseconds(name: str, delay: Duration) -> int:
    """Converts a delay, rounding up. A negative one is 0, because it is the time until a moment that has passed."""
    if isinstance(delay, str) and delay.startswith("-"):
        delay = -seconds(name, delay[1:])
    length = seconds(name, delay)
    if length > MAX_DELAY_MS / 1000:
        raise ValueError(f"{name} must be at most 365 days, not {delay!r}")
    return 0 if length < 0 else milliseconds(name, delay)


_NAME = re.compile(r"[A-Za-z0-9_-][A-Za-z0-9._-]{0,126}")


def check_name(kind: str, name: str) -> None:
    if not isinstance(name, str):
        raise TypeError(f"{kind} must be a str, not {type(name).__name__}")
    if not _NAME.fullmatch(name):
        raise ValueError(
            f"the {kind} name {name!r} is invalid: use 1 to 127 letters, digits, '.', '_' and '-', and no leading '.'"
        )
