"""The frames of docs/reference/protocol.md that a sender needs. This module does no I/O."""

from __future__ import annotations

import math
import struct
from collections.abc import Sequence
from datetime import datetime
from enum import IntEnum
from typing import NamedTuple

from .._errors import Refused
from .._message import Message, Sent, check_priority, delay_milliseconds, milliseconds, to_bytes
from .._steps import PARENT, STEP_KEY

HELLO, SEND, RECALL, CANCEL, WAIT, LOGIN, GOODBYE = 1, 5, 13, 23, 29, 50, 143
PEEK, FIND_MESSAGE, SHOW_ATTEMPTS, SHOW_SHARDS, PEEK_DELAYED = 14, 17, 19, 89, 114
FLAG_ANSWER, FLAG_PUSH, FLAG_CREATE = 1, 2, 4
END_WAIT, FEATURE_WAIT_DETAILS = 116, 1 << 59
FEATURE_REFUSAL, FEATURE_LOGIN, FEATURE_CLUSTER, FEATURE_DUPLICATES = 1 << 4, 1 << 11, 1 << 24, 1 << 38
FEATURE_SHARD, FEATURE_SHARD_LIST = 1 << 17, 1 << 48
FEATURE_ENDINGS, FEATURE_PRIORITIES, FEATURE_SUPERSEDE, FEATURE_ANSWERED = 1 << 42, 1 << 44, 1 << 47, 1 << 58
FEATURE_RELAYED, FEATURE_HISTORIES, FEATURE_TASKS = 1 << 25, 1 << 52, 1 << 62
FEATURE_MEMORY_HOLD, FEATURE_HOLDUP_REASONS = 1 << 49, 1 << 50
SIGNAL, FEATURE_STEPS = 119, 1 << 54
SHOW_OUTBOX, CHANGE_LIMITS = 71, 107
FEATURE_REPLACE, FEATURE_SITES = 1 << 30, 1 << 18
LIST_STEPS, FEATURE_STEP_RECOVERY = 118, 1 << 55
VERSION = 1
REQUIRED_VERSION = 2  # brokers before 0.12 lack it; it changes none of the bodies here
NEWEST_VERSION = 3  # adds the origin of a result to the answer to WAIT

MAX_FRAME_BYTES = 8 << 20
MAX_BODY_BYTES = 4 << 20
MAX_FIELD_BYTES = 255
MAX_PROPERTIES = 64
MAX_PROPERTY_BYTES = 16 << 10
MAX_SEND_MESSAGES = 4096

_HEADER = struct.Struct("<2sBBHHQII")
_MESSAGE_HEAD = struct.Struct("<BBBBBBHII")
_SEND_RESULT = struct.Struct("<HHQI4xQ8x")
_DELAYED, _NUMBERED, _CALENDAR, _REPLACE = 1, 2, 4, 8

HEADER_BYTES = _HEADER.size
SEND_OVERHEAD_BYTES = HEADER_BYTES + 20 + 128 + 4
"""The most that a SEND frame needs besides its messages."""
RECORD_OVERHEAD_BYTES = 136
"""What the broker reserves in a log segment for each message, besides the message."""


class Status(IntEnum):
    """The statuses that a sender can get."""

    OK = 0
    INVALID = 2
    UNSUPPORTED = 3
    TOO_LARGE = 4
    LIMIT_EXCEEDED = 5
    TOPIC_NOT_FOUND = 10
    GROUP_NOT_FOUND = 11
    GROUP_MODE_CONFLICT = 15
    STORE_FULL = 40
    STORE_FAILED = 41
    DRAINING = 42
    UNREADABLE = 43
    SEQ_TOO_OLD = 44
    ALREADY_DELIVERED = 45
    NOT_PENDING = 46
    HANDLE_NOT_FOUND = 47
    BAD_FRAME = 50
    FRAME_TOO_LARGE = 51
    HELLO_REQUIRED = 52
    FLOW_VIOLATION = 53
    SLOW_CONSUMER = 54
    TIMEOUT = 55
    TOO_MANY_CONNECTIONS = 56
    INTERNAL = 57
    LOGIN_REQUIRED = 60
    LOGIN_FAILED = 61
    NOT_ALLOWED = 62
    THROTTLED = 63

    @classmethod
    def _missing_(cls, value: object) -> Status:
        return cls.INTERNAL  # as the protocol requires for an unknown status


