"""The steps of a job of testing.inline. It answers step lines as ``leasemq work`` and the broker would."""

from __future__ import annotations

import base64
import json
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Protocol

from .._message import JobState, Message
from .._sender import jobwire
from .._steps import PARENT, STEP_KEY, Line, key_of

_MAX_STEPS = 10_000
_KINDS = {"begin": "run", "sleep": "sleep", "wait": "wait", "send": "send", "gather": "gather"}
_SUSPENDED: Line = {"stopped": "suspended", "error": "the job is suspended"}


class Member(Protocol):
    """What steps need to know of an InlineJob."""

    id: str
    group: str
    message: Message
    state: JobState
    steps: InlineSteps

    @property
    def has_ended(self) -> bool: ...
    def as_child(self) -> Line: ...
    def withdraw(self) -> None: ...
    def resume(self) -> None: ...
    def note_new_step(self) -> None: ...
    def is_last_attempt(self) -> bool: ...


class Family(Protocol):
    """What steps need of the store."""

    lock: threading.RLock
    now_ms: int
    """The time of sleeps and timeouts, which only drain advances."""

    def add_child(self, topic: str, message: Message) -> Member: ...
    def add_ready(self, job: Any) -> None: ...


@dataclass
class _Step:
    kind: str
    due_ms: int | None = None
    reply: Line = field(default_factory=dict)
    children: dict[str, Member] = field(default_factory=dict)
    final: dict[str, Line] = field(default_factory=dict)  # the children that have timed out, or whose failure is final


