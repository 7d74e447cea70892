"""One call of a task or handler: the hooks around it, and the outcomes of its jobs."""

from __future__ import annotations

import asyncio
import base64
import contextvars
import inspect
import json
import logging
import sys
import threading
import time
import traceback
from collections.abc import Awaitable, Callable, Mapping, Sequence
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from types import FrameType
from typing import Any, Protocol

from .. import _booking
from .._app import AroundHook, Subscription
from .._definition import CannotRun, bind
from .._errors import BookingPostponed, Cancelled, Duplicate, Postpone, Reject, Retry
from .._green import current_greenlet
from .._job import CopiedLink, Job, Link, running_job
from .._message import to_bytes
from .._steps import Exchange, StepChannel, Steps, Stopped
from . import errorplace, stepoutput
from .batchentries import ListOfResults, arrange, error_of_entry, unfinished
from .channel import decode_job
from .errorgroups import choose, first_unexpected, reason_of, unlink_from_group
from .tracebacktext import is_logged_plainly

_MAX_TEXT_CHARACTERS = 1024
_MAX_RESULT_BYTES = 256 << 10

# A job that this worker cannot run is postponed by one second per attempt so far. Counting attempts needs no clock, and
# is also right for a job that was delayed or has waited in a backlog.
_MAX_POSTPONEMENT_SECONDS = 30
_MAX_POSTPONED_ATTEMPTS = 135  # these postponements add up to one hour
_MAX_WARNED_NAMES = 1000  # senders choose the names
_TASK_ADVICE = (
    "Otherwise, import the task's module when the worker starts."
    " Programs that run different tasks need different topics"
)
_ARGUMENTS_ADVICE = "Otherwise, the sender's arguments do not fit the task: correct the sender, and cancel the job"

_LACKS_ENTRIES = (
    "a batch handler has seen a cancelled job and has not returned an entry for each other job, so those run again."
    " If they are done, return a dict from each of them to its entry"
)

_FINISHED_JOB = Job(b"")

_log = logging.getLogger("leasemq")
_worker_log = logging.getLogger("leasemq.worker")  # for the failures that the worker detects, which no hook sees
_warned: dict[int, set[str]] = {}  # the names of the postponed tasks that were logged in the current minute

running_handler: ContextVar[tuple[list[Attempt], object]] = ContextVar("leasemq_handler", default=([], None))
"""The jobs of the handler that the caller belongs to, and that handler's thread id or asyncio task. Hooks have none."""


class Reporter(StepChannel, _booking.BookingChannel, Protocol):
    """Where an attempt writes its lines: a Channel, or its stand-in in testing.inline."""

    def write(self, line: dict[str, object]) -> None: ...
    def write_bytes(self, data: bytes) -> None: ...
    def write_output(self, number: int, data: bytes, steps: Sequence[str], is_unsure: bool) -> None: ...
    def restart_output(self, number: int) -> None: ...
    def request_checkpoint(self, number: int, data: bytes) -> Future[None]: ...


