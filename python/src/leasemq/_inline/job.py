"""A job of testing.inline. It takes the lines of its attempts, as ``leasemq work`` and the broker would."""

from __future__ import annotations

import base64
import itertools
import json
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from datetime import UTC, datetime
from typing import Any

from .._app import Subscription
from .._errors import CheckpointError
from .._message import JobState, Message
from .._sender import jobwire
from .._sender.jobwire import JobRef, WaitAnswer
from .._steps import Line
from .._worker.call import Attempt
from .._worker.channel import MAX_OUTPUT_BYTES
from .brokerwire import WaitRequest
from .output import InlineOutput
from .steps import Family, InlineSteps

_PROFILE_FAILURES = {"jobs": 25, "events": 16}
_DEFAULT_STEP_RETRIES = 24  # if neither the task nor the group has a limit
_MAX_RESTARTS = 100  # each replays all earlier steps


class InlineJob:
    """One message in one group. ``subscription`` is None if the apps under test do not consume its topic."""

    def __init__(
        self, id: str, topic: str, message: Message, subscription: Subscription | None, family: Family
    ) -> None:
        self._family = family
        self.steps = InlineSteps(self, family)
        self.id, self.topic, self.message, self.subscription = id, topic, message, subscription
        self.group = subscription.group if subscription else ""
        delay = message.delay
        self.is_deferred = delay > datetime.now(UTC) if isinstance(delay, datetime) else bool(delay)
        """The job is delayed or postponed, and does not run until the test asks for it."""
        self.state: JobState = "delayed" if self.is_deferred else "ready"
        self.attempt: Attempt | None = None
        self.attempt_over: Future[None] = Future()
        self.attempts = self._failures = self._suspensions = 0
        self._own_failures = 0  # those of _failures that are not the failed try of a step
        self._restarts_left = _MAX_RESTARTS if family.restarts else 0
        self.is_restarting = False
        """The job starts again after a saved step, and the test sees that as the same attempt."""
        self._error = self._progress = self.traceback = ""
        self._checkpoint = self._result = b""
        self._result_kind = 0
        self.output = InlineOutput()
        self.bookings: dict[int, tuple[int, int]] = {}
        """The units that were booked and used, by request."""
        self._booking_requests = itertools.count(1)

    @property
    def has_ended(self) -> bool:
        return self.state in ("done", "dead", "cancelled")

    @property
    def can_start(self) -> bool:
        return self.subscription is not None and not self.is_deferred and self.state in ("ready", "retrying")

    def release(self) -> None:
        self.is_deferred = False
        if self.state == "delayed":
            self.state = "ready"

    def cancel(self) -> bool:
        if not self.has_ended:
            self.state, self._error = "cancelled", "a client or an operator withdrew it"
            if self.attempt and self.attempt.batch:
                self.attempt.is_withdrawn = True
                self.attempt.withdraw_from_batch()
            elif self.attempt:
                self.attempt.cause = "cancelled"
            self.steps.follow_state()
        return self.state == "cancelled"

    def withdraw(self) -> None:
        """Cancels a child that its parent no longer needs, also if it is dead."""
        if self.state == "dead":
            self.state = "retrying"
        self.cancel()

    def resume(self) -> None:
        """Makes a suspended job ready if one of its waits has ended."""
        if self.state == "suspended" and self.steps.can_continue():
            self.state = "ready"
            self._family.add_ready(self)

    def is_last_attempt(self) -> bool:
        assert self.subscription
        retries = self.subscription.retries.get(self.message.tag)
        return self.steps.pause != "retrying" and self._has_no_retry(self._own_failures, retries)

    def is_last_try(self, failures: int, retries: int | None) -> bool:
        """Reports whether a step that has failed so often has no retry left. None stands for the default."""
        assert self.subscription
        if retries is None:
            retries = self.subscription.retries.get(self.message.tag)
        if retries is None and self._max_failures() < 0:
            retries = _DEFAULT_STEP_RETRIES
        return self._has_no_retry(failures, retries)

    def _has_no_retry(self, failures: int, retries: int | None) -> bool:
        return failures + 1 == self._max_failures() or (retries is not None and failures >= retries)

    def tries_of(self, failures: int) -> Line:
        """Returns the fields of a reply that describe a step which has failed so often."""
        is_at_limit = self._has_no_retry(failures, None)
        return {"failures": failures, "at_group_limit": is_at_limit, "last_try": self.is_last_try(failures, None)}

    def reset_failures(self) -> None:
        self._failures = self._own_failures = 0

    def as_child(self) -> Line:
        """Returns the entry of this job, which has ended, in the reply to its parent's gather."""
        if self.state != "done":
            return {"id": self.id, "state": "failed", "ending": self.state, "error": self._error}
        state = "lost" if self._result_kind == jobwire.RESULT_DISCARDED else "done"
        return {"id": self.id, "state": state, "data_base64": base64.b64encode(self._result)}

    def request_step(self, line: Line, on_reply: Callable[[Line], None] | None, parts: list[bytes]) -> None:
        def deliver(reply: Line) -> None:
            if line["op"] == "begin" and "saved" in reply:
                self.output.replay(line["name"])
            if line["op"] == "save" and self._restarts_left:
                reply = reply | self._stop_for_restart()
            if on_reply:
                on_reply(reply)

        if line["op"] == "save":
            self.output.save(line["name"])
        elif line["op"] in ("fail", "abandon") and self.state == "leased":
            self.output.drop(line["name"])
        self.steps.request(line, deliver, parts)

    def _stop_for_restart(self) -> Line:
        attempt = self.attempt
        if not attempt or not (steps := attempt.steps) or attempt.cause or steps.busy.is_closed or steps.own.cancelled:
            return {}  # the attempt is about to end, or its next step is refused
        if stop := self.steps.stop_for_restart():
            self.is_restarting, self._restarts_left = True, self._restarts_left - 1
        return stop

    def start(self) -> Attempt:
        assert self.subscription and isinstance(self.message.body, bytes)
        self.state, self._progress = "leased", ""
        self.output.begin_attempt()
        self.attempts += not self.is_restarting
        self.is_restarting = False
        self.steps.begin_attempt()
        self.attempt_over = Future()
        self.attempt_over.set_running_or_notify_cancel()  # cancelling a task that awaits it must not cancel it
        line = {name: getattr(self.message, name) for name in ("tag", "key", "order_key", "unique_key")}
        line |= {"job": 0, "id": self.id, "topic": self.topic, "group": self.group, "queue": 0, "token": self.attempts}
        line |= {
            "attempt": self.attempts - self._suspensions,
            "failures": self._failures,
            "last_attempt": self.is_last_attempt(),
            "properties": {**(self.message.properties or {})},
        }
        line["body_base64"] = base64.b64encode(self.message.body)
        line["checkpoint_base64"] = base64.b64encode(self._checkpoint)
        self.attempt = Attempt(self, self.subscription, line)
        return self.attempt

    def answer(self, request: WaitRequest | None = None) -> WaitAnswer:
        follow = request is not None and request.follow
        token, output = self.output.read()
        offset = request.offset if request and follow and request.token == token else 0
        cut = follow and len(output) > MAX_OUTPUT_BYTES
        return WaitAnswer(
            JobRef(jobwire.parse_id(self.id), topic=self.topic, group=self.group),
            self.state,
            self.has_ended,
            self.attempts - self._suspensions,
            {"leased": self._progress, "suspended": self.steps.awaited}.get(self.state, ""),
            self._error if self.state in ("dead", "cancelled") else "",
            token,
            offset,
            output[offset:MAX_OUTPUT_BYTES] if follow else b"",
            cut or (follow and self.output.is_incomplete),
            self._result_kind,
            self._result,
            cut,
        )

    def write_output(self, number: int, data: bytes, steps: Sequence[str], is_unsure: bool) -> None:
        if is_unsure:
            self.output.unsure.update(steps)
        self.output.add(data, steps[0] if steps and not is_unsure else "")

    def restart_output(self, number: int) -> None:
        self.output.restart()

    def request_checkpoint(self, number: int, data: bytes) -> Future[None]:
        saved: Future[None] = Future()
        if self.attempt and self.state == "leased":
            self._checkpoint = self.attempt.job.saved = data  # a def function under adrain does not await the reply
            saved.set_result(None)
        else:
            saved.set_exception(CheckpointError("the job is no longer leased"))
        return saved

    def request_booking(self, line: Line, on_reply: Callable[[Line], None] | None) -> None:
        if line["type"] == "correct":
            self.bookings[line["request"]] = self.bookings[line["request"]][0], line["units"]
        elif on_reply:
            line["request"] = next(self._booking_requests)
            if not (refusal := self._refuse_booking(line["units"])):
                self.bookings[line["request"]] = line["units"], line["units"]
            on_reply(refusal)

    def _refuse_booking(self, units: int) -> Line:
        """Returns the reply to a book line, which is empty if a broker would grant it sooner or later."""
        assert self.subscription
        if self.state != "leased":
            return {"cause": "cancelled"}
        for rule, owner in [("key-budget", "order key")] * bool(self.message.order_key) + [("budget", "group")]:
            budget = self.subscription.rules.get(rule, "-1")
            if 0 < int(budget.partition("/")[0]) < units:
                text = f"a booking of {units} units exceeds the whole budget of the job's {owner}, which is {budget}"
                return {"cause": "too_large", "error": text}
        return {}

    def write_bytes(self, data: bytes) -> None:
        self.write(json.loads(data))

    def write(self, line: dict[str, Any]) -> None:
        if line["type"] == "progress":
            self._progress = line["note"]
            return
        if line["type"] == "stack":  # it serves a handler that never reports its outcome
            return
        if self.state == "leased":
            self.output.end_attempt()
            self._apply_outcome(line)
        self.attempt = None
        self.steps.follow_state()
        self.attempt_over.set_result(None)

    def _apply_outcome(self, line: dict[str, Any]) -> None:
        line = self.steps.conclude(line)
        if self.is_restarting:
            self.state = "ready"
        elif self.steps.pause == "suspended":
            self.state = "suspended"
            self._suspensions += 1
        elif line["type"] == "postpone":
            self.state, self.is_deferred = "retrying", bool(self.steps.stop) or line["delay_ms"] > 0
        elif line["type"] in ("fail", "reject"):
            self._failures += 1
            self.traceback = line.get("traceback", "")
            assert self.attempt
            is_dead = line["type"] == "reject"
            if self.steps.pause != "retrying":
                self._own_failures += 1
                is_dead |= self.attempt.is_last and not line.get("ignore_retries")
                is_dead |= self._own_failures == self._max_failures()
            self.state = "dead" if is_dead else "retrying"
            self._error = line["error"] + (self.steps.runs.advice() if self.state == "dead" else "")
            self._error += f" [at {line['file']}:{line['line']}]" if "file" in line else ""
        else:
            self.state = "done"
            if "result_error" in line:
                self._result_kind, self._result = jobwire.RESULT_DISCARDED, line["result_error"].encode()
            elif "result_base64" in line:
                self._result_kind, self._result = jobwire.RESULT_STORED, base64.b64decode(line["result_base64"])

    @property
    def passes_order_key(self) -> bool:
        """Whether the rules that the worker states let a child in the job's topic inherit the job's order key."""
        assert self.subscription
        stated = {name for name, value in self.subscription.rules.items() if value not in ("false", "0", "-1")}
        return "ordered" not in stated and not stated.isdisjoint(("fair", "max-per-key", "max-key-rate", "key-budget"))

    def _max_failures(self) -> int:
        """Returns the limit of a group that the worker has created. It is negative if there is none."""
        assert self.subscription
        rules = self.subscription.rules
        needed = max(self.subscription.retries.values(), default=0) + 1
        return int(rules.get("max-failures", max(_PROFILE_FAILURES.get(rules.get("profile", "jobs"), 0), needed)))
