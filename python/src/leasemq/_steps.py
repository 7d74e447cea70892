"""The steps of one attempt: its side of the step lines in docs/reference/work-protocol.md.

``leasemq work`` decides what is replayed and when the job is suspended. This module adds the checks that only the
process can make in time.
"""

from __future__ import annotations

import asyncio
import hashlib
import itertools
import math
import queue
import sys
import threading
import time
import uuid
from collections import deque
from collections.abc import Callable, Generator, Iterator, Mapping
from concurrent.futures import Future
from contextlib import contextmanager
from functools import partial
from typing import Any, Protocol

from ._busysteps import BusySteps
from ._errors import Duplicate, Error, Reject
from ._handled import PlainFailures

type Line = dict[str, Any]
type OnReply = Callable[[Line], None]
type Exchange[T] = Generator[Callable[[OnReply], None] | None, Any, T]
"""The work of a step, which its blocking and asynchronous forms share.

To get a reply, it yields a function that writes the request. It yields None to let the other tasks of an event loop
run.
"""

PARENT, STEP_KEY = "leasemq-parent", "leasemq-step-key"  # the properties of a child
MAX_NAME_BYTES = 255
MAX_VALUE_BYTES = 256 << 10
TIMEOUT_TYPE = "timeout"  # the error_type of a function that has exceeded its timeout
_AFTER_RETURN = "a step was called after its job had returned; wait for the threads and tasks that it starts"
_IDLE_POLL_SECONDS, _REPORT_WAIT_SECONDS = 0.02, 1
_MAX_KEPT_ERRORS = 32  # their tracebacks keep the variables of their functions


class Stopped(BaseException):
    """The attempt cannot continue, although the job has not failed."""

    outcome = "postponed"


class Suspended(Stopped):
    """A step raises this to end the function while the job waits. ``except Exception`` does not catch it.

    The job is suspended even if the exception is caught or replaced, and later steps raise it again.
    """

    outcome = "suspended"


class Retrying(Stopped):
    """The function of a step has failed, and has a retry left."""

    outcome = "failed"


class Mistake(Reject):
    """The job's code has broken a rule of steps, which a retry would only repeat."""


_STOPS: dict[str, type[BaseException]] = {
    "suspended": Suspended,
    "postponed": Stopped,
    "retrying": Retrying,
    "rejected": Mistake,
}


class StepChannel(Protocol):
    def request_step(self, line: Line, on_reply: OnReply | None, parts: list[bytes]) -> None:
        """Writes a step line. Each of ``parts`` is a JSON array of children. Without on_reply, there is no reply."""


class _Job(Protocol):
    is_last_attempt: bool


