"""The steps of one attempt: its side of the step lines in docs/reference/work-protocol.md.

``leasemq work`` decides what is replayed and when the job is suspended. This module adds the checks that only the
process can make in time.
"""

from __future__ import annotations

import asyncio
import hashlib
import math
import queue
import threading
import time
import uuid
from collections import deque
from collections.abc import Callable, Generator, Iterator, Mapping
from concurrent.futures import Future
from contextlib import AbstractContextManager, ExitStack, contextmanager
from contextvars import ContextVar
from functools import partial
from itertools import islice
from typing import Any, Protocol

from ._branches import Branch, OwnBranches, causes_of, current_task
from ._busysteps import BusySteps
from ._errors import Duplicate, Error, Postpone, Reject, Retry
from ._heldtasks import HeldTasks
from ._owntasks import Wait, overlap_text, race_text

type Line = dict[str, Any]
type OnReply = Callable[[Line], None]
type Exchange[T] = Generator[Callable[[OnReply], None] | None, Any, T]
"""The work of a step, which its blocking and asynchronous forms share.

To get a reply, it yields a function that writes the request. It yields None to let the other tasks of an event loop
run, and then gets that loop, or None in the blocking form.
"""

PARENT, STEP_KEY = "leasemq-parent", "leasemq-step-key"  # the properties of a child
MAX_NAME_BYTES = 255
MAX_VALUE_BYTES = 256 << 10
TIMEOUT_TYPE = "timeout"  # the error_type of a function that has exceeded its timeout
_AFTER_RETURN = "a step was called after its job had returned; wait for the threads and tasks that it starts"
_PAUSING_OPS = ("begin", "fail", "sleep", "wait", "gather")
# After these, only the caller's asyncio task pauses. A fail line stops all, because its wait for functions has a limit.
_HOLDING_OPS = ("begin", "sleep", "wait", "gather")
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


running_branch: ContextVar[tuple[Steps | None, Branch | None]] = ContextVar("leasemq_branch", default=(None, None))
"""The branch of step.parallel in which the caller runs, and the steps of its job."""


class StepChannel(Protocol):
    def request_step(self, line: Line, on_reply: OnReply | None, parts: list[bytes]) -> None:
        """Writes a step line. Each of ``parts`` is a JSON array of children. Without on_reply, there is no reply."""


class _Link(Protocol):
    cause: str


class _Job(Protocol):
    is_last_attempt: bool

    @property
    def _link(self) -> _Link: ...