_REASONS = {
    Status.TOO_LARGE: "the message exceeds a limit of the broker",
    Status.INVALID: "the broker does not accept the message; its time may be more than 365 days ahead",
    Status.STORE_FULL: "the broker has no disk space",
}
# An INVALID result carries its cause in place of the offset.
_CAUSES = {
    1: "the priority of the message must be high, normal or low",
    2: "the topic has no priorities: turn them on with leasemq topic update TOPIC --priorities, or with topic create"
    " for a new topic",
}
_WRONG_SHARD = 5  # a cause, with which the queue is an index in the list of shards
# The broker reads these properties only at the front, and in this order.
_OWN_PROPERTIES = ("leasemq-start-within-ms", "leasemq-invisible-ms", "leasemq-priority")


class ProtocolError(ConnectionError):
    """The peer does not speak the protocol."""


class StatusError(Exception):
    """An answer or a GOODBYE whose status is not OK."""

    def __init__(self, status: Status, message: str = "", detail: int = 0) -> None:
        super().__init__(f"{status.name}: {message}")
        self.status, self.message, self.detail = status, message, detail

    def refused(self) -> Refused:
        return Refused(self.status.name, self.message)


class Header(NamedTuple):
    opcode: int
    flags: int
    status: Status
    request_id: int
    body_bytes: int


class Hello(NamedTuple):
    features: int
    max_frame_bytes: int
    max_body_bytes: int
    credit_bytes: int


class Encoded(NamedTuple):
    """A message without its producer id and sequence, which belong between the two parts."""

    head: bytes
    rest: bytes

    def entry_bytes(self) -> int:
        return 4 + len(self.head) + 16 + len(self.rest)

    def numbered(self, producer: int, sequence: int) -> bytes:
        head = self.head
        return b"%b%c%b%b%b" % (
            head[:1],
            head[1] | _NUMBERED,
            head[2:],
            struct.pack("<QQ", producer, sequence),
            self.rest,
        )


def frame(opcode: int, flags: int, request_id: int, body: bytes) -> bytes:
    return _HEADER.pack(b"LQ", VERSION, opcode, flags, 0, request_id, len(body), 0) + body


def parse_header(data: bytes) -> Header:
    magic, version, opcode, flags, status, request_id, body_bytes, _ = _HEADER.unpack(data)
    if magic != b"LQ" or version != VERSION or body_bytes > MAX_FRAME_BYTES:
        if data.startswith(b"HTTP/"):
            raise ProtocolError(
                "the peer is not a leasemq broker: it answers in HTTP, as the console and the HTTP API do;"
                " connect to the broker's port for clients (--listen, by default 7650)"
            )
        raise ProtocolError(f"the peer is not a leasemq broker: it sent {data[:16]!r}")
    return Header(opcode, flags, Status(status), request_id, body_bytes)


def only_answer(data: bytes, opcode: int, request_id: int) -> bytes | None:
    """Returns the body if data is exactly one successful answer to the request."""
    header = _HEADER.pack(b"LQ", VERSION, opcode, FLAG_ANSWER, 0, request_id, max(len(data) - HEADER_BYTES, 0), 0)
    return data[HEADER_BYTES:] if data.startswith(header) else None


def parse_error(status: Status, body: bytes) -> StatusError:
    _, detail, length = _unpack("<BQH", body)
    return StatusError(status, body[11 : 11 + length].decode(errors="replace"), detail)


def hello_request(features: int, client_info: str) -> bytes:
    info = client_info.encode(errors="replace")[:MAX_FIELD_BYTES]
    return struct.pack("<BBQH", VERSION, NEWEST_VERSION, features, 0) + short(info)


