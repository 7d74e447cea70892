"""Steps let a job resume where it stopped, sleep, and wait for other jobs and for people.

A task or handler declares them with ``steps=True``. sleep, wait, call and gather suspend the job, which frees its
handler. The function later starts again from its first line, and each step that is saved under its name returns its
value without running. Code outside steps therefore runs at every resumption and retry.

This module needs the extra [tasks].
"""

from __future__ import annotations

import builtins
import math
import time
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping
from datetime import datetime
from typing import Any, Literal, Never, overload

from . import _children, _stepvalues
from ._children import Failed, Timeout
from ._definition import check_retries, check_switch
from ._job import running_job
from ._message import Duration, milliseconds, seconds
from ._sender.history import with_token
from ._steps import Exchange, Line, Suspended, acomplete, check_step_name, complete, key_of
from ._task import TaskMessage
from ._worker.parallel import Parallel
from ._worker.steprun import Run, Tries, enter, running_step

__all__ = [
    "Failed",
    "Options",
    "Suspended",
    "Timeout",
    "acall",
    "agather",
    "aparallel",
    "arun",
    "asend",
    "asleep",
    "await_signal",
    "call",
    "gather",
    "key",
    "options",
    "parallel",
    "run",
    "send",
    "sleep",
    "wait",
]

type _Time = Duration | datetime
type _Items[R] = Iterator[R] | AsyncIterator[R]

_MAX_SECONDS = 100 * 365 * 24 * 60 * 60