class Attempt(Link):
    """A job in this process."""

    is_synced = False  # a FreezeGate has held the job, and let it go
    is_isolated = False  # its batch has failed, so it runs again by itself

    def __init__(self, channel: Reporter, subscription: Subscription, line: dict[str, Any]) -> None:
        self._channel = channel
        self.subscription = subscription
        self.number: int = line["job"]
        self.job = decode_job(line, self)
        self.task = subscription.tasks.get(self.job.tag)
        if self.task.has_steps if self.task else subscription.has_steps:
            self.steps = Steps(channel, line, self.job, self.task.step_retries if self.task else None)
            self.running_tries: set[stepoutput.TryOutput] = set()
        self.call: Call | None = None
        self.batch: Sequence[Attempt] = ()  # the jobs with which it has left a BatchQueue
        self.interrupt: Callable[[], object] | None = None  # cancels the job's asyncio task, from any thread
        self.timeout_text = ""  # set if the job has to stop because it is too slow, which counts as a failure
        self.is_step_overdue = False  # the timeout is that of a step of an inline job, and not that of its task
        self._timeout_place: dict[str, object] = {}
        self.queue: int | None = line.get("queue")
        self.returned_error: BaseException | None = (
            None  # the job's entry in the list that a batch handler has returned
        )
        self._has_emitted = self._has_booked = False
        self._postponements: dict[object, str] = {}  # why a booking was postponed, by its step, or by "" outside steps

    def __reduce__(self) -> tuple[object, ...]:
        return CopiedLink, ()

    def progress(self, note: str) -> None:
        self._channel.write({"type": "progress", "job": self.number, "note": _shorten(note)})

    def emit(self, data: bytes) -> None:
        if self.is_withdrawn:
            return
        self._has_emitted |= bool(data)
        if self.steps:
            write = partial(self._channel.write_output, self.number, data)
            stepoutput.emit(self.running_tries, running_job.get() is self.job, write)
        else:
            self._channel.write_output(self.number, data, (), False)

    def start_again(self) -> None:
        """Forgets what a failed batch has done for this job, which then runs by itself."""
        self.returned_error = None
        if self._has_emitted and not self.is_withdrawn:
            self._channel.restart_output(self.number)

    def checkpoint(self, data: bytes) -> Future[None]:
        return self._channel.request_checkpoint(self.number, data)

    @property
    def is_async(self) -> bool:
        return bool(self.call and self.call.is_async)

    def book(self, units: int) -> Exchange[_booking.Booking]:
        function = _booking.running_function.get()
        line = {"type": "book", "job": self.number, "units": units} | function.fields(self)
        if (call := self.call) and call.subscription.batch and any(other._has_booked for other in call.attempts):
            line["has_booked"] = True
        try:
            with function.paused():
                booking = yield from _booking.request(self._channel, line, lambda: self.cause or "cancelled")
        except BookingPostponed as error:
            self._postponements[line.get("step", "")] = str(error)
            raise
        self._has_booked = True
        return booking

    def take_postponement(self, step: str = "") -> BookingPostponed | None:
        """Returns the postponement of a booking that a handler, or the function of a step, has swallowed.

        asyncio.gather does that with return_exceptions. The function then returns although its call was never made.
        """
        reason = self._postponements.pop(step, None)
        return None if reason is None else BookingPostponed(reason)

    def stop(self, cause: str, timeout_text: str = "") -> None:
        """Tells the handler to stop. Any thread may call it.

        A timeout is reported at once, with the handler's stack, because a handler that hangs never gets to do that.
        """
        if timeout_text:
            call = self.call
            error = TimeoutError(timeout_text).with_traceback(errorplace.as_traceback(call.stack() if call else []))
            self.timeout_text = timeout_text
            self._timeout_place = errorplace.describe(error, error, self.user_function())
            if self._timeout_place:
                self._channel.write({"type": "stack", "job": self.number} | self._timeout_place)
            context = call.context.copy() if call and call.context is not None else contextvars.Context()
            log = partial(_log_error, logging.ERROR, error, "%s timed out", self._name(), log=_worker_log)
            threading.Thread(target=context.run, args=(log,), daemon=False).start()  # a log handler can be slow
        self.cause = cause
        if interrupt := self.interrupt:
            interrupt()

    def withdraw_from_batch(self) -> None:
        """Stops the batch of a withdrawn job if no other job needs it. Otherwise the process may outlast the job."""
        batch = self.batch
        if all(attempt.is_withdrawn for attempt in batch):
            for attempt in batch:
                attempt.stop("cancelled")
        else:
            self._channel.write({"type": "progress", "job": self.number, "note": "", "batch_continues": True})

    def cut_short(self) -> BaseException:
        """Returns the entry of a job that its batch has left unfinished after a cancellation."""
        return Cancelled(self.cause) if self.cause else Postpone(0)

    def _name(self) -> str:
        return f"attempt {self.job.attempt} of job {self.job.id}" + (f" of {self.task}" if self.task else "")

    def user_function(self) -> object:
        return self.task.function if self.task else self.subscription.function

    def release(self) -> None:
        """Ends the reference cycles of a job that has its outcome. They would keep its body and its error in memory."""
        self.job, self.call, self.returned_error, self.batch = _FINISHED_JOB, None, None, ()
        if self.steps:
            self.steps.release()

    def report(self, error: BaseException | None, result: object) -> None:
        """Writes the outcome for the exception that the handler has raised, or for None if it has returned result."""
        if self.is_withdrawn:
            self.cause, error = "cancelled", Cancelled("cancelled")
        if self.steps:
            error = self.steps.error_of_attempt(error)
            self.steps.report_escape(error)
        if error is None and not self.noticed:
            stores = (result is not None or self.task.stores_none()) if self.task else self.subscription.stores_result
            field = self._result_field(result) if stores else b""
            self._channel.write_bytes(b'{"type":"done","job":%d%b}\n' % (self.number, field))
        elif isinstance(error, Duplicate):
            field = b"" if error.result is None else self._result_field(error.result)
            self._channel.write_bytes(b'{"type":"duplicate","job":%d%b}\n' % (self.number, field))
        else:
            self._channel.write({"job": self.number} | self._outcome(error))

    def _result_field(self, result: object) -> bytes:
        """Returns the end of an outcome's JSON. The work is done, so a bad result must not fail the attempt."""
        try:
            data = self.task.encode_result(result) if self.task else to_bytes("the result", result)
            check_result_size(data)
        except Exception as error:
            return b',"result_error":%b' % json.dumps(_shorten(error) or type(error).__name__).encode()
        return b',"result_base64":"%b"' % base64.b64encode(data)

    def _outcome(self, error: BaseException | None) -> dict[str, object]:
        if isinstance(error, Postpone):
            reason = {"error": str(error.__cause__)} if isinstance(error.__cause__, BookingPostponed) else {}
            return {"type": "postpone", "delay_ms": error.delay_ms, **reason}
        if isinstance(error, ListOfResults):
            return {"type": "postpone", "delay_ms": 0}
        if isinstance(error, Stopped):  # leasemq work knows the reason, which overrides this outcome
            return {"type": "postpone"}
        if isinstance(error, Reject):
            return {"type": "reject"} | self._describe(error)
        if isinstance(error, CannotRun):
            return self._decline(error)
        outcome: dict[str, object] = {"type": "fail"}
        level = logging.ERROR
        if isinstance(error, Retry) and not self.is_last:
            level, outcome["delay_ms"] = logging.WARNING, max(error.delay_ms, 1)  # 0 would mean the back-off
        if error is None or self.is_stopped_by(error := reason_of(error)):
            text = self.timeout_text if self.cause == "timeout" else f"the job was stopped: {self.cause}"
            return outcome | {"error": text} | self._timeout_place
        trace, last = errorplace.traceback_of(error), ", and was its last" * self.job.is_last_attempt
        described = self._describe(error, trace)
        # Without a place, this package has raised the error, and the log shows the frames that the text omits.
        _log_error(level, error, "%s failed%s", self._name(), last, trace=trace if "file" in described else "")
        return outcome | described

    def _describe(self, error: BaseException, trace: str = "") -> dict[str, object]:
        shown = first_unexpected(error)
        name = (self.task and self.task.name_error(shown)) or (
            "" if isinstance(shown, Reject) else type(shown).__name__
        )
        place = errorplace.describe(shown, error, self.user_function(), trace)
        return {"error": ": ".join(filter(None, (name, _shorten(shown))))} | place

    def is_stopped_by(self, error: BaseException) -> bool:
        """Reports whether the exception is the handler's reaction to being stopped."""
        return bool(self.cause) and isinstance(error, Cancelled | asyncio.CancelledError)

    def outcome_name(self, error: BaseException | None) -> str:
        """Returns what ``leasemq work`` makes of an exception or a return, in the words of client.Outcome."""
        if self.steps and isinstance(error := self.steps.override(error), Stopped):
            return error.outcome
        if error is None and not self.noticed:
            return "acked"
        for kind, name in ((Duplicate, "duplicate"), (Postpone, "postponed"), (Reject, "rejected")):
            if error is not None and isinstance(choose(error), kind):
                return name
        return "failed" if not self.cause or self.timeout_text else "returned"

    @property
    def is_last(self) -> bool:
        """The task has no retry left, so ``leasemq work`` rejects the job if this attempt fails."""
        if self.steps:  # a new step resets the failures
            return self.job.is_last_attempt
        return self.task is not None and self.task.retries is not None and self.job.failures >= self.task.retries

    def _decline(self, error: CannotRun) -> dict[str, object]:
        """Leaves the job to a newer worker. If none comes, a job of a known task fails until it is dead."""
        job, text = self.job, _shorten(error)
        if self.task and job.attempt > _MAX_POSTPONED_ATTEMPTS:
            shown = CannotRun(text)  # without the frames of this package
            _log_error(logging.ERROR, shown, "%s failed: %s", self._name(), text, log=_worker_log)
            return {"type": "fail", "error": text, "ignore_retries": True}
        if _is_first_in_this_minute(job.tag):
            message = "postponed job %s, which this worker cannot run: %s. This is normal during a deployment. %s"
            _log_error(logging.WARNING, None, message, job.id, text, _ARGUMENTS_ADVICE if self.task else _TASK_ADVICE)
        return {"type": "postpone", "delay_ms": 1000 * min(job.attempt, _MAX_POSTPONEMENT_SECONDS), "error": text}


