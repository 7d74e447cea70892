"""The steps of a job of testing.inline. It answers step lines as ``leasemq work`` and the broker would."""

from __future__ import annotations

import base64
import json
import math
import threading
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Protocol

from .._errors import Refused
from .._message import JobState, Message
from .._owntasks import overlap_text
from .._result import JobStep
from .._sender import jobwire
from .._steps import PARENT, STEP_KEY, Line, key_of
from .._worker.call import Attempt
from .runs import Runs

_MAX_STEPS = 10_000
_MS_PER_WAIT = 100  # as on a broker, a job with many waits lets this much time pass for each before it resumes
_KINDS = {"begin": "run", "sleep": "sleep", "wait": "wait", "send": "send", "gather": "gather"}
_SUSPENDED: Line = {"stopped": "suspended", "error": "the job is suspended"}
_RETRYING: Line = {"stopped": "retrying", "error": "a step has failed, and will be retried"}
_POSTPONED: Line = {"stopped": "postponed", "error": "a step has postponed the job"}
_PAUSES = [{}, _SUSPENDED, _POSTPONED, _RETRYING]  # a later one overrides an earlier one


class Member(Protocol):
    """What steps need to know of an InlineJob."""

    id: str
    topic: str
    group: str
    message: Message
    state: JobState
    steps: InlineSteps
    attempt: Attempt | None

    @property
    def has_ended(self) -> bool: ...
    @property
    def passes_order_key(self) -> bool: ...
    def as_child(self) -> Line: ...
    def withdraw(self) -> None: ...
    def resume(self) -> None: ...
    def is_last_attempt(self) -> bool: ...
    def is_last_try(self, failures: int, retries: int | None) -> bool: ...
    def tries_of(self, failures: int) -> Line: ...
    def reset_failures(self) -> None: ...


class Family(Protocol):
    """What steps need of the store."""

    lock: threading.RLock
    restarts: bool
    now_ms: int
    """The time of sleeps and timeouts, which only drain advances."""

    def add_child(self, topic: str, message: Message, lineage: dict[str, str]) -> Member: ...
    def add_ready(self, job: Any) -> None: ...


@dataclass
class _Step:
    kind: str
    due_ms: int | None = None
    reply: Line = field(default_factory=dict)
    children: dict[str, Member] = field(default_factory=dict)
    final: dict[str, Line] = field(default_factory=dict)  # the children that have timed out, or whose failure is final
    signal: str = ""
    keep_open: bool = False