# The overloads with Never take a function that returns Any, which pyright would otherwise take for an iterator.
@overload
def run[**P](name: str, function: Callable[P, Never], /, *args: P.args, **kwargs: P.kwargs) -> Any: ...
@overload
def run[**P, R](name: str, function: Callable[P, Iterator[R]], /, *args: P.args, **kwargs: P.kwargs) -> list[R]: ...
@overload
def run[**P, R](name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
def run(name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Calls the function and saves its value, unless the job has done so before. A success never suspends the job.

    The value is JSON of up to 256 KiB, and is decoded by the function's return annotation, also the first time. Without
    one, as in ``run("now", time.time)``, it must consist of built-in types, UUIDs, Decimals, dates, times and pydantic
    models. A generator or another iterator is read to its end within the step, whose value is the list of its items.

    While the step has retries left, an exception of the function ends the attempt, and does not reach the caller. The
    last one, or a Reject, raises Failed, also in every replay. The function can run twice if its worker dies before the
    save, so pass key() to providers. Outside a job, run calls the function once.
    """
    return Run(name, function, "arun").call(args, kwargs)


@overload
async def arun[**P](
    name: str, function: Callable[P, Awaitable[Never]], /, *args: P.args, **kwargs: P.kwargs
) -> Any: ...
@overload
async def arun[**P, R](
    name: str, function: Callable[P, _Items[R] | Awaitable[_Items[R]]], /, *args: P.args, **kwargs: P.kwargs
) -> list[R]: ...
@overload
async def arun[**P, R](name: str, function: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
@overload
async def arun[**P, R](name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
async def arun(name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Like run, in an ``async def``. A ``def`` function runs in a thread. Several may be awaited at the same time."""
    return await Run(name, function, "").acall(args, kwargs)


def options(*, retries: int | None = None, timeout: Duration | None = None) -> Options:
    """Returns forms of run and arun with other limits.

    ``retries`` replaces the task's ``step_retries`` or ``retries``, within the group's limit. ``timeout`` limits each
    try: a coroutine is cancelled, and a ``def`` is stopped as after the timeout of its task.
    """
    if retries is not None:
        check_retries(retries)
    timeout_ms = 0 if timeout is None else milliseconds("timeout", timeout)
    if timeout is not None and not timeout_ms:
        raise ValueError("timeout must be above 0; for no limit, leave it out")
    return Options(Tries(retries, timeout_ms))


class Options:
    """The result of options. Several steps and jobs can share it."""

    def __init__(self, tries: Tries) -> None:
        self._tries = tries

    @overload
    def run[**P](self, name: str, function: Callable[P, Never], /, *args: P.args, **kwargs: P.kwargs) -> Any: ...
    @overload
    def run[**P, R](
        self, name: str, function: Callable[P, Iterator[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> list[R]: ...
    @overload
    def run[**P, R](self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    def run(self, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Like step.run. Raises Failed after the last try, or Timeout if that try has timed out."""
        return Run(name, function, "arun", self._tries).call(args, kwargs)

    @overload
    async def arun[**P](
        self, name: str, function: Callable[P, Awaitable[Never]], /, *args: P.args, **kwargs: P.kwargs
    ) -> Any: ...
    @overload
    async def arun[**P, R](
        self, name: str, function: Callable[P, _Items[R] | Awaitable[_Items[R]]], /, *args: P.args, **kwargs: P.kwargs
    ) -> list[R]: ...
    @overload
    async def arun[**P, R](
        self, name: str, function: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs
    ) -> R: ...
    @overload
    async def arun[**P, R](self, name: str, function: Callable[P, R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    async def arun(self, name: str, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        """Like run, in an ``async def``."""
        return await Run(name, function, "", self._tries).acall(args, kwargs)


def parallel[K, R](branches: Mapping[K, Callable[[], R]], /) -> dict[K, R]:
    """Calls each function in a thread of its own, lets all of them end, and returns their values by the same keys.

    A branch is code of the job, which runs again in every replay, and may call several steps. A suspension or a retry
    stops only its own branch, and the job when the others have ended. If branches raise Failed, parallel raises one
    Failed, whose ``failures`` has theirs, and whose ``results`` has the values of the others.
    """
    return Parallel(branches, "aparallel").call()


async def aparallel[K, R](branches: Mapping[K, Callable[[], Awaitable[R]]], /) -> dict[K, R]:
    """Like parallel, in an ``async def``. Each branch is an asyncio task."""
    return await Parallel(branches, "").acall()


def sleep(name: str, duration: Duration | datetime, /) -> None:
    """Suspends the job for a duration, or until a datetime with a time zone. The time of the first call counts."""
    complete(_sleep(name, duration, "asleep"))


async def asleep(name: str, duration: Duration | datetime, /) -> None:
    """Like sleep, in an ``async def``."""
    await acomplete(_sleep(name, duration, ""))


@overload
def wait[R](
    name: str, type: builtins.type[R], /, *, timeout: None = None, signal: str | None = None, keep_open: bool = False
) -> R: ...
@overload
def wait[R](
    name: str, type: builtins.type[R], /, *, timeout: _Time | None, signal: str | None = None, keep_open: bool = False
) -> R | None: ...
@overload
def wait(
    name: str, type: object, /, *, timeout: _Time | None = None, signal: str | None = None, keep_open: bool = False
) -> Any: ...
def wait(
    name: str, type: object, /, *, timeout: _Time | None = None, signal: str | None = None, keep_open: bool = False
) -> Any:
    """Suspends the job until it has an unread signal, and returns the oldest one's value, or None after ``timeout``.

    ``signal`` is the signal's name, by default that of the step. TaskJob.signal sends one, also before the job waits.
    After the timeout, such signals are refused until the next wait for them, unless ``keep_open`` is set. Raises Failed
    if the value does not fit the type.
    """
    return complete(_wait(name, type, timeout, signal, keep_open, "await_signal"))


@overload
async def await_signal[R](
    name: str, type: builtins.type[R], /, *, timeout: None = None, signal: str | None = None, keep_open: bool = False
) -> R: ...
@overload
async def await_signal[R](
    name: str, type: builtins.type[R], /, *, timeout: _Time | None, signal: str | None = None, keep_open: bool = False
) -> R | None: ...
@overload
async def await_signal(
    name: str, type: object, /, *, timeout: _Time | None = None, signal: str | None = None, keep_open: bool = False
) -> Any: ...
async def await_signal(
    name: str, type: object, /, *, timeout: _Time | None = None, signal: str | None = None, keep_open: bool = False
) -> Any:
    """Like wait, in an ``async def``."""
    return await acomplete(_wait(name, type, timeout, signal, keep_open, ""))


def send(name: str, child: TaskMessage[Any], /) -> str:
    """Sends ``task.message(...)`` exactly once, without waiting for its job, and returns the job's id."""
    return complete(_send(name, child, "asend"))


async def asend(name: str, child: TaskMessage[Any], /) -> str:
    """Like send, in an ``async def``."""
    return await acomplete(_send(name, child, ""))


def call[R](name: str, child: TaskMessage[R], /, *, timeout: _Time | None = None) -> R:
    """Sends ``task.message(...)`` exactly once, suspends the job until that child has ended, and returns its result.

    Raises Failed if the child is dead, cancelled or without its result, and Timeout after ``timeout``. If the job then
    starts another step or returns, the failure is final. Otherwise the job is dead, and a retry repeats the step.
    """
    return complete(_call(name, child, timeout, "acall"))


async def acall[R](name: str, child: TaskMessage[R], /, *, timeout: _Time | None = None) -> R:
    """Like call, in an ``async def``."""
    return await acomplete(_call(name, child, timeout, ""))


@overload
def gather[K, R](
    name: str,
    children: Mapping[K, TaskMessage[R]],
    /,
    *,
    timeout: _Time | None = None,
    return_failures: Literal[False] = False,
) -> dict[K, R]: ...
@overload
def gather[K, R](
    name: str, children: Mapping[K, TaskMessage[R]], /, *, timeout: _Time | None = None, return_failures: bool
) -> dict[K, R | Failed]: ...
def gather(name: str, children: Any, /, *, timeout: _Time | None = None, return_failures: bool = False) -> Any:
    """Like call, for up to 10,000 children, which their keys identify. Returns their results by the same keys.

    It returns or raises when all children have ended. With ``return_failures``, a Failed takes the place of a result.
    """
    return complete(_gather(name, children, timeout, None if return_failures else _children.failure_of, "agather"))


@overload
async def agather[K, R](
    name: str,
    children: Mapping[K, TaskMessage[R]],
    /,
    *,
    timeout: _Time | None = None,
    return_failures: Literal[False] = False,
) -> dict[K, R]: ...
@overload
async def agather[K, R](
    name: str, children: Mapping[K, TaskMessage[R]], /, *, timeout: _Time | None = None, return_failures: bool
) -> dict[K, R | Failed]: ...
async def agather(name: str, children: Any, /, *, timeout: _Time | None = None, return_failures: bool = False) -> Any:
    """Like gather, in an ``async def``."""
    return await acomplete(_gather(name, children, timeout, None if return_failures else _children.failure_of, ""))


def key() -> str:
    """Returns the idempotency key of the running step, or else of the job, as a UUID.

    It is the same in every attempt, and for a child also if a restore makes its parent send it again. The keys of steps
    and children change with ``leasemq dlq retry --from-step``. Outside a job, the key is random.
    """
    if not (job := running_job.get()):
        return str(uuid.uuid4())
    of_job, name = running_step.get()
    if of_job is not job:
        return key_of(job.id, job.properties, job.group, "")
    rewinds = job._link.steps.rewinds if job._link.steps else 0
    return key_of(job.id, job.properties, job.group, name, *(("rewinds", str(rewinds)) if rewinds else ()))


def _sleep(name: str, duration: Duration | datetime, async_form: str) -> Exchange[None]:
    duration_ms = _milliseconds("duration", duration)
    with (steps := enter(name, async_form)).waiting(name):
        yield from steps.proceed(name)
        yield None  # another task that waits at the same time is then noticed in every attempt
        steps.check()
        if not steps.replay(name, "sleep"):
            yield from steps.request("sleep", name=name, duration_ms=duration_ms)


def _wait(
    name: str, type: object, timeout: _Time | None, signal: str | None, keep_open: bool, async_form: str
) -> Exchange[Any]:
    fields: Line = {"name": name, "duration_ms": _timeout_ms(timeout)}
    codec = _stepvalues.codec_of_type(type)
    if signal is not None:
        check_step_name(signal)
    with (steps := enter(name, async_form)).waiting(name):
        if check_switch("keep_open", keep_open) or signal not in (None, name):
            fields |= {"signal": signal or "", "keep_open": keep_open}
        yield from steps.proceed(name)
        yield None
        steps.check()
        reply = steps.replay(name, "wait") or (yield from steps.request("wait", **fields))
    if "timed_out" in reply:
        yield from steps.deliver_failure(name, None)
        return None
    try:
        return codec.decode_result(_children.data_of(reply))
    except ValueError as error:
        failed = Failed(f"step {name!r}: the signal does not fit its type: {error}", name, error=str(error))
    steps.tell("misfit", name=name, kind="wait")
    yield from steps.deliver_failure(name, failed)
    raise failed


def _send(name: str, child: TaskMessage[Any], async_form: str) -> Exchange[str]:
    steps = enter(name, async_form)
    keyed = _children.by_key(steps, name, [("", child)])
    with steps.in_progress(name):
        yield from steps.proceed(name)
        reply = steps.replay(name, "send") or (yield from _children.send(steps, "send", name, keyed))
    if reply.get("sent_keys"):
        return with_token(reply["id"], _children.token_of(child))
    stored = {"id": str(reply["id"])}
    yield from _children.add_tokens(steps, [(child, stored)])
    return stored["id"]


def _call[R](name: str, child: TaskMessage[R], timeout: _Time | None, async_form: str) -> Exchange[R]:
    result: R = (yield from _gather(name, {"": child}, timeout, _only_failure, async_form))[""]
    return result


def _only_failure(outcomes: dict[Any, Any]) -> Failed | None:
    return outcomes[""] if isinstance(outcomes[""], Failed) else None


def _gather(
    name: str,
    children: Mapping[Any, Any],
    timeout: _Time | None,
    failure_of: Callable[[dict[Any, Any]], Failed | None] | None,
    async_form: str,
) -> Exchange[dict[Any, Any]]:
    """``failure_of`` makes the exception for the outcomes of the children. Without it, their failures are returned."""
    timeout_ms, steps = _timeout_ms(timeout), enter(name, async_form)
    if not isinstance(children, Mapping):
        raise steps.reject(f"step {name!r} needs a dict, whose keys identify the children even if their order changes")
    children = dict(children)
    keyed = _children.by_key(steps, name, children.items())
    with steps.waiting(name, for_children=True):
        yield from steps.proceed(name)
        yield None
        if list(keyed) == [""] and (entry := steps.replay(name, "child")):
            reply: Line = {"children": [entry | {"state": "done"}]}
        else:
            reply = yield from _children.send(steps, "gather", name, keyed, duration_ms=timeout_ms)
    endings = zip(keyed.values(), reply.get("children", ()), strict=True)
    yield from _children.add_tokens(steps, [(child, ended) for child, ended in endings if ended["state"] != "done"])
    outcomes = {
        own_key: _children.outcome_of(steps, name, *child, ended)
        for own_key, child, ended in zip(children, keyed.items(), reply.get("children", ()), strict=True)
    }
    if any(isinstance(outcome, Failed) for outcome in outcomes.values()):
        failed = failure_of(outcomes) if failure_of else None
        yield from steps.deliver_failure(name, failed)
        if failed:
            raise failed
    return outcomes


def _milliseconds(name: str, duration: _Time) -> int:
    """A negative duration is 0, because a replay computes the time until a deadline that has passed."""
    if isinstance(duration, datetime):
        if duration.utcoffset() is None:
            raise ValueError(f"a datetime as the {name} of a step must have a time zone")
        duration = duration.timestamp() - time.time()
    if not (length := seconds(name, duration)) <= _MAX_SECONDS:
        raise ValueError(f"{name} must be at most 100 years, not {duration!r}")
    return math.ceil(round(max(length, 0) * 1000, 3))


def _timeout_ms(timeout: _Time | None) -> int:
    return 0 if timeout is None else max(_milliseconds("timeout", timeout), 1)