@dataclass(slots=True)
class Ending:
    """What a handler has returned or raised."""

    result: object = None
    error: BaseException | None = None

    def clear(self) -> None:
        """Ends a reference cycle: the error's traceback has frames that refer to this object."""
        self.result = self.error = None


NOT_STARTED = Ending()
"""The result of a call that was not allowed to start."""


class Call:
    """A call of a task or handler with one job, or of a batch handler with several."""

    def __init__(self, attempts: list[Attempt], may_start: Callable[[list[Attempt]], bool] = lambda _: True) -> None:
        self.attempts = attempts
        self._may_start = may_start
        self.subscription = attempts[0].subscription
        self.interrupted = False  # its task was cancelled
        first = attempts[0]
        self.is_async = first.task.is_async if first.task else self.subscription.is_async
        self.job = None if self.subscription.batch else first.job  # for current_job
        self._argument = self.job or [attempt.job for attempt in attempts]
        self._function: Any = self.subscription.function
        self.context: contextvars.Context | None = None  # the variables of the handler, with those of its hooks
        self._running: object = None  # the id of the handler's thread, or its greenlet, or its coroutine
        for attempt in attempts:
            attempt.call = self

    def split(self) -> list[Attempt]:
        """Returns the jobs of a failed batch, each of which runs again by itself."""
        for attempt in self.attempts:
            attempt.start_again()
        return list(self.attempts)

    def release(self, ending: Ending) -> None:
        """Ends the reference cycles of the errors, which have been reported. They would keep the job's variables."""
        if ending.error is not None:
            unlink_from_group(ending.error)
        elif self.subscription.batch and isinstance(ending.result, list | tuple):
            for entry in ending.result:
                if isinstance(entry, BaseException):  # its traceback has the handler's frame, which has the list
                    entry.__traceback__ = None
        ending.clear()

    def stack(self) -> list[FrameType]:
        """Returns the frames of the running handler, outermost first. Any thread may call it."""
        frames: list[FrameType] = []
        running = self._running
        frame = sys._current_frames().get(running) if isinstance(running, int) else getattr(running, "gr_frame", None)
        if frame:
            while frame and frame.f_code is not Call._call_within.__code__:
                frames.append(frame)
                frame = frame.f_back
            return frames[::-1] if frame else []
        while frame := getattr(running, "cr_frame", None):
            frames.append(frame)
            running = getattr(running, "cr_await", None)
        return frames

    def _bind_task(self) -> None:
        """Runs before the hooks, so that a hook which suppresses exceptions cannot ack a job that has not run."""
        if self._function is None:
            self._function = bind(self.attempts[0].task, self.attempts[0].job)

    def run(self, hooks: Sequence[AroundHook], wait: Callable[[Call, Awaitable[object]], Ending]) -> Ending:
        """Runs a ``def`` handler. If it is a decorator of an ``async def``, ``wait`` runs what it returns."""
        if not self._may_start(self.attempts):
            return NOT_STARTED
        try:
            self._bind_task()
            return Ending(self._call_within(hooks, wait))
        except BaseException as error:
            return Ending(error=choose(error))

    def _call_within(self, hooks: Sequence[AroundHook], wait: Callable[[Call, Awaitable[object]], Ending]) -> object:
        if hooks:
            with hooks[0](self._argument):
                return self._call_within(hooks[1:], wait)
            return None  # the hook has suppressed an exception
        self.context, self._running = contextvars.copy_context(), current_greenlet() or threading.get_ident()
        if steps := self.attempts[0].steps:
            steps.own.note_root()
        try:
            with running_handler.set((self.attempts, threading.get_ident())):
                result = self._function(self._argument)
        except BaseException as error:
            ending = Ending(error=choose(error))
        else:
            ending = wait(self, result) if result is not None and inspect.isawaitable(result) else Ending(result)
        if steps and steps.will_run_again(ending.error):
            steps.busy.drain(steps.root, steps.report_wait)
        return self._pass_to_hooks(ending)

    async def arun(self, hooks: Sequence[AroundHook], started: Awaitable[object] | None) -> Ending:
        """Runs an ``async def`` handler, or awaits what a ``def`` handler has returned."""
        if started is None and not self._may_start(self.attempts):
            return NOT_STARTED
        try:
            self._bind_task()
            return Ending(await self._await_within(hooks, started))
        except BaseException as error:  # a SystemExit would otherwise end the event loop
            return Ending(error=choose(error))

    async def _await_within(self, hooks: Sequence[AroundHook], started: Awaitable[object] | None) -> object:
        if hooks:
            if isinstance(context := hooks[0](self._argument), AbstractAsyncContextManager):
                async with context:
                    return await self._await_within(hooks[1:], started)
            else:
                with context:
                    return await self._await_within(hooks[1:], started)
            return None  # the hook has suppressed an exception
        if steps := self.attempts[0].steps:
            steps.own.note_root()
        try:
            self.context = contextvars.copy_context()
            with running_handler.set((self.attempts, asyncio.current_task())):
                self._running = result = started or self._function(self._argument)
                assert inspect.isawaitable(result)
                result = await result
                while inspect.iscoroutine(result):  # an async decorator may return the coroutine that it wraps
                    result = await result
            ending = Ending(result)
        except BaseException as error:
            ending = Ending(error=choose(error))
        if steps and steps.will_run_again(ending.error):
            await steps.busy.adrain(steps.root, steps.report_wait, self.interrupted)
        return self._pass_to_hooks(ending)

    def _pass_to_hooks(self, ending: Ending) -> object:
        """Raises outside the except block, where an exception from a group keeps its own __context__."""
        has_entries = self.subscription.batch and ending.result is not None  # they state the outcome of each job
        for attempt in self.attempts:
            if (postponement := attempt.take_postponement()) and ending.error is None and not has_entries:
                ending.result, ending.error = None, choose(postponement)
        if steps := self.attempts[0].steps:
            steps.finish(ending.error)
            ending.error = steps.error_of_attempt(ending.error)
        if ending.error is not None:
            try:
                raise ending.error
            finally:
                ending.clear()
        if isinstance(self._argument, list):
            jobs = [attempt.job for attempt in self.attempts]
            if isinstance(ending.result, Mapping) and any(a.noticed for a in self.attempts):  # it may have ended early
                ending.result = {a.job: ending.result.get(a.job, a.cut_short()) for a in self.attempts}
            ending.result = arrange(ending.result, jobs, self._argument, self.subscription.stores_result)
            for i, attempt in enumerate(self.attempts):
                attempt.returned_error = entry if isinstance(entry := self.result(ending, i), BaseException) else None
        return ending.result

    def errors(self, ending: Ending) -> list[BaseException | None] | None:
        """Returns the argument of Attempt.report for each job, or None if each job has to run again by itself."""
        result, error = ending.result, ending.error
        if not self.subscription.batch:
            return [unfinished(result) if error is None else error]
        has_cause = any(a.cause for a in self.attempts)
        was_told = has_cause or any(a.is_withdrawn for a in self.attempts)
        stopped = isinstance(error, Cancelled | asyncio.CancelledError) and was_told
        is_short = isinstance(result, list | tuple) and len(result) < len(self.attempts)
        gave_up = (result is None or is_short) and error is None and any(a.noticed for a in self.attempts)
        if gave_up and not has_cause:
            _log_error(logging.WARNING, None, _LACKS_ENTRIES, log=_worker_log)
        if stopped or gave_up or self.interrupted:
            # The batch was cut short for some jobs. The others are released without a failure.
            return [attempt.cut_short() for attempt in self.attempts]
        count = len(self.attempts)
        if error is not None and count > 1 and not isinstance(error, Postpone | Retry):
            _log_error(logging.WARNING, error, "a batch of %d jobs failed; each of them runs again by itself", count)
            return None
        if result is None:
            return [error] * count
        if isinstance(result, list | tuple) and len(result) == count:
            pairs = zip(self.attempts, result, strict=True)
            return [None if attempt.is_withdrawn else error_of_entry(entry) for attempt, entry in pairs]
        got = f"{len(result)} entries" if isinstance(result, list | tuple) else f"a {type(result).__name__}"
        return [
            TypeError(f"a batch handler must return None, a dict or a list with {count} entries, not {got}")
        ] * count

    def result(self, ending: Ending, index: int) -> object:
        """Returns what the handler has returned for one of its jobs."""
        if not self.subscription.batch:
            return ending.result
        entries = ending.result
        return entries[index] if isinstance(entries, list | tuple) and len(entries) == len(self.attempts) else None