class InlineSteps:
    def __init__(self, job: Member, family: Family) -> None:
        self._job, self._family = job, family
        self.parent: Member | None = None  # if it awaits this job
        self._saved: dict[str, _Step] = {}
        self._signals: dict[tuple[str, str], bytes] = {}  # by name and key
        self._unread: list[tuple[str, str]] = []
        self._order: list[str | tuple[str, str]] = []  # of the steps and signals
        self._failed_tries = Counter[str]()  # by step
        self.resume_ms = 0  # when the job runs again if only some of its waits have ended
        self.begin_attempt()

    def begin_attempt(self) -> None:
        self.stop: Line = {}
        self.runs = Runs()
        self._failures: dict[str, list[str]] = {}  # the keys of each step's failed children, until they are final
        self._pause: Line = {}
        self.waits: dict[str, _Step] = {}  # the steps that have to wait
        self._wait_of_root = ""  # the first of them whose line lacks in_branch
        self._paused: list[Callable[[Line], None]] = []  # they give the replies that wait for the running functions

    @property
    def pause(self) -> str:
        """Why the attempt is stopped or is about to stop, or ""."""
        return str((self.stop or self._pause).get("stopped", ""))

    @property
    def awaited(self) -> str:
        """The name of the wait that times out first."""
        return min(self.waits, key=lambda name: self.waits[name].due_ms or math.inf, default="")

    def timers(self) -> list[tuple[int, str]]:
        """Returns the ends of the sleeps and timeouts for which the job is suspended, with the names of their steps."""
        waits = self.waits.items() if self._job.state == "suspended" else ()
        return [(step.due_ms, name) for name, step in waits if step.due_ms is not None]

    def awaited_children(self) -> list[Member]:
        return [child for step in self._saved.values() for child in step.children.values()]

    def can_continue(self) -> bool:
        return any(self._is_due(step) or self._is_complete(step) for step in self.waits.values())

    def signal(self, name: str, key: str, value: bytes) -> int:
        with self._family.lock:
            if self._job.state in ("done", "cancelled"):
                return jobwire.SIGNAL_ENDED
            if (name, key) in self._signals:
                return jobwire.SIGNAL_DUPLICATE
            wait = next((step for step in reversed(self._saved.values()) if step.signal == name), None)
            if wait and "timed_out" in wait.reply and not wait.keep_open:
                return jobwire.SIGNAL_TOO_LATE
            if len(self._signals) == _MAX_STEPS // 10:
                raise Refused("TOO_LARGE", "the job has 1,000 signals, which is the limit")
            self._signals[name, key] = value
            self._unread.append((name, key))
            self._order.append((name, key))
            if wait:
                self._read_signal(wait)
            self._job.resume()
            return jobwire.SIGNAL_STORED

    def _read_signal(self, wait: _Step) -> None:
        if not wait.reply and (oldest := next((signal for signal in self._unread if signal[0] == wait.signal), None)):
            self._unread.remove(oldest)
            wait.reply = {"data": self._signals[oldest].decode()}

    def rows(self) -> list[JobStep]:
        """Returns the rows for brokerwire.steps_answer."""
        rows = []
        with self._family.lock:
            for entry in self._order:
                if isinstance(entry, str):
                    rows += self._rows_of(entry, self._saved[entry])
                else:
                    state = "unread" if entry in self._unread else "done"
                    rows.append(JobStep(entry[0], "signal", state, entry[1], self._signals[entry]))
        return rows

    def _rows_of(self, name: str, step: _Step) -> list[JobStep]:
        children, reply = [], step.reply
        for key, child in step.children.items():
            ended = step.final.get(key) or (child.as_child() if child.has_ended else {"state": "open"})
            result = base64.b64decode(ended.get("data_base64", ""))
            children.append(JobStep(name, "child", ended["state"], key, result, ended.get("error", ""), child.id))
        if "timed_out" in reply:
            state = "done" if step.kind == "sleep" else "timed_out"
        elif not self._is_complete(step):
            state = "cancelled" if self._job.state == "cancelled" else "open"
        else:
            state = "failed" if "failed" in reply or any(child.state != "done" for child in children) else "done"
        key, value = reply.get("error_type", "" if step.signal == name else step.signal), reply.get("data", "").encode()
        return [JobStep(name, step.kind, state, key, value, reply.get("error", ""), reply.get("id", "")), *children]

    def conclude(self, outcome: Line) -> Line:
        """Returns the outcome line that counts, given the one that the attempt has written."""
        is_error = outcome["type"] in ("fail", "reject") or outcome.get("delay_ms")
        if self._pause is _SUSPENDED and not self.stop and is_error:
            self._pause = {}  # the error of one branch overrides the suspension of another
        if self._pause is _POSTPONED:
            self.stop = self.stop or _POSTPONED
        if outcome["type"] != "fail":
            return outcome
        if self.runs.overdue and not self.stop:
            replies = [self._fail(line) for line in self.runs.overdue if line["name"] not in self._saved]
            if _RETRYING not in replies:
                self._job.reset_failures()
                return {"type": "postpone", "delay_ms": 0}
            self._pause = _RETRYING
        return outcome

    def stop_for_restart(self) -> Line:
        """Stops the attempt as a graceful shutdown does, and returns the fields of that reply, or none.

        A running function may be waiting for the caller, and a pause or a failure has yet to decide the outcome.
        """
        if self.runs.running or self.pause or self.runs.unstored or any(self._failures.values()):
            return {}
        return self._stop("postponed", "testing.inline starts the job again after a saved step")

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
                tries = self._job.tries_of(self._failed_tries[line.get("name", "")])
                on_reply(reply | tries | {"last_attempt": self._job.is_last_attempt()})

        with self._family.lock:
            reply = self._serve(line, [child for part in parts for child in json.loads(part)])
            if not any(reply is pause for pause in _PAUSES):
                answer(reply)
            else:
                self._pause = max(self._pause, reply, key=_PAUSES.index)
                if "in_branch" in line:
                    answer(reply | {"only_branch": True})
                else:
                    self._paused.append(answer)
            while self._paused and not self.runs.running:
                self._paused.pop(0)(self._stop(self._pause["stopped"], self._pause["error"]))

    def _serve(self, line: Line, children: list[Line]) -> Line:
        op, name = line["op"], line.get("name", "")
        step = self._saved.get(name)
        if op in ("save", "fail", "abandon"):
            self.runs.end(name)
        if self._job.state != "leased":
            return self._stop("postponed", "the job is no longer leased")
        if op == "save":
            self._add(name, _Step("run", reply={"saved": True, "data": line["data"]}))
            return {}
        if op == "fail":
            return self._fail(line)
        if op == "escape":
            self.runs.escaped = self.runs.escaped or name
        is_stopped = self.stop and not (self.pause == "suspended" and op in ("list_sent", "gather"))
        if op in ("abandon", "escape", "misfit", "waiting") or is_stopped:
            return self.stop
        if op == "list_saved":  # values would only save round trips
            return {"unlisted": list(self._saved)}
        if op == "proceed":
            for failed in line["failed"]:
                self._handle_failure(failed, name)
            return {}
        if op in ("reject", "decline"):
            return self._stop("rejected" if op == "reject" else "postponed", line["error"])
        if op == "list_sent":
            return {"child_keys": [""] if step and step.kind == "send" else list(step.children if step else ())}
        if step and step.kind != _KINDS[op]:
            return self._stop("postponed", f"step {name!r} was saved as a {step.kind}, but is now a {_KINDS[op]}")
        if not step and len(self._saved) >= _MAX_STEPS:
            return self._stop("rejected", f"step {name!r}: the job has reached its limit of 10,000 steps")
        if op == "begin":
            if not step and self._job.attempt:
                self.runs.begin(line, self._job.attempt)
            return step.reply if step else {}
        if op == "send":
            return (step or self._add(name, _Step(op, reply={"id": self._send(name, children[0]).id}))).reply
        if op == "gather" and not children:
            return {}
        if not step:
            ms = line["duration_ms"]
            step = self._add(name, _Step(op, self._family.now_ms + ms if ms or op == "sleep" else None))
            if op == "wait":
                step.signal, step.keep_open = line.get("signal") or name, line.get("keep_open", False)
                self._read_signal(step)
                if ms == 1:  # timeout=0 only looks for a signal, so the test need not let time pass
                    step.due_ms = self._family.now_ms
        return self._await(name, step, children, "in_branch" in line)

    def _fail(self, line: Line) -> Line:
        name = line["name"]
        if line.get("postponed"):
            return _POSTPONED
        if not line.get("rejected") and not self._job.is_last_try(self._failed_tries[name], line["retries"]):
            self._failed_tries[name] += 1
            return _RETRYING
        reply = {"saved": True, "failed": True, "error_type": line["error_type"], "error": line["error"]}
        self._saved[name] = _Step("run", reply=reply)
        self._order.append(name)
        self.runs.unstored.add(name)
        return reply

    def _await(self, name: str, step: _Step, children: list[Line], is_in_branch: bool) -> Line:
        keys = [child["child_key"] for child in children]
        for key, fields in zip(keys, children, strict=True):
            if key not in step.children and not step.reply:
                step.children[key] = child = self._send(name, fields)
                child.steps.parent = self._job
        if not step.reply and not self._is_complete(step):
            if not self._is_due(step):
                return self._suspend(name, step, is_in_branch)
            step.reply = {"timed_out": True}
            for key, child in step.children.items():
                if child.state != "done":
                    error = child.as_child()["error"] if child.state == "dead" else ""
                    step.final[key] = {"id": child.id, "state": "timed_out", "error": error}
                    child.withdraw()
        if step.kind != "gather":
            return step.reply
        ended = {key: step.final.get(key) or child.as_child() for key, child in step.children.items()}
        if lost := next((child for child in ended.values() if child["state"] == "lost"), None):
            return self._stop("rejected", f"the result of child {lost['id']} of step {name!r} is lost")
        self._failures[name] = [key for key in keys if key in ended and ended[key]["state"] == "failed"]
        return step.reply | {"children": [ended.get(key, {"state": "timed_out"}) for key in keys]}

    def _suspend(self, name: str, step: _Step, is_in_branch: bool) -> Line:
        if not is_in_branch:
            if (other := self._wait_of_root) and not self.waits[other].kind == step.kind == "gather":
                return self._stop("rejected", overlap_text(other, name))
            self._wait_of_root = name
        self.resume_ms = self._family.now_ms + _MS_PER_WAIT * len(self.waits)
        self.waits[name] = step
        return _SUSPENDED

    def _is_due(self, step: _Step) -> bool:
        return step.due_ms is not None and step.due_ms <= self._family.now_ms

    def _is_complete(self, step: _Step) -> bool:
        if step.kind == "gather":  # the last child usually ends last
            return all(child.has_ended for child in reversed(step.children.values()))
        return bool(step.reply)

    def _handle_failure(self, name: str, follower: str) -> None:
        self.runs.followers.setdefault(name, follower)
        if name in self.runs.unstored:
            self.runs.unstored.remove(name)
            self._job.reset_failures()
        for key in self._failures.pop(name, ()):
            step = self._saved[name]
            step.final.setdefault(key, step.children[key].as_child())
            step.children[key].withdraw()

    def _add(self, name: str, step: _Step) -> _Step:
        self._saved[name] = step
        self._order.append(name)
        self._job.reset_failures()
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
        lineage = {PARENT: job.id, STEP_KEY: key_of(job.id, own, job.group, name, fields["child_key"])}
        options = {option: fields[option] for option in ("tag", "key", "order_key", "priority") if option in fields}
        if not options.get("order_key") and properties.get("leasemq-priority", "normal") == "normal":
            options.setdefault("priority", job.message.priority)
        if fields["topic"] == job.topic and job.passes_order_key:
            options.setdefault("order_key", job.message.order_key)
        body, start_within = base64.b64decode(fields["body_base64"]), fields.get("start_within_ms", 0) / 1000
        message = Message(body, properties=properties, start_within=start_within, **options)
        return self._family.add_child(fields["topic"], message, lineage)
