"""One call of a handler: the hooks around it, and the outcomes of its jobs."""

from __future__ import annotations

import asyncio
import inspect
import logging
import traceback
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Any

from ._app import AroundHook, Subscription
from ._channel import Channel, decode_job
from ._errors import Cancelled, Duplicate, Postpone, Reject
from ._job import Link

_MAX_TEXT_CHARACTERS = 1024

_log = logging.getLogger("leasemq")


class Attempt(Link):
    """A job in this process."""

    def __init__(self, channel: Channel, subscription: Subscription, line: dict[str, Any]) -> None:
        self._channel = channel
        self.subscription = subscription
        self.number: int = line["job"]
        self.job = decode_job(line, self)
        self.interrupt: Callable[[], None] | None = None  # cancels the job's task; only the event loop uses it

    def progress(self, note: str) -> None:
        self._channel.write({"type": "progress", "job": self.number, "note": _shorten(note)})

    def checkpoint(self, data: bytes) -> Future[None]:
        return self._channel.request_checkpoint(self.number, data)

    def report(self, error: BaseException | None) -> None:
        """Writes the outcome for the exception that the handler has raised, or for None if it has returned."""
        if error is None and not self.noticed:
            self._channel.write_bytes(b'{"type":"done","job":%d}\n' % self.number)
        else:
            self._channel.write({"job": self.number} | self._outcome(error))

    def _outcome(self, error: BaseException | None) -> dict[str, object]:
        if isinstance(error, Duplicate):
            return {"type": "duplicate"}
        if isinstance(error, Postpone):
            return {"type": "postpone", "delay_ms": error.delay_ms}
        if isinstance(error, Reject):
            return {"type": "reject", "error": _shorten(error)}
        if error is None or (self.cause and isinstance(error, Cancelled | asyncio.CancelledError)):
            return {"type": "fail", "error": f"the job was stopped: {self.cause}"}
        _log_error(logging.ERROR, error, "attempt %d of job %s failed", self.job.attempt, self.job.id)
        return {"type": "fail", "error": f"{type(error).__name__}: {_shorten(error)}".removesuffix(": ")}


@dataclass(slots=True)
class Ending:
    """What a handler has returned or raised."""

    result: object = None
    error: BaseException | None = None


class Call:
    """A call of a handler with one job, or of a batch handler with several."""

    def __init__(self, attempts: list[Attempt]) -> None:
        self.attempts = attempts
        self.subscription = attempts[0].subscription
        self.interrupted = False  # its task was cancelled
        self._argument = [attempt.job for attempt in attempts] if self.subscription.batch else attempts[0].job

    def run(self, hooks: Sequence[AroundHook], wait: Callable[[Call, Awaitable[object]], Ending]) -> Ending:
        """Runs a ``def`` handler. If it is a decorator of an ``async def``, ``wait`` runs what it returns."""
        try:
            return Ending(self._call_within(hooks, wait))
        except BaseException as error:
            return Ending(error=error)

    def _call_within(self, hooks: Sequence[AroundHook], wait: Callable[[Call, Awaitable[object]], Ending]) -> object:
        if hooks:
            with hooks[0](self._argument):
                return self._call_within(hooks[1:], wait)
            return None  # the hook has suppressed an exception
        result = self.subscription.function(self._argument)
        if result is not None and inspect.isawaitable(result):
            ending = wait(self, result)
            if ending.error is not None:
                raise ending.error
            return ending.result
        return result

    async def arun(self, hooks: Sequence[AroundHook], started: Awaitable[object] | None) -> Ending:
        """Runs an ``async def`` handler, or awaits what a ``def`` handler has returned."""
        try:
            return Ending(await self._await_within(hooks, started))
        except BaseException as error:  # a SystemExit would otherwise end the event loop
            return Ending(error=error)

    async def _await_within(self, hooks: Sequence[AroundHook], started: Awaitable[object] | None) -> object:
        if hooks:
            if isinstance(context := hooks[0](self._argument), AbstractAsyncContextManager):
                async with context:
                    return await self._await_within(hooks[1:], started)
            else:
                with context:
                    return await self._await_within(hooks[1:], started)
            return None  # the hook has suppressed an exception
        result = started or self.subscription.function(self._argument)
        assert inspect.isawaitable(result)
        result = await result
        while inspect.iscoroutine(result):  # an async decorator may return the coroutine that it wraps
            result = await result
        return result

    def errors(self, ending: Ending) -> list[BaseException | None] | None:
        """Returns the argument of Attempt.report for each job, or None if each job has to run again by itself."""
        result, error = ending.result, ending.error
        if not self.subscription.batch:
            return [_unfinished(result) if error is None else error]
        stopped = isinstance(error, Cancelled | asyncio.CancelledError) and any(a.cause for a in self.attempts)
        gave_up = result is None and error is None and any(a.noticed for a in self.attempts)
        if stopped or gave_up or self.interrupted:
            # The batch was cut short for some jobs. The others are released without a failure.
            return [Cancelled(attempt.cause) if attempt.cause else Postpone(0) for attempt in self.attempts]
        count = len(self.attempts)
        if error is not None and count > 1 and not isinstance(error, Postpone):
            _log_error(logging.WARNING, error, "a batch of %d jobs failed; each of them runs again by itself", count)
            return None
        if result is None:
            return [error] * count
        if isinstance(result, list | tuple) and len(result) == count:
            return [_error_of_entry(entry) for entry in result]
        got = f"{len(result)} entries" if isinstance(result, list | tuple) else f"a {type(result).__name__}"
        return [TypeError(f"a batch handler must return None or a list with {count} entries, not {got}")] * count


def _error_of_entry(entry: object) -> BaseException | None:
    if isinstance(entry, BaseException):
        return entry
    if entry is Duplicate:
        return Duplicate()
    if isinstance(entry, type) and issubclass(entry, BaseException):
        return TypeError(f"the handler returned the class {entry.__name__} instead of an exception")
    return _unfinished(entry)


def _unfinished(result: object) -> TypeError | None:
    """Returns an error for a result that stands for work which has not run, such as a generator behind a decorator."""
    if result is not None and (
        inspect.isgenerator(result) or inspect.isasyncgen(result) or inspect.iscoroutine(result)
    ):
        return TypeError(f"the handler returned a {type(result).__name__}, so its work has not run")
    return None


def _log_error(level: int, error: BaseException, message: str, *arguments: object) -> None:
    _log.disabled = False  # dictConfig and fileConfig disable every logger that they do not name
    try:
        _log.log(level, message, *arguments, exc_info=error)
    except Exception:  # a broken filter or handler must not leave the job without an outcome
        traceback.print_exception(error)
        traceback.print_exc()


def _shorten(value: object) -> str:
    try:
        return str(value)[:_MAX_TEXT_CHARACTERS]
    except Exception:  # a broken __str__ must not leave the job without an outcome
        return "(no text)"