def check_result_size(data: bytes) -> bytes:
    if len(data) > _MAX_RESULT_BYTES:
        raise ValueError(f"the result has {len(data)} bytes; the limit is {_MAX_RESULT_BYTES}")
    return data


def _is_first_in_this_minute(name: str) -> bool:
    minute = int(time.monotonic() // 60)
    if minute not in _warned:
        _warned.clear()
    names = _warned.setdefault(minute, set())
    if name in names or len(names) >= _MAX_WARNED_NAMES:
        return False
    names.add(name)
    return True


def _log_error(
    level: int,
    error: BaseException | None,
    message: str,
    *arguments: object,
    log: logging.Logger = _log,
    trace: str = "",
) -> None:
    """Logs an error with its traceback. ``trace`` is the text of that, if the caller already has it."""
    log.disabled = False  # dictConfig and fileConfig disable every logger that they do not name
    try:
        if not log.isEnabledFor(level):
            return
        info = None if error is None else (type(error), error, error.__traceback__)
        path, line, function, _ = log.findCaller()
        record = log.makeRecord(log.name, level, path, line, message, arguments, info, function)
        if trace and record.exc_info is info and is_logged_plainly(log):
            record.exc_text = trace
        log.handle(record)
    except Exception:  # a broken filter or handler must not leave the job without an outcome
        if error is not None:
            traceback.print_exception(error)
        traceback.print_exc()


def _shorten(value: object) -> str:
    try:
        return str(value)[:_MAX_TEXT_CHARACTERS]
    except Exception:  # a broken __str__ must not leave the job without an outcome
        return "(no text)"
