"""How a step begins, and the steps that run a function."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from contextvars import ContextVar
from typing import Any, NamedTuple

from .. import _children, _stepvalues
from .._booking import RunningFunction, StepTimeout, running_function
from .._branches import current_task
from .._children import Failed, Timeout
from .._errors import Duplicate, Error, Postpone, Reject, Retry
from .._job import Job, Link, _in_event_loop, running_job, running_try
from .._steps import TIMEOUT_TYPE, Exchange, Line, Mistake, Steps, acomplete, complete, is_last_try, timeout_fields
from . import djangohooks, process, stepitems
from .call import Attempt, _shorten
from .errorgroups import choose, first_unexpected, reason_of
from .stepoutput import TryOutput, running_output

_UNSAVED: Any = object()
_CANCELLED_UNDER_0_11 = "asyncio.exceptions.CancelledError"  # later releases store a type without its module

running_step: ContextVar[tuple[Job | None, str]] = ContextVar("leasemq_step", default=(None, ""))


def is_outside_job() -> bool:
    """In a worker, code without a job has lost its context, and must not run a step that nothing saves."""
    job = running_job.get()
    return (job is None or type(job._link) is Link) and not process.is_serving


def admit(what: str, async_form: str) -> Steps:
    """Checks that a step or step.parallel may begin. ``async_form`` names the counterpart of a blocking function."""
    job = running_job.get()
    if job is None or not isinstance(attempt := job._link, Attempt):
        if is_outside_job():
            raise Error(f"{what} needs a job: send the task, in a test with leasemq.testing.inline")
        raise Error(f"{what} has no job: a thread needs contextvars.copy_context, and a batch handler has no steps")
    if not (steps := attempt.steps):
        raise Error(f"{what} is not allowed here: declare {attempt.task or 'the handler'} with steps=True")
    steps.check()
    job._raise_if_cancelled()
    of_job, outer = running_step.get()
    if of_job is job:
        raise steps.reject(f"{what} is inside step {outer!r}: call it from the job's own function")
    if async_form and attempt.call and attempt.call.is_async and _in_event_loop():
        raise steps.reject(f"{what} would block the event loop: use await step.{async_form}(...)")
    if database := djangohooks.open_transaction():
        raise steps.reject(
            f"{what} is inside a transaction of the database {database!r}, whose rollback would not undo the"
            " step: put the transaction inside the step"
        )
    steps.admit(what)
    return steps


def enter(name: str, async_form: str) -> Steps:
    """Begins a step of the running job."""
    steps = admit(f"step {name!r}", async_form)
    steps.claim(name)
    return steps


class Tries(NamedTuple):
    """The options of a step that runs a function."""

    retries: int | None = None
    timeout_ms: int = 0


class _LastFailure(NamedTuple):
    """The stored failure of a function, in the place of its value."""

    fields: Line


class Run:
    """One call of run or arun."""

    def __init__(self, name: str, function: Callable[..., Any], async_form: str, tries: Tries | None = None) -> None:
        self._name, self._function = name, function
        self._job = running_job.get()
        self._steps = steps = None if is_outside_job() else enter(name, async_form)
        self._retries, self._timeout_ms = tries or Tries()
        if steps and self._retries is None:
            self._retries = steps.retries
        self._has_stated_tries = tries is not None or self._retries is not None
        self._is_last_try = False
        self._ran_ms = 0
        self._async_timeout: StepTimeout | None = None
        self._num_cancellations = _count_cancellations()
        self._cause: BaseException | None = None  # of a failure outside a job
        try:
            self._codec = _stepvalues.codec_of_function(function)
        except TypeError as error:
            raise self._mistake(str(error)) from None

    def call(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        with self._in_progress():
            if (value := complete(self._begin(self._timeout_ms))) is _UNSAVED:
                try:
                    with self:
                        value = self._function(*args, **kwargs)
                        if inspect.iscoroutine(value):
                            value.close()
                            raise self._mistake("its function is an async def: use await step.arun(...)")
                        if stepitems.is_async_iterator(value):
                            raise self._mistake("its function returns an async iterator: use await step.arun(...)")
                        value = self._read_iterators(value)
                except BaseException as error:
                    if not (value := complete(self._fail(error))):
                        raise
                else:
                    value = complete(self._save(value))
        return complete(self._raise_failed(value.fields)) if isinstance(value, _LastFailure) else value

    async def acall(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Only a coroutine can be cancelled here. ``leasemq work`` keeps the time of any other function."""
        is_async = inspect.iscoroutinefunction(self._function) or inspect.isasyncgenfunction(self._function)
        timeout_ms = self._timeout_ms if is_async else 0

        async def in_task() -> object:
            value = self._function(*args, **kwargs) if is_async else await self._call_in_thread(args, kwargs)
            while inspect.isawaitable(value):
                value = await value
            if stepitems.is_async_iterator(value):
                return self._of_items(await stepitems.aread(value))
            return self._read_iterators(value)

        with self._in_progress():
            if (value := await acomplete(self._begin(0 if is_async else self._timeout_ms))) is _UNSAVED:
                limit = asyncio.timeout(timeout_ms / 1000 if timeout_ms else None)
                self._async_timeout = StepTimeout(limit) if timeout_ms else None
                try:
                    with self:
                        async with limit:
                            value = await in_task()
                except BaseException as error:
                    if not (value := await acomplete(self._fail(error, timed_out=limit.expired()))):
                        raise
                else:
                    value = await acomplete(self._save(value))
        return await acomplete(self._raise_failed(value.fields)) if isinstance(value, _LastFailure) else value

    async def _call_in_thread(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> object:
        """The thread goes on if its task is cancelled. The attempt waits for it until the job stalls."""
        end = self._steps.busy.begin(self._steps.branch, None) if self._steps else lambda: None
        has_started = False

        def call() -> object:
            nonlocal has_started
            has_started = True
            try:
                return self._read_iterators(self._function(*args, **kwargs))
            finally:
                end()

        try:
            return await djangohooks.to_thread(call)
        finally:
            if not has_started:
                end()

    def _read_iterators(self, value: Any) -> Any:
        """Runs the code of the iterators in a value, whose failures are those of the function."""
        if stepitems.is_iterator(value):
            return self._of_items(stepitems.read(value))
        return self._codec.read_iterators(value) if self._steps else value

    def _of_items(self, items: list[Any]) -> Any:
        if len(items) > stepitems.MAX_ITEMS:
            raise self._mistake(f"its iterator has over {stepitems.MAX_ITEMS} items, which cannot be saved")
        return self._codec.read_iterators(items, was_iterator=True) if self._steps else items

    def __enter__(self) -> None:
        link = self._job._link if self._job else None
        self._output = None
        if isinstance(link, Attempt) and (steps := self._steps):
            is_called_by_job = steps.branch is steps.root and steps.own.is_root()
            self._output = TryOutput(link.running_tries, self._name, is_called_by_job)
        self._output_token = running_output.set(self._output)
        self._try_token = running_try.set((self._job, self._is_last_try))
        self._token, self._started = running_step.set((self._job, self._name)), time.monotonic()
        self._function_token = running_function.set(RunningFunction(link, self._name, self._async_timeout))

    def __exit__(self, raised: type[BaseException] | None, *_: object) -> None:
        self._ran_ms = int((time.monotonic() - self._started) * 1000)
        running_output.reset(self._output_token)
        if self._output:
            self._output.end(has_raised=bool(raised))
        running_function.reset(self._function_token)
        running_step.reset(self._token)
        running_try.reset(self._try_token)
        if not raised and self._job and self._job._link.noticed:  # the function has given up
            self._job._raise_if_cancelled()
        link = self._job._link if self._job else None
        if not raised and isinstance(link, Attempt) and (postponement := link.take_postponement(self._name)):
            raise postponement

    def _in_progress(self) -> AbstractContextManager[object, None]:
        return self._steps.in_progress(self._name) if self._steps else nullcontext()

    def _mistake(self, text: str) -> BaseException:
        text = f"step {self._name!r}: {text}"
        return self._steps.reject(text) if self._steps else TypeError(text)

    def _begin(self, timeout_ms: int) -> Exchange[Any]:
        """Returns the saved value, or _UNSAVED."""
        if not (steps := self._steps):
            return _UNSAVED
        fields: Line = {"saves_failure": True, "retries": self._retries, "timeout_ms": timeout_ms} if timeout_ms else {}
        try:
            yield from steps.proceed(self._name)
            if steps.may_have_been_passed(self._name):
                fields["with_last_error"] = True
            entry: Line | None = None
            if fields or (reply := steps.begin_if_new(self._name)) is None:
                entry = steps.replay(self._name, "run")
                reply = entry or (yield from steps.request("begin", name=self._name, **fields))
            self._is_last_try = is_last_try(reply, self._retries)
            has_failures = bool(reply.get("failures") or (self._job and self._job.failures))
            steps.check_not_cancelled(self._name, is_retried=has_failures and "last_error_type" in reply)
            if reply.get("last_error_type") == _CANCELLED_UNDER_0_11 and steps.may_have_been_passed(self._name):
                raise steps.reject(
                    f"step {self._name!r} cannot run again, because the job has cancelled it under 0.11 and gone on:"
                    " finish the job by hand, or run the step with dlq retry"
                )
        except BaseException:
            steps.abandon(self._name)
            raise
        return self._decode_saved(steps, reply) if entry or "saved" in reply else _UNSAVED

    def _fail(self, error: BaseException, timed_out: bool = False) -> Exchange[_LastFailure | None]:
        """Ends a step whose function has raised. If it returns None, the caller raises that error again."""
        steps, chosen = self._steps, choose(error)
        is_cancelled = _count_cancellations() > self._num_cancellations
        is_error = isinstance(chosen, Exception | asyncio.CancelledError) and not is_cancelled
        is_failure = is_error and not isinstance(chosen, Postpone | Duplicate | Mistake)
        shown = first_unexpected(reason_of(chosen))
        fields: Line = {"error_type": type(shown).__name__, "error": _shorten(shown), "duration_ms": self._ran_ms}
        fields |= timeout_fields(self._timeout_ms) if timed_out else {"rejected": isinstance(chosen, Reject)}
        if not steps or not self._job:
            self._cause = error
            return _LastFailure(fields) if is_failure else None
        if self._job._link.cause or steps.busy.is_closed:
            steps.abandon(self._name)
            if is_failure:  # an interruption is not a try, and must not look like one
                self._job._raise_if_cancelled()
            return None
        if not is_failure and not (is_error and isinstance(chosen, Postpone)):
            steps.abandon(self._name)
            if is_cancelled and not isinstance(error, asyncio.CancelledError):  # its cleanup has failed
                raise asyncio.CancelledError from error
            return None
        if isinstance(chosen, Retry | Postpone):
            fields |= {"delay_ms": max(chosen.delay_ms, 1), "postponed": isinstance(chosen, Postpone)}
        steps.failed_tries[self._name] = chosen
        steps.note_try(self._name, chosen, self._has_stated_tries)
        reply = yield from steps.request("fail", name=self._name, saves_failure=True, retries=self._retries, **fields)
        steps.failed_tries.pop(self._name, None)
        return _LastFailure(reply)

    def _raise_failed(self, stored: Line) -> Exchange[None]:
        name, error_type, error = self._name, stored.get("error_type", ""), stored.get("error", "")
        kind: type[Failed]
        if error_type == TIMEOUT_TYPE:
            kind, text = Timeout, f"step {name!r} has timed out: {error}"
        else:
            kind, text = Failed, ": ".join(filter(None, (f"step {name!r} has failed", error_type, error)))
        failed = kind(text, name, error=error, error_type=error_type)
        if not self._steps:
            raise failed from self._cause
        if "may_be_plain" in stored and not self._has_stated_tries:
            raise self._steps.reject(
                f"step {name!r} failed under 0.11, where the job got the function's own error: catch step.Failed, give"
                " the step step.options(retries=...), and resume the job with dlq retry"
            )
        yield from self._steps.deliver_failure(name, failed)
        raise failed

    def _save(self, value: object) -> Exchange[Any]:
        if not (steps := self._steps):
            return value
        if _count_cancellations() > self._num_cancellations:  # the function has suppressed it
            steps.note_cancellation(f"step {self._name!r}")
        try:
            data = _stepvalues.encode(self._codec, value)
            decoded = self._codec.decode_result(data)
        except Exception as error:  # the application's validators can raise anything
            steps.abandon(self._name)
            raise self._mistake(f"the function has run, but its value cannot be saved: {error}") from None
        reply = yield from steps.request("save", name=self._name, data=data.decode(), duration_ms=self._ran_ms)
        return self._decode_saved(steps, reply) if "saved" in reply or "failed" in reply else decoded

    def _decode_saved(self, steps: Steps, reply: Line) -> Any:
        if "failed" in reply:
            return _LastFailure(reply)
        try:
            return _stepvalues.decode_saved(self._codec, _children.data_of(reply))
        except Exception as error:
            raise steps.decline(f"the saved value of step {self._name!r} no longer fits its type: {error}") from None


def _count_cancellations() -> int:
    return task.cancelling() if (task := current_task()) else 0