class Steps:
    """Any thread may use it."""

    def __init__(self, channel: StepChannel, line: Line, job: _Job, retries: int | None) -> None:
        self._channel, self._number = channel, line["job"]
        self.retries = retries  # the task's step_retries
        self.broker_has_recovery: bool = line.get("step_recovery", False)
        self._saves_handled: bool = line.get("saves_handled", False)
        self._failures: int = line.get("failures", 0)  # those since the job's last new step
        self._is_at_group_limit: bool = line.get("at_group_limit", False)
        self.rewinds = 0
        self.root: asyncio.Task[Any] | None = None  # runs the job's own function
        self.has_saved_failure = False  # an earlier attempt has stored the failure of a function
        self.order: list[str] = []  # of the stored steps that are not open
        self.busy = BusySteps()
        self.plain = PlainFailures()
        self.branches: dict[asyncio.AbstractEventLoop, Any] = {}  # of _worker.branches, which is a later layer
        self.unreached: set[str] = set()  # the stored steps to replay before a parallel branch starts a new one
        self._unlisted: set[str] = set()  # the stored steps that need a line
        self._unaware: set[str] = set()  # the delayed steps that the job's code has called before it saw a failure
        self._timed: set[str] = set()  # the functions whose time leasemq work keeps
        self.failed_tries: dict[str, BaseException] = {}  # the errors of the steps that may have a retry left
        self._moments = itertools.count()  # orders the beginnings of steps and their failures
        self._first_saved_began = math.inf  # the earliest beginning of a step that this attempt has saved
        self._failed: dict[str, int] = {}  # the steps whose failure the job's code has seen, and at which moment
        self._unhandled: set[str] = set()  # those of them that no step has followed
        # The exceptions of plain run steps, each with its step and with whether that was the last try.
        self._unsaved_errors: deque[tuple[BaseException, str, bool]] = deque(maxlen=_MAX_KEPT_ERRORS)
        self._job: _Job | None = job  # None once the job has its outcome
        self._next_is_new: bool = line.get("next_is_new", False)
        self._names: dict[str, int] = {}  # the moment at which each step began
        self._abandoned: set[str] = set()  # such a step may be saved, if its replay was cancelled
        self._waiting: dict[str, bool] = {}  # the steps that may suspend the job, and whether they await children
        self._unannounced: set[str] = set()  # the running steps whose begin line was omitted
        self._writing = threading.RLock()  # guards that set until the line that depends on it is written
        self._stop: tuple[type[BaseException], str] | None = None
        self._has_listed = self._next_is_new
        self._listing: Future[None] | None = None
        self._saved: dict[str, Line] | None = {} if self._next_is_new else None  # the reply to list_saved

    def replay(self, name: str, kind: str) -> Line | None:
        """Returns the entry of a step that is done, if the step needs no line.

        The first call asks for the entries. It does not wait for them, because concurrent steps could overtake it.
        """
        self.list_saved()
        entry = self._saved.get(name) if self._saved else None
        return entry if entry and entry["kind"] == kind else None

    def list_saved(self) -> Future[None] | None:
        """Asks for the stored steps, once. Returns None if the job has none."""
        with self._writing:
            if not self._has_listed:
                self._has_listed, self._listing = True, Future()
                self._write("list_saved", {}, partial(self._keep_list, self._listing), [])
        return self._listing

    def _keep_list(self, listing: Future[None], reply: Line) -> None:
        self._unlisted, self.unreached = set(reply.get("unlisted", ())), set(reply.get("replay_first", ()))
        self.unreached.difference_update(self._names.copy())
        self.order, self.has_saved_failure = reply.get("order", []), reply.get("has_saved_failure", False)
        self._saved = reply.get("steps", {})
        listing.set_result(None)

    def is_stored(self, name: str) -> bool:
        """Needs the answer to list_saved."""
        return name in self._unlisted or name in (self._saved or ())

    def has_begun(self, name: str) -> bool:
        return name in self._names or name in self._abandoned

    def is_last_try(self, retries: int) -> bool:
        """Reports whether a step with its own retries has none left."""
        return self._failures >= retries or self._is_at_group_limit

    def note_saved(self, name: str) -> None:
        with self._writing:
            self._first_saved_began = min(self._first_saved_began, self._names[name])

    def has_advanced_beside(self, failed: str) -> bool:
        """Reports whether a step was saved that is no reaction to a failure. Only that gives it new retries."""
        return self._first_saved_began < self._failed.get(failed, math.inf)

    def report_wait(self, seconds: float, on_stall: Callable[[], object], may_compensate: bool = False) -> None:
        """See ReportWait. ``leasemq work`` knows the job's progress and the group's rules."""

        def on_reply(reply: Line) -> None:
            if "stalled" in reply:
                on_stall()

        if self._job is not None:
            self._write("waiting", {"duration_ms": seconds * 1000, "saves_failure": may_compensate}, on_reply, [])

    def is_new(self, name: str) -> bool:
        """Reports whether the step that begins is known to be unsaved, and to need nothing done before it."""
        if self._has_listed and (self._saved is None or name in self._saved):  # next_is_new ignores the listed steps
            return False
        return self._next_is_new and name not in self._abandoned and len(self._waiting) <= (name in self._waiting)

    def begin_if_new(self, name: str) -> bool:
        """Begins a run step without a line, if is_new allows that. Most steps then cost one line instead of two."""
        with self._writing:
            # A timeout or a retry waits only for the functions that leasemq work knows of.
            if is_new := self.is_new(name) and not self._timed and not self.failed_tries:
                self._unannounced.add(name)
        return is_new

    def release(self) -> None:
        self._job = self.root = None
        self.branches.clear()
        self.plain.release()
        self.failed_tries.clear()
        self._unsaved_errors.clear()

    def override(self, error: BaseException | None) -> BaseException | None:
        """Returns what decides the outcome, given what the function or its hooks have raised."""
        if error and not self._stop and self._job and (origin := self._find_origin(error, set())):
            self._job.is_last_attempt |= origin[1] and not self.has_advanced_beside(origin[0])
        if not self._stop or type(error) is self._stop[0]:
            return error
        return self._stop[0](self._stop[1])

    def will_run_again(self, error: BaseException | None) -> bool:
        """Reports whether another attempt can follow a function that has ended like this."""
        return bool(self._stop) or not (error is None or isinstance(error, Duplicate))

    @property
    def is_stopped(self) -> bool:
        return bool(self._stop)

    def check(self) -> None:
        """Raises if the attempt is stopped or over."""
        if self._stop:
            raise self._stop[0](self._stop[1])
        if self._job is None:
            raise Error(_AFTER_RETURN)

    def reject(self, text: str) -> BaseException:
        """Stops the attempt because of a mistake in the job's code, and returns the exception to raise."""
        return self._stop_with(Mistake, "reject", text)

    def decline(self, text: str) -> BaseException:
        """Like reject, for a stored value that does not fit this worker's code. It postpones the job."""
        return self._stop_with(Stopped, "decline", text)

    def _stop_with(self, kind: type[BaseException], op: str, text: str) -> BaseException:
        self.check()
        self._stop = kind, text
        self.tell(op, error=text)
        return kind(text)

    def claim(self, name: str) -> None:
        """Begins the step with a name."""
        self.check()
        if self.busy.is_closed:
            raise Error(_AFTER_RETURN)
        try:
            check_step_name(name)
        except (TypeError, ValueError) as error:
            raise self.reject(str(error)) from None
        if self._names.setdefault(name, moment := next(self._moments)) != moment:
            raise self.reject(
                f"the step name {name!r} is used twice: give each step its own name, and number them in a loop"
            )
        self.unreached.discard(name)

    def proceed(self, name: str) -> Exchange[None]:
        """Makes the failures final that the job's code has seen before it began this step."""
        self._unhandled.discard(name)  # the code tries that step again
        failed = [] if name in self._unaware else list(self._unhandled)
        self._unaware.discard(name)
        caught = self._find_origin(sys.exc_info()[1], set())
        if save := self.plain.followed_by(name, caught[0] if caught else ""):
            failed += [step for step in save if step not in failed]
        if failed:
            reply = yield from self.request("proceed", name=name, failed=failed, save=save)
            self._unhandled.difference_update(failed)
            self.plain.note_reported(save, reply.get("unsaved", []))

    def note_failure(self, name: str) -> None:
        """Is called just before the job's code learns that a step has failed or timed out."""
        self._failed[name] = next(self._moments)
        self._unhandled.add(name)

    def is_unhandled(self, name: str) -> bool:
        return name in self._unhandled

    @contextmanager
    def hiding_failure(self, name: str) -> Iterator[None]:
        """Surrounds a delay after note_failure. A step that begins meanwhile does not handle that failure."""
        self._unhandled.discard(name)
        try:
            yield
        finally:
            self._unhandled.add(name)

    @contextmanager
    def delaying(self, name: str) -> Iterator[None]:
        """Surrounds a delay before claim. The step does not handle a failure that is raised meanwhile."""
        is_unaware = not self._unhandled
        yield
        if is_unaware:
            self._unaware.add(name)

    def comes_from_failure(self, error: BaseException | None) -> bool:
        return self._find_origin(error, set()) is not None

    def comes_from_saved_failure(self, error: BaseException | None) -> bool:
        origin = self._find_origin(error, set())
        return origin is not None and origin[0] in self._names and not self._stop  # other failures free their name

    def note_misfit(self, name: str, kind: str) -> None:
        """Like note_failure, for a signal of the wrong type or a child without a result."""
        self.tell("misfit", name=name, kind=kind)
        self.note_failure(name)

    def fail_unsaved(self, name: str, error: BaseException, fields: Line) -> Exchange[None]:
        """Ends a plain run step whose function has failed or was cancelled."""
        self._unsaved_errors.append((error, name, bool(self._job and self._job.is_last_attempt)))
        self.abandon(name, "fail", **fields)
        yield None  # the tasks that were started together with this one do not follow its failure
        if self._saves_handled and not isinstance(error, asyncio.CancelledError):
            self._await_idle_root(fields["duration_ms"] / 1000)
            self.plain.note_failure(name)
        self.note_failure(name)

    def _await_idle_root(self, ran_seconds: float) -> None:
        has_stalled = threading.Event()
        failed_at = reported_at = time.monotonic()
        while self.plain.must_delay_failure(failed_at - ran_seconds) and not (self._stop or self.busy.is_closed):
            if has_stalled.wait(_IDLE_POLL_SECONDS) or self._job is None:
                return
            if (now := time.monotonic()) - reported_at >= _REPORT_WAIT_SECONDS:
                reported_at = now
                self.report_wait(now - failed_at, has_stalled.set)

    def report_escape(self, error: BaseException | None) -> None:
        """Names the step whose failure has ended the job's code with this error, if there is one."""
        if error is None or self._stop:
            return
        if origin := self._find_origin(error, set()):
            self.tell("escape", name=origin[0])

    def _find_origin(self, error: object, seen: set[int]) -> tuple[str, bool] | None:
        """Returns the step that has raised the error or its cause, and whether that was the last try of a plain run."""
        if not self._failed or not isinstance(error, BaseException) or id(error) in seen:
            return None
        seen.add(id(error))
        if isinstance(error, Reject) and (name := str(getattr(error, "step", ""))) in self._failed:
            return name, False
        for raised, name, was_last in reversed(self._unsaved_errors.copy()):
            if raised is error:
                return name, was_last
        members = getattr(error, "exceptions", ())
        causes = (*(members if isinstance(members, tuple) else ()), error.__cause__, error.__context__)
        return next(filter(None, (self._find_origin(cause, seen) for cause in causes)), None)

    def abandon(self, name: str, op: str = "abandon", **fields: object) -> None:
        """Ends a run step without saving anything. Its name can be used again."""
        self._abandoned.add(name)
        self.tell(op, name=name, **fields)
        del self._names[name]

    @contextmanager
    def waiting(self, name: str, for_children: bool = False) -> Iterator[None]:
        """Surrounds a step that may suspend the job. Only steps that await children may overlap."""
        with self._writing:
            other = next(iter(self._waiting), None)
            if other is not None and not (for_children and self._waiting[other]):
                raise self.reject(
                    f"the steps {other!r} and {name!r} wait at the same time: to wait for the first of several events,"
                    " let each send the same signal, and use the timeout of that one wait as the timer"
                )
            self._waiting[name] = for_children
        end_step = self.plain.begin_step()
        try:
            yield
        except BaseException:
            self._next_is_new = False  # the reply may still be on its way
            raise
        finally:
            end_step()
            with self._writing:
                del self._waiting[name]

    def tell(self, op: str, **fields: object) -> None:
        """Writes a line that needs no reply."""
        if self._job is not None:
            self._write(op, fields, None, [])

    def _write(self, op: str, fields: Line, on_reply: OnReply | None, parts: list[bytes]) -> None:
        head = {"type": "step", "job": self._number}
        with self._writing:
            if fields.get("timeout_ms"):
                self._timed.add(fields["name"])
            elif op in ("save", "fail", "abandon"):
                self._timed.discard(fields["name"])
            if op in ("save", "abandon"):
                self._unannounced.discard(fields["name"])
            else:  # the line may stop the attempt, after which only the steps that have begun can be saved
                self._next_is_new &= op != "fail"
                while self._unannounced:
                    self._channel.request_step({**head, "op": "begin", "name": self._unannounced.pop()}, None, [])
            self._channel.request_step({**head, "op": op, **fields}, on_reply, parts)

    def ask(self, op: str, parts: list[bytes] | None = None, **fields: object) -> Exchange[Line]:
        """Writes a line, and returns the reply. It has stopped the attempt if it has the field ``stopped``."""
        # A function that has run is reported even in a stopped attempt, and a step that has begun sends its children.
        is_suspended = self._stop and self._stop[0] is Suspended
        if self._job is None or not (op in ("save", "fail") or (is_suspended and op in ("list_sent", "gather"))):
            self.check()
        reply: Line = yield lambda deliver: self._write(op, fields, partial(self._receive, deliver), parts or [])
        if "saved" in reply:
            self._timed.discard(str(fields["name"]))
        return reply

    def _receive(self, deliver: OnReply, reply: Line) -> None:
        self.rewinds = max(self.rewinds, reply.get("rewinds", 0))
        self._next_is_new = reply.get("next_is_new", False)
        self._failures, self._is_at_group_limit = reply.get("failures", 0), reply.get("at_group_limit", False)
        if job := self._job:
            job.is_last_attempt = reply.get("last_attempt", False)
        if "stopped" in reply and not self._stop:
            self._stop = _STOPS.get(reply["stopped"], Error), reply["error"]
        deliver(reply)

    def request(self, op: str, parts: list[bytes] | None = None, **fields: object) -> Exchange[Line]:
        """Like ask, but raises if the reply has stopped the attempt."""
        return self.accept((yield from self.ask(op, parts, **fields)))

    def accept(self, reply: Line) -> Line:
        if "stopped" in reply:
            self.check()
        return reply


