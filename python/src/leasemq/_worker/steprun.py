"""How a step begins, and the steps that run a function."""

from __future__ import annotations

import asyncio
import inspect
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack
from contextvars import ContextVar
from typing import Any, NamedTuple, NoReturn

from .. import _children, _stepvalues
from .._children import Failed, Timeout
from .._errors import Duplicate, Error, Postpone, Reject, Retry
from .._job import Job, Link, _in_event_loop, running_job, step_retries
from .._steps import TIMEOUT_TYPE, Exchange, Line, Mistake, Steps, acomplete, complete, timeout_fields
from . import djangohooks, process
from .call import Attempt, _shorten
from .errorgroups import choose, first_unexpected, reason_of
from .replayed import qualified_name, split_attributes, with_attributes, with_original_class

_UNSAVED: Any = object()

running_step: ContextVar[tuple[Job | None, str]] = ContextVar("leasemq_step", default=(None, ""))


def _is_outside_job() -> bool:
    """In a worker, code without a job has lost its context, and must not run a step that nothing saves."""
    job = running_job.get()
    return (job is None or type(job._link) is Link) and not process.is_serving


def enter(name: str, async_form: str) -> Steps:
    """Begins a step of the running job. ``async_form`` names the counterpart of a blocking function."""
    job = running_job.get()
    if job is None or not isinstance(attempt := job._link, Attempt):
        if _is_outside_job():
            raise Error(f"step {name!r} needs a job: send the task, in a test with leasemq.testing.inline")
        raise Error(
            f"step {name!r} has no job: a thread needs contextvars.copy_context, and a batch handler has no steps"
        )
    if not (steps := attempt.steps):
        raise Error(f"step {name!r} is not allowed here: declare {attempt.task or 'the handler'} with steps=True")
    steps.check()
    job._raise_if_cancelled()
    of_job, outer = running_step.get()
    if of_job is job:
        raise steps.reject(f"step {name!r} is inside step {outer!r}: call it from the job's own function")
    if async_form and attempt.call and attempt.call.is_async and _in_event_loop():
        raise steps.reject(f"step {name!r} would block the event loop: use await step.{async_form}(...)")
    if database := djangohooks.open_transaction():
        raise steps.reject(
            f"step {name!r} is inside a transaction of the database {database!r}, whose rollback would not undo the"
            " step: put the transaction inside the step"
        )
    steps.claim(name)
    return steps


class Tries(NamedTuple):
    """The options of a step that saves its last failure."""

    retries: int | None = None
    timeout_ms: int = 0


