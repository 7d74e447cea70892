"""Sends a job within a database transaction.

``add`` inserts the job into the table leasemq_outbox, and ``leasemq outbox relay`` sends the committed rows to the
broker. The job is sent at least once if the transaction commits, and never otherwise.

with connection.transaction(), connection.cursor() as cursor:
    key = outbox.add(cursor, ship.message(order))
ship.job(unique_key=key).wait()
"""

from __future__ import annotations

import base64
import inspect
import json
import logging
import sys
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime
from typing import Any, Literal, Protocol, TypedDict

from ._errors import Refused
from ._message import Message, Sent, check_name, delay_milliseconds, milliseconds, to_bytes
from ._outbox_schema import SCRIPTS
from ._sender import search, wire
from ._sender.sender import Sender, _only
from ._task import TaskMessage

__all__ = ["Row", "add", "relay", "row", "schema"]

_TEXT_FIELDS = ("tag", "key", "order_key", "unique_key")
_NO_REPLACE = "a message in the outbox cannot replace a job, because the relay may send it again"
_MAX_TEXT_BYTES = 1 << 20  # as a JSON string, a larger body could grow beyond the relay's limit on a row

search.uses_outbox = True  # another process of the same program may have made the row that this one waits for


class _Cursor(Protocol):
    def execute(self, statement: Any, parameters: Any, /) -> object: ...


class _ReadingCursor(_Cursor, Protocol):
    def fetchall(self) -> Sequence[Any]: ...


class Row(TypedDict):
    """The columns to insert into leasemq_outbox. ``token`` is the job's unique key, unless the message has one."""

    token: str
    topic: str
    message: str


def add(cursor: _Cursor, message: Message, *, topic: str | None = None, sender: Sender | None = None) -> str:
    """Inserts a message within the cursor's transaction, and returns the unique key that its job will have.

    ``cursor`` is a blocking DB-API cursor, such as one of psycopg, mysqlclient, PyMySQL, sqlite3 or Django. The result
    of ``task.message(...)`` knows its topic and its App. Any other message needs ``topic``.

    The around_send hooks of that App, or of ``sender``, surround the insert, and so add the trace context. Raises
    TypeError or ValueError, and inserts nothing, if no broker would accept the message.
    """
    with _preparing(message, topic, sender) as (columns, unique_key):
        statement = "INSERT INTO leasemq_outbox (token, topic, message) VALUES (%s, %s, %s)"
        _execute(cursor, statement, columns["token"], columns["topic"], columns["message"])
    return unique_key


def row(message: Message, *, topic: str | None = None, sender: Sender | None = None) -> Row:
    """Like add, but returns the columns, which the caller inserts with SQLAlchemy or an asynchronous driver."""
    with _preparing(message, topic, sender) as (columns, _):
        return columns


def schema(database: Literal["postgres", "mysql", "mariadb", "sqlite"]) -> list[str]:
    """Returns the statements that create the tables unless they exist, for a migration or a test."""
    if database not in SCRIPTS:
        raise ValueError(f"the outbox supports {', '.join(SCRIPTS)}, not {database!r}")
    return [statement.strip() for statement in SCRIPTS[database].split(";")[:-1]]


def relay(cursor: _ReadingCursor, sender: Sender) -> int:
    """Sends and deletes the rows that the cursor sees, one at a time, and returns their number. It does not commit.

    It replaces ``leasemq outbox relay`` in tests and on SQLite. Within testing.inline, it sends to memory. It marks an
    invalid row with its error and continues. Any other error of Sender.send is raised, and leaves the row in place.
    """
    count = 0
    while True:
        _execute(
            cursor, "SELECT id, token, topic, message FROM leasemq_outbox WHERE error = %s ORDER BY id LIMIT 1", ""
        )
        if not (rows := cursor.fetchall()):
            return count
        id, token, topic, text = rows[0].values() if isinstance(rows[0], dict) else rows[0]
        if not str(token).strip("0-"):  # an ORM has left the token at zero, and such rows must not share a unique key
            token = str(uuid.uuid4())
            _execute(cursor, "UPDATE leasemq_outbox SET token = %s WHERE id = %s", token, id)
        if error := _send_row(sender, str(token), topic, text):
            logging.getLogger("leasemq").error("the row %s is invalid, and stays in the outbox: %s", id, error)
            _execute(cursor, "UPDATE leasemq_outbox SET error = %s WHERE id = %s", error[:255], id)
        else:
            _execute(cursor, "DELETE FROM leasemq_outbox WHERE id = %s", id)
            count += 1