def superseding_hello_request(hello: bytes, client_id: int, connection: int) -> bytes:
    return hello + struct.pack("<QQ", client_id, connection)


def parse_hello(body: bytes) -> Hello:
    _, features, _, credit_bytes, max_frame_bytes, max_body_bytes = _unpack("<BQIIII", body)
    return Hello(features, max_frame_bytes, max_body_bytes, credit_bytes)


def parse_hello_version(body: bytes) -> int:
    return _unpack("<B", body)[0]


def parse_hello_epoch(body: bytes) -> int:
    return _unpack("<BQI", body)[2]


def parse_hello_identity(body: bytes) -> str:
    """Returns the identity of the broker's cluster, or "" if the broker states none."""
    (length,) = _unpack("<25xB", body)
    broker_id = body[26 : 26 + length].decode(errors="replace")
    return broker_id if broker_id.startswith("leasemq-") else ""


def parse_hello_site(body: bytes) -> int:
    """Returns a number that grows when a standby retires its source, or 0 if the broker states none."""
    (length,) = _unpack("<25xB", body)
    return int.from_bytes(body[28 + length : 32 + length], "little")  # it follows the id and the client's port


def parse_hello_shard(body: bytes) -> str:
    """Returns the name of the broker's shard, or "" if it has none."""
    (id_bytes,) = _unpack("<25xB", body)
    name = body[26 + id_bytes + 6 :]  # it follows the broker id, the client's port and the site
    return name[1 : 1 + name[0]].decode(errors="replace") if name else ""


def login_request(mechanism: str, data: bytes) -> bytes:
    return short(mechanism.encode()) + struct.pack("<H", len(data)) + data


def parse_login(body: bytes) -> tuple[bool, bytes]:
    done, length = _unpack("<BH", body)
    return bool(done), body[3 : 3 + length]


def encode_message(message: Message) -> Encoded:
    """Raises ValueError or TypeError for a message that no broker would accept."""
    body = to_bytes("body", message.body)
    if len(body) > MAX_BODY_BYTES:
        raise ValueError(f"the body has {len(body)} bytes; the limit is {MAX_BODY_BYTES}")
    fields = (
        text_field("tag", message.tag, MAX_FIELD_BYTES),
        text_field("key", message.key, MAX_FIELD_BYTES),
        text_field("order_key", message.order_key, MAX_FIELD_BYTES),
        text_field("unique_key", message.unique_key, MAX_FIELD_BYTES),
    )
    check_priority(message.priority)
    prioritized = message.priority != "normal"
    properties = _encode_properties(message) if message.properties or message.start_within or prioritized else b""
    flags, deliver_at = 0, b""
    if isinstance(message.delay, datetime):
        if message.delay.utcoffset() is None:
            raise ValueError("a datetime as delay must have a time zone")
        at_ms = max(math.ceil(round(message.delay.timestamp() * 1000, 3)), 1)
        flags, deliver_at = _DELAYED | _CALENDAR, struct.pack("<Q", at_ms)
    elif message.delay and (delay_ms := delay_milliseconds("delay", message.delay)):
        flags, deliver_at = _DELAYED, struct.pack("<Q", delay_ms)
    if message.replace:
        if not message.unique_key:
            raise ValueError("replace needs a unique_key")
        flags |= _REPLACE
    head = _MESSAGE_HEAD.pack(0, flags, *map(len, fields), len(properties), len(body), len(body))
    return Encoded(head + deliver_at, b"".join((*fields, properties, body)))