class Run:
    """One call of run or arun."""

    def __init__(self, name: str, function: Callable[..., Any], async_form: str, tries: Tries | None = None) -> None:
        self._key_name = name
        if (job := running_job.get()) and job._link.steps:
            name = job._link.steps.plain.name_of_call(name)
        self._name, self._function, self._tries = name, function, tries
        self._steps = steps = None if _is_outside_job() else enter(name, async_form)
        if steps and steps.retries is not None and (tries is None or tries.retries is None):
            self._tries = (tries or Tries())._replace(retries=steps.retries)
        self._timeout_ms = tries.timeout_ms if tries else 0
        self._job = job
        self._ran_ms = 0
        try:
            self._codec = _stepvalues.codec_of_function(function)
        except TypeError as error:
            raise self._mistake(str(error)) from None

    def call(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        with self._busy(None):
            if (value := complete(self._begin(self._timeout_ms))) is not _UNSAVED:
                return value
            try:
                with self:
                    value = self._function(*args, **kwargs)
                    if inspect.iscoroutine(value):
                        value.close()
                        raise self._mistake("its function is an async def: use await step.arun(...)")
            except BaseException as error:
                complete(self._fail(error))
                raise
            return complete(self._save(value))

    async def acall(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
        """Only a coroutine can be cancelled here. ``leasemq work`` keeps the time of any other function."""
        is_async = inspect.iscoroutinefunction(self._function)
        timeout_ms = self._timeout_ms if is_async else 0

        async def in_task() -> object:
            value = self._function(*args, **kwargs) if is_async else await self._call_in_thread(args, kwargs)
            while inspect.isawaitable(value):
                value = await value
            return value

        with self._busy(asyncio.current_task()):
            if (value := await acomplete(self._begin(0 if is_async else self._timeout_ms))) is not _UNSAVED:
                return value
            clock = asyncio.get_running_loop().time  # the timers of uvloop can be early by any other clock
            began = clock()
            try:
                with self:
                    value = await (asyncio.wait_for(in_task(), timeout_ms / 1000) if timeout_ms else in_task())
            except BaseException as error:
                ran_ms = max(self._ran_ms, round((clock() - began) * 1000))
                await acomplete(self._fail(error, timed_out=0 < timeout_ms <= ran_ms))
                raise
            return await acomplete(self._save(value))

    async def _call_in_thread(self, args: tuple[Any, ...], kwargs: dict[str, Any]) -> object:
        """The thread goes on if its task is cancelled. The attempt waits for it until the job stalls."""
        end = self._steps.busy.begin(None) if self._steps else lambda: None
        has_started = False

        def call() -> object:
            nonlocal has_started
            has_started = True
            try:
                return self._function(*args, **kwargs)
            finally:
                end()

        try:
            return await djangohooks.to_thread(call)
        finally:
            if not has_started:
                end()

    def __enter__(self) -> None:
        self._retries_token = step_retries.set((self._job, self._tries.retries if self._tries else None))
        self._token, self._started = running_step.set((self._job, self._key_name)), time.monotonic()

    def __exit__(self, raised: type[BaseException] | None, *_: object) -> None:
        self._ran_ms = int((time.monotonic() - self._started) * 1000)
        running_step.reset(self._token)
        step_retries.reset(self._retries_token)
        if not raised and self._tries and self._job and self._job._link.noticed:  # the function has given up
            self._job._raise_if_cancelled()

    def _busy(self, task: asyncio.Task[Any] | None) -> AbstractContextManager[object, None]:
        stack: ExitStack[None] = ExitStack()
        if steps := self._steps:
            stack.callback(steps.busy.begin(task))
            stack.callback(steps.plain.begin_step())
        return stack

    def _mistake(self, text: str) -> BaseException:
        text = f"step {self._name!r}: {text}"
        return self._steps.reject(text) if self._steps else TypeError(text)

    def _begin(self, timeout_ms: int) -> Exchange[Any]:
        """Returns the saved value, or _UNSAVED."""
        if not (steps := self._steps):
            return _UNSAVED
        fields: Line = {}
        if self._tries and (timeout_ms or not steps.broker_has_recovery):
            fields = {"saves_failure": True, "retries": self._tries.retries, "timeout_ms": timeout_ms}
        try:
            yield from steps.proceed(self._name)
            if not fields and steps.begin_if_new(self._name):
                return _UNSAVED
            entry = steps.replay(self._name, "run")
            reply = entry or (yield from steps.request("begin", name=self._name, **fields))
        except BaseException:
            steps.abandon(self._name)
            raise
        return self._decode_saved(steps, reply) if entry or "saved" in reply else _UNSAVED

    def _fail(self, error: BaseException, timed_out: bool = False) -> Exchange[None]:
        """Ends a step whose function has raised. If it returns, the caller raises that error again."""
        steps, chosen = self._steps, choose(error)
        is_failure = isinstance(chosen, Exception) and not isinstance(chosen, Postpone | Duplicate | Mistake)
        shown = first_unexpected(reason_of(chosen))
        fields: Line = {"error_type": type(shown).__name__, "error": _shorten(shown), "duration_ms": self._ran_ms}
        fields |= timeout_fields(self._timeout_ms) if timed_out else {"rejected": isinstance(chosen, Reject)}
        if not steps or not self._job:
            if is_failure and self._tries:
                self._raise_failed(fields)
        elif self._job._link.cause or steps.busy.is_closed:
            steps.abandon(self._name)
            if is_failure and self._tries:  # an interruption is not a try, and must not look like one
                self._job._raise_if_cancelled()
        elif isinstance(chosen, asyncio.CancelledError) or (is_failure and not self._tries):
            fields |= {"error_type": qualified_name(type(shown)), "error": with_attributes(fields["error"], shown)}
            yield from steps.fail_unsaved(self._name, error, fields)
        elif not self._tries or not (is_failure or isinstance(chosen, Postpone)):
            steps.abandon(self._name)
        else:
            if isinstance(chosen, Retry | Postpone):
                fields |= {"delay_ms": max(chosen.delay_ms, 1), "postponed": isinstance(chosen, Postpone)}
            fields |= {"name": self._name, "saves_failure": True, "retries": self._tries.retries}
            steps.failed_tries[self._name] = chosen
            reply = yield from steps.request("fail", **fields)
            steps.failed_tries.pop(self._name, None)
            self._raise_failed(reply)

    def _raise_failed(self, stored: Line) -> NoReturn:
        name, error_type = self._name, stored.get("error_type", "")
        error, attributes = split_attributes(stored.get("error", ""))
        if self._steps:
            self._steps.note_failure(name)
        if error_type == TIMEOUT_TYPE:
            raise Timeout(f"step {name!r} has timed out: {error}", name, error=error, error_type=error_type)
        text = ": ".join(filter(None, (f"step {name!r} has failed", error_type, error)))
        failed = Failed(text, name, error=error, error_type=error_type)
        if self._tries or not self._steps:
            raise failed
        self._steps.plain.spend(name)
        raise with_original_class(failed, error_type, error, attributes)

    def _save(self, value: object) -> Exchange[Any]:
        if not (steps := self._steps):
            return value
        try:
            data = _stepvalues.encode(self._codec, value)
            decoded = self._codec.decode_result(data)
        except Exception as error:  # the application's validators can raise anything
            steps.abandon(self._name)
            raise self._mistake(f"the function has run, but its value cannot be saved: {error}") from None
        steps.note_saved(self._name)
        reply = yield from steps.request("save", name=self._name, data=data.decode(), duration_ms=self._ran_ms)
        return self._decode_saved(steps, reply) if "saved" in reply or "failed" in reply else decoded

    def _decode_saved(self, steps: Steps, reply: Line) -> Any:
        if "failed" in reply:
            self._raise_failed(reply)
        try:
            return _stepvalues.decode_saved(self._codec, _children.data_of(reply))
        except Exception as error:
            raise steps.decline(f"the saved value of step {self._name!r} no longer fits its type: {error}") from None