def _send_row(sender: Sender, token: str, topic: str, text: str) -> str:
    """Returns why the row is invalid, or "". It runs no hook, because they have run at the insert."""
    try:
        check_name("topic", topic)
        wire.encode_message(message := _decode(text, token))
    except (TypeError, ValueError, AttributeError) as error:
        return ascii(error)
    if message.unique_key == token:
        message = _with_generated_key(message)
    try:
        _only(sender._send(topic, [message]))
    except Refused as error:
        if error.status not in ("INVALID", "TOO_LARGE"):
            raise
        return str(error)
    return ""


def _execute(cursor: _Cursor, statement: str, *parameters: object) -> None:
    if (sqlite3 := sys.modules.get("sqlite3")) and isinstance(cursor, sqlite3.Cursor | sqlite3.Connection):
        statement = statement.replace("%s", "?")
    if inspect.isawaitable(result := cursor.execute(statement, parameters)):
        if inspect.iscoroutine(result):
            result.close()
        raise TypeError("the cursor is asynchronous; insert the columns of outbox.row(message) instead")


@contextmanager
def _preparing(message: Message, topic: str | None, sender: Sender | None) -> Iterator[tuple[Row, str]]:
    """Yields the row and its unique key, within the hooks."""
    if not isinstance(message, Message):
        raise TypeError(f"the outbox takes task.message(...) or a leasemq.Message, not {type(message).__name__}")
    if isinstance(message, TaskMessage):
        topic, sender = message.topic if topic is None else topic, sender or message._sender
    if topic is None:
        raise TypeError("a message that does not come from task.message(...) needs topic=")
    with (sender or _WITHOUT_HOOKS)._within_hooks(topic, [message], is_batch=False) as sending:
        (message,), token = sending.messages, str(uuid.uuid4())
        if message.replace:
            raise ValueError(_NO_REPLACE)
        yield Row(token=token, topic=topic, message=_encode(message)), message.unique_key or token
        if message.unique_key:
            search.added_keys.append(message.unique_key)
        sending.sent = [Sent("", 0, 0)]


_WITHOUT_HOOKS = Sender()  # it never connects


def _encode(message: Message) -> str:
    """Returns the object of ``leasemq send --format jsonl``, in ASCII, which every connection's encoding passes on."""
    wire.encode_message(message)
    fields: dict[str, Any] = {}
    for name in (*_TEXT_FIELDS, "body"):
        if data := to_bytes(name, getattr(message, name)):
            text = _as_text(data)
            fields |= {f"{name}_base64": _to_base64(data)} if text is None else {name: text}
    for name, value in dict(message.properties or {}).items():
        pair = to_bytes("a property", name), to_bytes("a property", value)
        if None in map(_as_text, pair):
            fields.setdefault("properties_base64", {})[_to_base64(pair[0])] = _to_base64(pair[1])
        else:
            fields.setdefault("properties", {})[pair[0].decode()] = pair[1].decode()
    if isinstance(message.delay, datetime):
        fields["deliver_at"] = message.delay.astimezone(UTC).isoformat()
    elif message.delay:
        fields["delay"] = f"{delay_milliseconds('delay', message.delay)}ms"
    if message.start_within:
        fields["start_within"] = f"{milliseconds('start_within', message.start_within)}ms"
    if message.priority != "normal":
        fields["priority"] = message.priority
    return json.dumps(fields, separators=(",", ":"))


def _decode(text: str, token: str) -> Message:
    """Reverses _encode. Of the rows that other programs insert, it reads those that have only the same fields."""
    fields = json.loads(text)
    if fields.get("replace"):
        raise ValueError(_NO_REPLACE)
    for name in (*_TEXT_FIELDS, "body"):
        if (encoded := fields.pop(f"{name}_base64", None)) is not None:
            fields[name] = _from_base64(encoded)
    for name, value in fields.pop("properties_base64", {}).items():
        fields.setdefault("properties", {})[_from_base64(name)] = _from_base64(value)
    if "deliver_at" in fields:
        fields["delay"] = datetime.fromisoformat(fields.pop("deliver_at"))
    if fields.get("priority") == "normal":  # a new topic gets priorities only if the property states one
        fields.setdefault("properties", {})["leasemq-priority"] = "normal"
    body = fields.pop("body", None)
    return Message(b"" if body is None else body, **fields | {"unique_key": fields.get("unique_key") or token})


def _with_generated_key(message: Message) -> Message:
    """Tells the broker that the unique key only identifies a row, so that no rule frees it early."""
    marked = replace(message, properties={**(message.properties or {}), "leasemq-generated-key": message.unique_key})
    try:
        wire.encode_message(marked)
    except ValueError:  # it has no room for another property
        return message
    return marked


def _as_text(data: bytes) -> str | None:
    with suppress(UnicodeDecodeError):
        if len(data) <= _MAX_TEXT_BYTES:
            return data.decode()
    return None


def _to_base64(data: bytes) -> str:
    return base64.b64encode(data).decode()


def _from_base64(text: str) -> str:
    return base64.b64decode(text, validate=True).decode(errors="surrogateescape")