class Steps:
    """Any thread may use it."""

    def __init__(self, channel: StepChannel, line: Line, job: _Job, retries: int | None) -> None:
        self._channel, self._number = channel, line["job"]
        self.retries = retries  # the task's step_retries
        self.rewinds = 0
        self.root = Branch()  # its stop is that of the attempt
        self.busy = BusySteps()
        self.own = OwnBranches(self.root.tasks)
        self._held = HeldTasks(self.busy)
        self._timed: set[str] = set()  # the functions whose time leasemq work keeps
        self.failed_tries: dict[str, BaseException] = {}  # the errors of the steps that may have a retry left
        self._last_tries: deque[tuple[str, BaseException]] = deque(maxlen=_MAX_KEPT_ERRORS)
        self.unplanned_error: BaseException | None = None  # of a step without stated tries; testing.inline raises it
        self._failed: set[str] = set()  # the steps whose failure the job's code has got
        self._job: _Job | None = job  # None once the job has its outcome
        # The latest line if it has next_is_new. It has the tries of the steps that begin without a line.
        self._says_new = _tries_of(line) if line.get("next_is_new") else None
        self._names: dict[str, object] = {}  # the steps that have begun
        self._abandoned: set[str] = set()  # such a step may be saved, if its replay was cancelled
        self._waiting: set[str] = set()  # the steps that may suspend the job
        self._ends: dict[str, Callable[[], None]] = {}  # see BusySteps.begin
        self._unannounced: dict[str, float] = {}  # the running steps whose begin line was omitted, and their starts
        self._writing = threading.RLock()  # guards that dict until the line that depends on it is written
        self._has_listed = self._says_new is not None
        self._saved: dict[str, Line] | None = {} if self._has_listed else None  # the reply to list_saved
        self._stored: set[str] = set()  # the names of all stored steps
        self._unreached: set[str] = set()  # those that have not begun
        self._after_old_failure: list[str] = []  # the steps that 0.11 has stored after a failure
        self._old_failures: set[str] = set()  # the steps that may be such a failure, and may still cancel tasks

    @property
    def branch(self) -> Branch:
        """The branch of the caller."""
        of_steps, branch = running_branch.get()
        return branch if branch and of_steps is self else self.root

    def replay(self, name: str, kind: str) -> Line | None:
        """Returns the entry of a step that is done, if the step needs no line.

        The first call asks for the entries. It does not wait for them, because concurrent steps could overtake it.
        """
        self._list_saved()
        entry = self._saved.get(name) if self._saved else None
        return entry if entry and entry["kind"] == kind else None

    def _list_saved(self) -> None:
        """Asks for the stored steps, once. The reply precedes that of any later line."""
        with self._writing:
            if not self._has_listed:
                self._has_listed = True
                self._write("list_saved", {}, self._keep_list, [])

    def _keep_list(self, reply: Line) -> None:
        self._stored = {*reply.get("steps", ()), *reply.get("unlisted", ())}
        self._unreached = self._stored - self._names.copy().keys()
        if "may_be_plain" in reply:
            names = reply.get("replay_first", [])
            self._after_old_failure = names[1:]
            self._old_failures = {*names}.difference(reply.get("steps", ()))
        self._saved = reply.get("steps", {})

    def report_wait(self, seconds: float, on_stall: Callable[[], object]) -> None:
        """See ReportWait. ``leasemq work`` knows the job's progress and the group's rules."""

        def on_reply(reply: Line) -> None:
            if "stalled" in reply:
                on_stall()

        if self._job is not None:
            self._write("waiting", {"duration_ms": seconds * 1000}, on_reply, [])

    def is_new(self, name: str) -> bool:
        """Reports whether the step that begins is known to be unsaved, and to need nothing done before it."""
        if self._has_listed and (self._saved is None or name in self._saved):  # next_is_new ignores the listed steps
            return False
        is_alone = len(self._waiting) <= (name in self._waiting)
        return self._says_new is not None and name not in self._abandoned and is_alone

    def begin_if_new(self, name: str) -> Line | None:
        """Begins a run step without a line, if is_new allows that, and returns what stands for the reply.

        Most steps then cost one line instead of two.
        """
        with self._writing:
            reply = self._says_new
            # A timeout or a retry waits only for the functions that leasemq work knows of.
            if reply is None or not self.is_new(name) or self._timed or self.failed_tries:
                return None
            self._unannounced[name] = time.monotonic()
        return reply

    def announce_slow(self, seconds: float) -> None:
        """Writes the omitted begin lines of the functions that have run for so long, so that operators see them."""
        if self._unannounced and self._writing.acquire(blocking=False):  # an alarm in one job may have leaked the lock
            try:
                self._announce(seconds)
            finally:
                self._writing.release()

    def _announce(self, min_seconds: float = -math.inf) -> None:
        for name, started in self._unannounced.copy().items():
            if (seconds := time.monotonic() - started) >= min_seconds:
                del self._unannounced[name]
                line = {"type": "step", "job": self._number, "op": "begin", "name": name, "duration_ms": seconds * 1000}
                self._channel.request_step(line, None, [])

    def release(self) -> None:
        self._job = self.unplanned_error = None
        self.own.release()
        self.failed_tries.clear()
        self._last_tries.clear()

    def finish(self, error: BaseException | None) -> None:
        """Is called when the job's function has ended like this."""
        if error is None or isinstance(error, Duplicate):
            self.note_return()
        if self.root.stop:
            return
        if error is None and (missed := self._stored - self._names.keys()) and self.own.may_have_cut_short():
            self.reject(
                f"a replay has not reached step {min(missed)!r}, which a failure in another branch has overtaken,"
                " unless a deployment has removed it: use step.parallel"
            )
        for failed in self._failures_behind(error):  # the job's code must not see this, because a replay lacks it
            if failed.__cause__ is None and (cause := dict(self._last_tries).get(getattr(failed, "step", ""))):
                failed.__cause__ = cause

    def note_return(self) -> None:
        """Is called when the function of the caller's branch has returned. Its held tasks still decide the outcome."""
        branch, job = self.branch, self._job
        if not job or job._link.cause or self._find_stop() is not None:
            return
        if wait := branch.tasks.find_unfinished_wait():
            self.reject(race_text(wait))
        branch.stop = branch.stop or branch.tasks.stop

    def override(self, error: BaseException | None) -> BaseException | None:
        """Returns what decides the outcome, given what the function or its hooks have raised."""
        stop = self.root.stop() if self.root.stop else error
        return error if type(error) is type(stop) else stop

    def error_of_attempt(self, error: BaseException | None) -> BaseException | None:
        """Returns what hooks and the log get. It is like override, but has the function's error for a failed try."""
        error = self.override(error)
        return next(reversed(self.failed_tries.values()), error) if isinstance(error, Retrying) else error

    def will_run_again(self, error: BaseException | None) -> bool:
        """Reports whether another attempt can follow a function that has ended like this."""
        return bool(self.root.stop) or not (error is None or isinstance(error, Duplicate))

    def _find_stop(self) -> BaseException | None:
        """Returns why the attempt or the caller's branch is stopped."""
        stop = self.root.stop or next((branch.stop for branch in self.branch.and_ancestors() if branch.stop), None)
        return stop() if stop else None

    def check(self) -> None:
        """Raises if the attempt or the caller's branch is stopped, or if the attempt is over."""
        if (stop := self._find_stop()) is not None:
            raise stop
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
        self.root.stop = partial(kind, text)
        self.tell(op, error=text)
        return kind(text)

    def admit(self, what: str) -> None:
        """Raises unless the caller may begin a step."""
        if self.busy.is_closed:
            raise Error(_AFTER_RETURN)
        loop = task.get_loop() if (task := current_task()) else None
        if wait := self.branch.tasks.find_race(task):
            raise self.reject(race_text(wait))
        if refusal := self.own.refusal(lambda: self.busy.has_any(self.root, loop)):
            raise self.reject(f"{what} cannot begin, because {refusal}")

    def claim(self, name: str) -> None:
        """Begins the step with a name."""
        try:
            check_step_name(name)
        except (TypeError, ValueError) as error:
            raise self.reject(str(error)) from None
        if self._names.setdefault(name, call := object()) is not call:
            raise self.reject(
                f"the step name {name!r} is used twice: give each step its own name, and number them in a loop"
            )
        self._unreached.discard(name)

    def in_progress(self, name: str) -> AbstractContextManager[object, None]:
        """Surrounds a step. contextmanager would assign to the exception of a function, which may be frozen."""

        def note_ending(kind: object, *_: object) -> None:
            if kind is asyncio.CancelledError:
                self.note_cancellation(f"step {name!r}")

        stack: ExitStack[None] = ExitStack()
        branch, task = self.branch, current_task()
        if task:
            branch.tasks.begin_step(task)
            stack.callback(branch.tasks.end_step, task)
        self._ends[name] = end = self.busy.begin(branch, task)
        stack.callback(self._ends.pop, name, None)
        stack.callback(end)
        stack.push(note_ending)
        return stack

    def note_cancellation(self, what: str) -> None:
        if self._find_stop() is None:  # otherwise a TaskGroup is only passing a pause on
            self.own.cancelled = self.own.cancelled or what

    def proceed(self, name: str) -> Exchange[None]:
        """Makes the failures final that the caller's branch has got before it began this step."""
        if self.branch.tasks.stop and name not in self._stored:
            yield from self.pause_if_behind(self._ends[name])
        branches = list(self.branch.and_ancestors())
        failed = set[str]().union(*(branch.unhandled for branch in branches))
        if self._is_own_branch() or self.branch.tasks.has_any:
            self._list_saved()  # for check_not_cancelled, and for the steps that begin while a task is held
        self._pass_old_failures()
        if failed:
            yield from self.request("proceed", name=name, failed=sorted(failed))
            for branch in branches:
                branch.unhandled.difference_update(failed)

    def _is_own_branch(self) -> bool:
        return self.branch is self.root and not self.own.is_root()

    def _pass_old_failures(self) -> None:
        """A failure cancels no more tasks once the job's function has got it, or has gone on to another step."""
        if self._old_failures and self.own.is_root():
            self._old_failures -= self._failed

    def check_not_cancelled(self, name: str, is_retried: bool = False) -> None:
        """Precedes the effect of a step. Release 0.11 cancelled the other asyncio tasks before a compensation."""
        if is_retried:
            return
        is_early = self._old_failures and any(step not in self._names for step in self._after_old_failure)
        if is_early and name not in self._stored and self._is_own_branch() and current_task():
            raise self.reject(
                f"step {name!r} cannot begin, because 0.11 may have cancelled its branch after a failure: finish the"
                " job by hand, or use dlq retry --from-step"
            )

    def may_have_been_passed(self, name: str) -> bool:
        """Reports whether an earlier attempt may have cancelled this step, and gone on to the stored ones."""
        is_early = self._saved is None or (bool(self._unreached) and name not in self._stored)
        return is_early and self.branch is self.root and current_task() is not None

    def note_try(self, name: str, error: BaseException, has_stated_tries: bool) -> None:
        """Keeps the error of a function, which may turn out to be its last."""
        self._last_tries.append((name, error))
        if not has_stated_tries and not isinstance(error, Reject | Retry | Postpone | asyncio.CancelledError):
            self.unplanned_error = error

    def deliver_failure(self, name: str, failed: BaseException | None) -> Exchange[None]:
        """Precedes the failure of a step that is no longer in progress. It waits for the other steps of its branch.

        ``failed`` is the exception that the step will raise, or None if it returns its failure.
        """
        branch = self.branch
        try:
            yield from self._await_idle(branch)
            if failed is not None and branch.tasks.stop:  # the exception could cancel the held tasks
                yield from self.pause(branch, branch.tasks.stop, is_by_own_step=False)
        except asyncio.CancelledError:
            self.note_cancellation(f"step {name!r}")
            raise
        self.check()
        self._failed.add(name)
        branch.unhandled.add(name)
        self._pass_old_failures()
        if failed is not None and branch is self.root:
            self.own.note_failure(failed)

    def pause_if_behind(self, end_step: Callable[[], None] = lambda: None) -> Exchange[None]:
        """Precedes new work. While a task is held, only the other tasks of its gather or TaskGroup go on."""
        branch, task = self.branch, current_task()
        if not (stop := branch.tasks.stop):
            return
        # A thread cannot be held, and its exception could cancel the functions of tasks.
        if not (branch.tasks.may_go_on(task) if task else self.busy.has_any_in_tasks(branch)):
            end_step()
            yield from self.pause(branch, stop, is_by_own_step=False)
            self.check()

    def pause(self, branch: Branch, stop: Callable[[], BaseException], is_by_own_step: bool = True) -> Exchange[None]:
        """Stops a branch once its steps have ended. A TaskGroup would otherwise cancel their functions."""
        if task := current_task():
            branch.tasks.stop = stop = max(branch.tasks.stop or stop, stop, key=_urgency)
            if wait := branch.tasks.hold(task, is_by_own_step):
                raise self.reject(race_text(wait))
        try:
            if (loop := (yield None)) and branch.tasks.has_any:
                yield from self._held.wait(branch, loop)
            else:
                yield from self._await_idle(branch)
        except BaseException as error:
            # A suspension would hide that the job's code has cancelled the step, and perhaps goes on.
            if not (isinstance(error, asyncio.CancelledError) and isinstance(stop(), Suspended)):
                branch.stop = branch.stop or stop
            raise
        branch.stop = branch.stop or branch.tasks.stop or stop

    def _await_idle(self, branch: Branch) -> Exchange[None]:
        loop = yield None  # the tasks that were started together with this one begin their steps
        while self.busy.has_any(branch, loop):
            yield lambda deliver: self.busy.call_when_idle(branch, loop, partial(deliver, {}))

    def report_escape(self, error: BaseException | None) -> None:
        """Names the steps whose failures have ended the job's code with this error."""
        if not self.root.stop:
            for name in dict.fromkeys(getattr(failed, "step", "") for failed in self._failures_behind(error)):
                self.tell("escape", name=name)

    def _failures_behind(self, error: BaseException | None) -> list[BaseException]:
        """Returns the latest Failed that has led to the error, and those of its branches."""
        causes = causes_of(error) if self._failed else ()
        of_steps = (e for e in causes if isinstance(e, Reject) and getattr(e, "step", "") in self._failed)
        found: list[BaseException] = [*islice(of_steps, 1)]
        for failed in found:
            found += getattr(failed, "failures", {}).values()
        return found

    def abandon(self, name: str) -> None:
        """Ends a run step without saving anything. Its name can be used again."""
        self._abandoned.add(name)
        self.tell("abandon", name=name)
        del self._names[name]

    @contextmanager
    def waiting(self, name: str, for_children: bool = False) -> Iterator[None]:
        """Surrounds a step that may suspend the job."""
        tasks, task = self.branch.tasks, current_task()
        wait, raised = Wait(name, for_children, task.get_loop() if task else None), None
        with self._writing:
            if other := tasks.begin_wait(wait, task):
                raise self.reject(overlap_text(other, name))
            self._waiting.add(name)
        try:
            with self.in_progress(name):
                yield
        except BaseException as error:
            raised, self._says_new = type(error), None  # the reply may still be on its way
            raise
        finally:
            with self._writing:
                self._waiting.remove(name)
                tasks.end_wait(wait, task, raised)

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
                self._unannounced.pop(fields["name"], None)
            else:  # the line may stop the attempt, after which only the steps that have begun can be saved
                if op == "fail":
                    self._says_new = None
                self._announce()
            self._channel.request_step({**head, "op": op, **fields}, on_reply, parts)

    def ask(self, op: str, parts: list[bytes] | None = None, **fields: object) -> Exchange[Line]:
        """Writes a line, and returns the reply. With ``stopped``, it has stopped the attempt or the branch."""
        # A function that has run is reported even in a stopped attempt, and a step that has begun sends its children.
        is_suspended = isinstance(self._find_stop(), Suspended)
        if self._job is None or not (op in ("save", "fail") or (is_suspended and op in ("list_sent", "gather"))):
            self.check()
        branch = self.branch
        if op in _PAUSING_OPS and (branch is not self.root or (op in _HOLDING_OPS and current_task())):
            fields["in_branch"] = True
        reply: Line = yield lambda deliver: self._write(op, fields, partial(self._receive, deliver), parts or [])
        if "only_branch" in reply:
            self._ends[str(fields["name"])]()
            yield from self.pause(branch, _stop_of(reply))
        if "saved" in reply:
            self._timed.discard(str(fields["name"]))
        if op in _PAUSING_OPS and "may_be_plain" not in reply:
            self._old_failures.discard(str(fields["name"]))
        return reply

    def _receive(self, deliver: OnReply, reply: Line) -> None:
        self.rewinds = max(self.rewinds, reply.get("rewinds", 0))
        self._says_new = _tries_of(reply) if "next_is_new" in reply else None
        if job := self._job:
            job.is_last_attempt = reply.get("last_attempt", False)
        if "stopped" in reply and "only_branch" not in reply:
            self.root.stop = self.root.stop or _stop_of(reply)
            self._held.release(self.root)  # a function that has stalled may never end
        deliver(reply)

    def request(self, op: str, parts: list[bytes] | None = None, **fields: object) -> Exchange[Line]:
        """Like ask, but raises if the reply has stopped the attempt."""
        return self.accept((yield from self.ask(op, parts, **fields)))

    def accept(self, reply: Line) -> Line:
        if "stopped" in reply:
            self.check()
        return reply


def _stop_of(reply: Line) -> Callable[[], BaseException]:
    return partial(_STOPS.get(reply["stopped"], Error), reply["error"])


def _urgency(stop: Callable[[], BaseException]) -> int:
    ranks: dict[type, int] = {Suspended: 0, Stopped: 2, Retrying: 3}  # as in Parallel._pause
    return ranks.get(type(stop()), 1)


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
                reply = await (_aask(write) if write else asyncio.sleep(0, asyncio.get_running_loop()))
            except BaseException as error:
                write = exchange.throw(error)
            else:
                write = exchange.send(reply)
    except StopIteration as returned:
        value: T = returned.value
        return value


def _tries_of(line: Line) -> Line:
    return {field: line[field] for field in ("failures", "at_group_limit", "last_try") if field in line}


def is_last_try(begun: Line, retries: int | None) -> bool:
    """Reports whether a step has no retry left, given the reply to its begin line. None stands for the default."""
    if retries is None:
        return bool(begun.get("last_try"))
    return bool(begun.get("failures", 0) >= retries or begun.get("at_group_limit"))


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
