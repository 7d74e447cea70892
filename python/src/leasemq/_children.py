"""The children of a step: how they are sent, and what their endings mean."""

from __future__ import annotations

import base64
import hashlib
import json
import os
import threading
from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from typing import Any

from ._errors import JobNotFound, Refused, Reject
from ._message import NO_ORDER_KEY, UNSTATED_PRIORITY, Message, Sent, milliseconds, to_bytes, to_json
from ._sender import history, jobwire, wire
from ._sender.sender import Sender
from ._steps import MAX_NAME_BYTES, Exchange, Line, OnReply, Steps
from ._task import TaskMessage

MAX_CHILDREN = 10_000
_MAX_BODY_BYTES = 1 << 20
_PART_BYTES = 256 << 10  # with one more child of the largest size, a line stays below its limit


class Failed(Reject):
    """A function or a child has failed, or a signal does not fit its type. Uncaught, it rejects the job.

    ``step`` is the step's name, and ``error`` is the reason. For a function, ``error_type`` is the name of its
    exception's class. For a child, ``id`` is its id, and ``state`` is how it has ended, such as "dead" or "cancelled",
    or "done" if it lacks its result. If gather raises it, these describe one child that has failed, ``failures`` has a
    Failed for each such key, and ``results`` has the results of the other children. The same holds for the branches
    of parallel.
    """

    def __init__(
        self, text: str, step: str = "", id: str = "", state: str = "", error: str = "", error_type: str = ""
    ) -> None:
        super().__init__(text)
        self.step, self.id, self.state, self.error, self.error_type = step, id, state, error, error_type
        self.failures: dict[Any, Failed] = {}
        self.results: dict[Any, Any] = {}


class Timeout(Failed):
    """The timeout of a step has passed. Its function or its children are stopped, but may already have acted."""


def by_key(steps: Steps, name: str, children: Iterable[tuple[object, object]]) -> dict[str, TaskMessage[Any]]:
    """Returns the children by the texts that identify them in every attempt."""
    keyed: dict[str, TaskMessage[Any]] = {}
    for key, message in children:
        if not isinstance(message, TaskMessage):
            raise steps.reject(f"a child of step {name!r} must come from task.message(...), not be a {_kind(message)}")
        try:
            text = _key_text(key)
        except TypeError, ValueError:
            raise steps.reject(f"a key of step {name!r} is a {_kind(key)}; use a str, a number or a tuple") from None
        if text in keyed:
            raise steps.reject(f"two children of step {name!r} have the key {text!r}: give each its own")
        keyed[text] = message
    if len(keyed) > MAX_CHILDREN:
        raise steps.reject(
            f"step {name!r} has {len(keyed)} children, but the limit is {MAX_CHILDREN}: let each child do more, or"
            " gather in two levels"
        )
    return keyed


def _kind(value: object) -> str:
    return type(value).__name__


def _key_text(key: object) -> str:
    key = os.fspath(key) if isinstance(key, os.PathLike) else key
    data = key.encode() if isinstance(key, str) else to_json(key).strip(b'"')
    if len(data) > MAX_NAME_BYTES:
        data = b"%b#%b" % (data[:190], hashlib.sha256(data).hexdigest().encode())
    return data.decode(errors="ignore")


def send(steps: Steps, op: str, name: str, children: Mapping[str, TaskMessage[Any]], **fields: int) -> Exchange[Line]:
    """Makes a request with children. Only those that no earlier attempt has sent pass through around_send.

    The reply's field ``sent_keys`` names those children.
    """
    lines: dict[str, Line] = {key: {"child_key": key} for key in children}
    sent = set()
    if not steps.is_new(name):
        listed = yield from steps.ask("list_sent", name=name)
        if op != "gather" or listed.get("stopped") != "suspended":
            steps.accept(listed)
        sent = set(listed.get("child_keys", ()))
    steps.check_not_cancelled(name)
    batches: dict[tuple[Sender, str], list[str]] = {}
    for key, child in children.items():
        if key not in sent:
            batches.setdefault((child._sender, child.topic), []).append(key)
    with ExitStack() as hooks:
        for (sender, topic), keys in batches.items():
            sending = hooks.enter_context(sender._within_hooks(topic, map(children.get, keys), len(children) > 1))
            hooks.push(lambda kind, *_, s=sending: None if kind else s.sent.extend([Sent("", 0, 0)] * len(s.messages)))
            for key, message in zip(keys, sending.messages, strict=True):
                lines[key] |= _fields_of(steps, name, topic, message)
        reply = yield from steps.ask(op, _parts(lines.values()), name=name, **fields)
        if reply.get("stopped") != "suspended":  # a suspension is no failure of the send
            steps.accept(reply)
    return steps.accept(reply) | {"sent_keys": children.keys() - sent}