class InlineSteps:
    def __init__(self, job: Member, family: Family) -> None:
        self._job, self._family = job, family
        self.parent: Member | None = None  # if it awaits this job
        self._saved: dict[str, _Step] = {}
        self._signals: dict[str, bytes] = {}
        self.awaited = ""  # the name of the latest step that has suspended the job
        self.begin_attempt()

    def begin_attempt(self) -> None:
        self.stop: Line = {}
        self._running: set[str] = set()
        self._failures: list[tuple[_Step, str]] = []
        self._suspension: Callable[[Line], None] | None = None  # gives the reply that waits for the running functions

    @property
    def must_suspend(self) -> bool:
        return self.stop["stopped"] == "suspended" if self.stop else self._suspension is not None

    @property
    def due_ms(self) -> int | None:
        """The end of the sleep or the timeout for which the job is suspended."""
        return self._saved[self.awaited].due_ms if self._job.state == "suspended" else None

    def awaited_children(self) -> list[Member]:
        return list(self._saved[self.awaited].children.values())

    def can_continue(self) -> bool:
        step = self._saved[self.awaited]
        return self._is_due(step) or self._is_complete(self.awaited, step)

    def signal(self, name: str, value: bytes) -> int:
        with self._family.lock:
            if self._job.state in ("done", "cancelled"):
                return jobwire.SIGNAL_ENDED
            if name in self._signals:
                return jobwire.SIGNAL_DUPLICATE
            if (step := self._saved.get(name)) and step.kind == "wait" and step.reply:
                return jobwire.SIGNAL_TOO_LATE
            self._signals[name] = value
            self._job.resume()
            return jobwire.SIGNAL_STORED

    def follow_state(self) -> None:
        """Does what the job's new state means for itself, its children and its parent."""
        with self._family.lock:
            if self._job.state in ("done", "cancelled"):
                for step in self._saved.values():
                    for child in step.children.values():
                        child.withdraw()
            self._job.resume()
            if self.parent:
                self.parent.resume()

    def request(self, line: Line, on_reply: Callable[[Line], None] | None, parts: list[bytes]) -> None:
        def answer(reply: Line) -> None:
            if on_reply:
                on_reply(reply | {"last_attempt": self._job.is_last_attempt()})

        with self._family.lock:
            reply = self._serve(line, [child for part in parts for child in json.loads(part)])
            if reply is _SUSPENDED:
                self._suspension = answer
            else:
                answer(reply)
            if self._suspension and not self._running:
                suspension, self._suspension = self._suspension, None
                suspension(self._stop(_SUSPENDED["stopped"], _SUSPENDED["error"]))

    def _serve(self, line: Line, children: list[Line]) -> Line:
        op, name = line["op"], line.get("name", "")
        step = self._saved.get(name)
        if op in ("save", "abandon"):
            self._running.discard(name)
        if self._job.state != "leased":
            return self._stop("postponed", "the job is no longer leased")
        if op == "save":
            self._add(name, _Step("run", reply={"saved": True, "data": line["data"]}))
            return {}
        if op in ("abandon", "list_saved") or self.stop:  # a list would only save round trips
            return self.stop
        if op in ("reject", "decline"):
            return self._stop("rejected" if op == "reject" else "postponed", line["error"])
        if op == "list_sent":
            return {"child_keys": [""] if step and step.kind == "send" else list(step.children if step else ())}
        if step and step.kind != _KINDS[op]:
            return self._stop("postponed", f"step {name!r} was saved as a {step.kind}, but is now a {_KINDS[op]}")
        if not step and len(self._saved) >= _MAX_STEPS:
            return self._stop("rejected", f"step {name!r}: the job has reached its limit of 10,000 steps")
        self._close_failures()
        if op == "begin":
            self._running |= set() if step else {name}
            return step.reply if step else {}
        if op == "send":
            return (step or self._add(name, _Step(op, reply={"id": self._send(name, children[0]).id}))).reply
        if op == "gather" and not children:
            return {}
        ms = line["duration_ms"]
        step = step or self._add(name, _Step(op, self._family.now_ms + ms if ms or op == "sleep" else None))
        return self._await(name, step, children)

    def _await(self, name: str, step: _Step, children: list[Line]) -> Line:
        keys = [child["child_key"] for child in children]
        for key, fields in zip(keys, children, strict=True):
            if key not in step.children and not step.reply:
                step.children[key] = child = self._send(name, fields)
                child.steps.parent = self._job
        errors: dict[str, Line] = {}  # of the dead children, which only the attempt that meets the timeout learns
        if not step.reply and not self._is_complete(name, step):
            if not self._is_due(step):
                self.awaited = name
                return _SUSPENDED
            step.reply = {"timed_out": True}
            for key, child in step.children.items():
                if child.state == "dead":
                    errors[key] = {"error": child.as_child()["error"]}
                if child.state != "done":
                    step.final[key] = {"id": child.id, "state": "timed_out"}
                    child.withdraw()
        if step.kind != "gather":
            return step.reply or {"data_base64": base64.b64encode(self._signals[name])}
        ended = {key: step.final.get(key) or child.as_child() for key, child in step.children.items()}
        if lost := next((child for child in ended.values() if child["state"] == "lost"), None):
            return self._stop("rejected", f"the result of child {lost['id']} of step {name!r} is lost")
        self._failures += [(step, key) for key in keys if key in ended and ended[key]["state"] == "failed"]
        return step.reply | {"children": [ended.get(key, {"state": "timed_out"}) | errors.get(key, {}) for key in keys]}

    def _is_due(self, step: _Step) -> bool:
        return step.due_ms is not None and step.due_ms <= self._family.now_ms

    def _is_complete(self, name: str, step: _Step) -> bool:
        if step.kind == "gather":  # the last child usually ends last
            return all(child.has_ended for child in reversed(step.children.values()))
        return step.kind == "wait" and name in self._signals

    def _close_failures(self) -> None:
        for step, key in self._failures:
            step.final.setdefault(key, step.children[key].as_child())
            step.children[key].withdraw()
        self._failures = []

    def _add(self, name: str, step: _Step) -> _Step:
        self._saved[name] = step
        self._job.note_new_step()
        return step

    def _stop(self, outcome: str, error: str) -> Line:
        self.stop = self.stop or {"stopped": outcome, "error": error}
        return self.stop

    def _send(self, name: str, fields: Line) -> Member:
        job = self._job
        own = job.message.properties or {}
        properties = fields.get("properties", {})
        if "traceparent" not in properties:
            properties |= {header: own[header] for header in ("traceparent", "tracestate") if header in own}
        properties[PARENT] = job.id
        properties[STEP_KEY] = key_of(job.id, own, job.group, name, fields["child_key"])
        options = {option: fields[option] for option in ("tag", "key", "order_key", "priority") if option in fields}
        body, start_within = base64.b64decode(fields["body_base64"]), fields.get("start_within_ms", 0) / 1000
        message = Message(body, properties=properties, start_within=start_within, **options)
        return self._family.add_child(fields["topic"], message)