def _encode_properties(message: Message) -> bytes:
    try:
        properties = dict(message.properties or {})
    except TypeError, ValueError:
        raise TypeError(f"properties must be a dict, not {type(message.properties).__name__}") from None
    if properties.pop(STEP_KEY, None) is not None:  # a child has passed on its own, which must identify only one job
        properties.pop(PARENT, None)
    if message.start_within and (within_ms := milliseconds("start_within", message.start_within)):
        properties["leasemq-start-within-ms"] = str(within_ms)
    if message.priority != "normal":
        properties["leasemq-priority"] = message.priority
    pairs = [(name, properties.pop(name)) for name in _OWN_PROPERTIES if name in properties]
    pairs += properties.items()
    if len(pairs) > MAX_PROPERTIES:
        raise ValueError(f"there are {len(pairs)} properties; the limit is {MAX_PROPERTIES}")
    encoded = b""
    for name_text, value_text in pairs:
        name = text_field("a property name", name_text, MAX_FIELD_BYTES)
        value = text_field(f"the property {name_text!r}", value_text, MAX_PROPERTY_BYTES)
        if not name:
            raise ValueError("a property name is empty")
        encoded += struct.pack("<BH", len(name), len(value)) + name + value
    if len(encoded) > MAX_PROPERTY_BYTES:
        raise ValueError(f"the properties have {len(encoded)} bytes; the limit is {MAX_PROPERTY_BYTES}")
    return encoded


def send_request(topic: str, messages: Sequence[bytes], answered: int = 0) -> bytes:
    parts = [struct.pack("<iQQ", -1, 0, answered), short(topic.encode()), struct.pack("<I", len(messages))]
    for message in messages:
        parts += (struct.pack("<I", len(message)), message)
    return b"".join(parts)


def parse_send(body: bytes, count: int) -> list[Sent | StatusError]:
    end = 4 + count * _SEND_RESULT.size
    if len(body) < end or _unpack("<I", body)[0] != count:
        raise ProtocolError(f"the answer does not have {count} results")
    refusal_end = end + 1 + (body[end] if len(body) > end else 0)
    duplicates: set[int] = set()
    shards: list[str] = []
    if len(body) > refusal_end:
        (length,) = _unpack("<I", body[refusal_end:])
        duplicates.update(_unpack(f"<4x{min(length, count)}I", body[refusal_end:]))
        shards = _parse_names(body[refusal_end + 4 + 4 * length :])
    refusal = body[end + 1 : refusal_end].decode(errors="replace")
    reasons = _REASONS | {Status.LIMIT_EXCEEDED: refusal, Status.UNSUPPORTED: refusal}
    return [
        StatusError(
            Status(status), (status == Status.INVALID and _cause(offset, queue, shards)) or reasons.get(status, "")
        )
        if status
        else Sent(f"{epoch:08x}-{position:016x}", queue, offset, i in duplicates)
        for i, (status, queue, offset, epoch, position) in enumerate(_SEND_RESULT.iter_unpack(body[4:end]))
    ]


def parse_shard_list(body: bytes) -> list[str] | None:
    """Returns the list in the answer to SHOW_SHARDS, or None if the broker is no shard."""
    (name_bytes,) = _unpack("<xB", body)
    return _parse_names(body[2 + name_bytes :]) if name_bytes else None


def _parse_names(names: bytes) -> list[str]:
    """Parses a list of short strings that ends a body, and may be absent."""
    parsed, at = [], 4
    while at < len(names):
        parsed.append(names[at + 1 : at + 1 + names[at]].decode(errors="replace"))
        at += 1 + names[at]
    return parsed


def _cause(cause: int, queue: int, shards: list[str]) -> str | None:
    if cause != _WRONG_SHARD or queue >= len(shards):
        return _CAUSES.get(cause)
    names = ",".join(shards)
    return f"wrong shard: the key belongs to shard {shards[queue]}; send it there, or route over the shards {names}"


def text_field(name: str, value: str, limit: int) -> bytes:
    if not isinstance(value, str):
        raise TypeError(f"{name} must be a str, not {type(value).__name__}")
    data = value.encode(errors="surrogateescape")
    if len(data) > limit:
        raise ValueError(f"{name} has {len(data)} bytes; the limit is {limit}")
    return data


def short(data: bytes) -> bytes:
    return bytes([len(data)]) + data


def _unpack(layout: str, body: bytes) -> tuple[int, ...]:
    try:
        return struct.unpack_from(layout, body)
    except struct.error:
        raise ProtocolError("an answer of the broker is too short") from None