def add_tokens(steps: Steps, children: Iterable[tuple[TaskMessage[Any], Line]]) -> Exchange[None]:
    """Turns the ``id`` in the line of each stored Django child into the id of its result.

    Every attempt draws new tokens, so only the stored message has the one that counts.
    """
    wanted = [(child, line) for child, line in children if line.get("id") and token_of(child)]
    if not wanted:
        return

    def read(on_reply: OnReply) -> None:
        try:
            reply: Line = {"tokens": [_stored_token(child._sender, line["id"]) for child, line in wanted]}
        except Exception as error:
            reply = {"error": str(error)}
        on_reply(reply)

    # The step may be running in an event loop, which must not block.
    reply = yield lambda on_reply: threading.Thread(target=read, args=(on_reply,), daemon=True).start()
    steps.check()
    if "error" in reply:
        raise steps.decline(f"cannot read the id of a Django child: {reply['error']}")
    for (_, line), token in zip(wanted, reply["tokens"], strict=True):
        line["id"] = history.with_token(line["id"], token)


def token_of(child: Message) -> str | None:
    """Returns the token that this attempt has drawn for a Django child, or None for another child."""
    return (child.properties or {}).get(history.TOKEN)


def _stored_token(sender: Sender, id: str) -> str:
    """Returns "" if retention has deleted the message, or if the user may not look at it."""
    job = jobwire.JobRef(jobwire.parse_id(id))
    try:
        return sender._finish(sender._on_shard(lambda job: history.read_token(job, sender._timeout), job))
    except JobNotFound:
        return ""
    except Refused as error:
        if error.status in ("NOT_ALLOWED", "TOPIC_NOT_FOUND"):
            return ""
        raise


def _fields_of(steps: Steps, name: str, topic: str, message: Message) -> Line:
    if message.delay or message.unique_key or message.replace:
        raise steps.reject(
            f"a child of step {name!r} cannot have a delay or a unique key: its step already sends it only once, and"
            " the parent can sleep before that step"
        )
    try:
        wire.encode_message(message)
        if len(body := to_bytes("body", message.body)) > _MAX_BODY_BYTES:
            raise ValueError(f"it has {len(body)} bytes, but the limit is {_MAX_BODY_BYTES}: pass a reference instead")
    except (TypeError, ValueError) as error:
        raise steps.reject(f"cannot send a child of step {name!r}: {error}") from None
    fields: Line = {"topic": topic, "body_base64": base64.b64encode(body).decode()}
    if message.order_key is NO_ORDER_KEY:
        fields["order_key"] = ""
    optional = {
        "tag": message.tag,
        "key": message.key,
        "order_key": message.order_key,
        "properties": dict(message.properties or {}),
        "priority": message.priority is not UNSTATED_PRIORITY and message.priority,
        "start_within_ms": message.start_within and milliseconds("start_within", message.start_within),
    }
    return fields | {field: value for field, value in optional.items() if value}


def _parts(lines: Iterable[Line]) -> list[bytes]:
    parts: list[list[str]] = [[]]
    size = 0
    for text in map(json.dumps, lines):
        if size > _PART_BYTES:
            parts.append([])
            size = 0
        parts[-1].append(text)
        size += len(text)
    return [f"[{','.join(part)}]".encode() for part in parts]


def data_of(fields: Line) -> bytes:
    """Returns the JSON in a reply. A child without a result has returned None."""
    data: bytes = base64.b64decode(fields["data_base64"]) if "data_base64" in fields else b""
    return data or fields.get("data", "").encode() or b"null"


def outcome_of(steps: Steps, name: str, key: str, child: TaskMessage[Any], ended: Line) -> Any:
    """Returns the result of a child, or a Failed."""
    id, task = ended.get("id", ""), child._definition
    what = f"step {name!r}: the child {key!r}" if key else f"step {name!r}: the job of {task}"
    if ended["state"] == "done":
        try:
            return task.codec.decode_result(data_of(ended))
        except Exception as error:  # the application's validators can raise anything
            if ended.get("data") or ended.get("data_base64"):
                why = f"the result of the job {id} of step {name!r} does not fit {task}: {error}"
                raise steps.decline(why) from None
        steps.tell("misfit", name=name, kind="gather")  # no deployment can supply the result
        reason = "it has no result, because it raised Duplicate without one or returned None"
        return Failed(f"{what} is done, but {reason}", name, id, "done", reason)
    state, reason = ended.get("ending", "ended"), ended.get("error", "")
    why = f": {reason}" if reason else ""
    if ended["state"] == "timed_out":
        return Timeout(f"{what} was not done in time{why}", name, id, "cancelled", reason)
    return Failed(f"{what} is {state}{why}", name, id, state, reason)


def failure_of(outcomes: dict[Any, Any]) -> Failed | None:
    """Returns the exception of a gather that has these outcomes, or None if all are results."""
    failures = {key: value for key, value in outcomes.items() if isinstance(value, Failed)}
    if not failures:
        return None
    first = min(failures.values(), key=lambda failure: not isinstance(failure, Timeout))
    # Of the failures of that kind, one with an error says the most.
    named = min(failures.values(), key=lambda failure: (type(failure) is not type(first), not failure.error))
    text = str(named) + (f"; {len(failures)} of {len(outcomes)} children have failed" if len(failures) > 1 else "")
    whole = type(first)(text, first.step, first.id, first.state, first.error)
    whole.failures, whole.results = failures, {key: outcomes[key] for key in outcomes if key not in failures}
    return whole