def _ask(write: Callable[[OnReply], None]) -> Line:
    replies: queue.SimpleQueue[Line] = queue.SimpleQueue()  # far cheaper than a Future; gevent replaces this attribute
    write(replies.put)
    return replies.get()


async def _aask(write: Callable[[OnReply], None]) -> Line:
    reply: Future[Line] = Future()
    reply.set_running_or_notify_cancel()  # cancelling a task that awaits it must not cancel it
    write(reply.set_result)
    return await asyncio.wrap_future(reply)


def complete[T](exchange: Exchange[T]) -> T:
    try:
        write = next(exchange)
        while True:
            try:
                reply = _ask(write) if write else None
            except BaseException as error:
                write = exchange.throw(error)
            else:
                write = exchange.send(reply)
    except StopIteration as returned:
        value: T = returned.value
        return value


async def acomplete[T](exchange: Exchange[T]) -> T:
    try:
        write = next(exchange)
        while True:
            try:
                reply = await (_aask(write) if write else asyncio.sleep(0))
            except BaseException as error:
                write = exchange.throw(error)
            else:
                write = exchange.send(reply)
    except StopIteration as returned:
        value: T = returned.value
        return value


def timeout_fields(timeout_ms: int) -> Line:
    """Returns the error of a function that has exceeded its timeout, for a fail line."""
    return {"error_type": TIMEOUT_TYPE, "error": f"its function exceeded the timeout of {timeout_ms / 1000:g}s"}


def key_of(id: str, properties: Mapping[str, str], group: str, *parts: str) -> str:
    """Returns the idempotency key of a job's step or child, as internal/work/attempt/key.go does."""
    encoded = (part.encode(errors="surrogateescape") for part in (properties.get(STEP_KEY, id), group, *parts))
    digest = bytearray(hashlib.sha256(b"".join(b"%d:%b" % (len(part), part) for part in encoded)).digest()[:16])
    digest[6], digest[8] = digest[6] & 0x0F | 0x80, digest[8] & 0x3F | 0x80  # version 8 of RFC 9562
    return str(uuid.UUID(bytes=bytes(digest)))


def check_step_name(name: str) -> None:
    if not isinstance(name, str):
        raise TypeError(f"the first argument must be the name of the step or signal, not a {type(name).__name__}")
    if not 0 < len(name.encode()) <= MAX_NAME_BYTES:
        raise ValueError(f"the name of a step or signal must have 1 to {MAX_NAME_BYTES} bytes, not {name[:40]!r}")
