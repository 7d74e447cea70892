"""The part of testing.inline that takes the place of a worker process."""

from __future__ import annotations

import asyncio
import inspect
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from functools import partial

from .._app import AroundHook, Registry, Subscription
from .._errors import Error, Postpone
from .._job import _in_event_loop, running_job
from .._steps import Mistake, Stopped
from .._worker import djangohooks
from .._worker.batchentries import ListOfResults
from .._worker.call import Attempt, Call, Ending
from .._worker.errorgroups import CHOSEN_OUTCOMES
from .._worker.eventloop import create_task, run_in_this_context, stop_tasks
from .._worker.process import copy_context

_STEP_ADVICE = (
    "The job sees only the last try of this step, as step.Failed. To test that, use inline(..., raise_errors=False)."
)
_NOT_FROM_BLOCKING_CODE = (
    "cannot be run from blocking code in an event loop; use async with inline(...), adrain, asend and await_result"
)


class Runner:
    """Calls hooks and functions.

    Its coroutines serve both kinds of test. With ``blocking``, they never suspend, and run whatever has to be awaited
    in an event loop of their own.

    Django binds the connection of a test to the test's thread, and refuses queries on a thread whose event loop is
    running. With Django, event loops therefore run on other threads, and asgiref brings all queries to the test's.
    """

    def __init__(self, registries: list[Registry], raise_errors: bool) -> None:
        self._registries, self._raise_errors = registries, raise_errors
        self._started: list[Registry] = []
        self._prepared_threads: set[tuple[Registry, threading.Thread]] = set()
        self._loops: dict[threading.Thread, list[asyncio.AbstractEventLoop]] = {}

    async def prepare(self, subscription: Subscription, blocking: bool) -> None:
        """Runs the hooks that precede the first job."""
        registry = self._registry_of(subscription)
        if registry not in self._started:
            self._started.append(registry)
            try:
                await self._run_hooks(registry.startup, blocking)
            except BaseException:
                self._started.remove(registry)
                raise
        if not subscription.is_async and (key := (registry, threading.current_thread())) not in self._prepared_threads:
            await self._run_hooks(registry.thread_start, blocking)
            self._prepared_threads.add(key)

    async def shut_down(self, blocking: bool) -> None:
        try:
            while self._started:
                await self._run_hooks(reversed(self._started.pop().shutdown), blocking)
        finally:
            while self._loops:
                for loop in self._loops.popitem()[1]:
                    with closing(loop):
                        if not _in_event_loop():
                            stop_tasks(loop)

    async def run(self, call: Call, blocking: bool) -> None:
        """Calls the function, reports the outcomes, and then raises what the test should see."""
        token = running_job.set(call.job)
        if call.subscription.batch:
            for attempt in call.attempts:
                attempt.batch = call.attempts
        try:
            with _timeout(call.attempts[0]):
                ending = await self._call(call, blocking)
            errors = call.errors(ending)
            if errors is None and not self._must_raise(ending.error):
                return await self._run_each(call, blocking)
            errors = errors or [ending.error] * len(call.attempts)
            for i, attempt in enumerate(call.attempts):
                attempt.report(errors[i], call.result(ending, i))
        finally:
            running_job.reset(token)
        for attempt, error in zip(call.attempts, errors, strict=True):
            shown = _explain(attempt, error, blocking)
            if shown is not None and self._must_raise(shown):
                raise shown
            attempt.release()
        call.release(ending)

    async def _run_each(self, call: Call, blocking: bool) -> None:
        attempts = deque(call.split())
        try:
            while attempts:
                await self.run(Call([attempts.popleft()]), blocking)
        finally:
            for attempt in attempts:
                attempt.report(Postpone(0), None)

    async def _call(self, call: Call, blocking: bool) -> Ending:
        """Calls the function in a context of its own, as a worker does."""
        around, context = self._registry_of(call.subscription).around, copy_context()

        def wait(call: Call, started: Awaitable[object] | None, hooks: Sequence[AroundHook]) -> Ending:
            return self._in_loop(lambda loop: loop.run_until_complete(create_task(loop, call, hooks, started)))

        try:
            if not call.is_async:
                wait_within = partial(wait, hooks=[hook for hook, is_async in around if is_async])
                run = partial(call.run, [hook for hook, is_async in around if not is_async], wait_within)
                if _needs_test_thread(blocking):
                    return await context.run(asyncio.ensure_future, _on_test_thread(run))
                return context.run(run)
            hooks = [hook for hook, _ in around]
            if blocking:
                return context.run(wait, call, None, hooks)
            return await context.run(create_task, asyncio.get_running_loop(), call, hooks, None)
        except BaseException as error:  # the job needs an outcome in any case
            return Ending(error=error)

    def _must_raise(self, error: BaseException | None) -> bool:
        if isinstance(error, (*CHOSEN_OUTCOMES, Stopped)):
            return False
        # The test framework's own exceptions, such as that of pytest.fail, are not an Exception.
        is_mistake = isinstance(error, _LoopIsRunning | ListOfResults)
        return self._raise_errors or is_mistake or not isinstance(error, Exception | SystemExit)

    async def _run_hooks(self, hooks: Iterable[Callable[[], object]], blocking: bool) -> None:
        for hook in hooks:
            # sync_to_async refuses an async def, and calling one runs none of its code.
            moves = _needs_test_thread(blocking) and not inspect.iscoroutinefunction(hook)
            if isinstance(result := await _on_test_thread(hook) if moves else hook(), Awaitable):
                if blocking:
                    self._in_loop(partial(run_in_this_context, started=result))
                else:
                    await result

    def _in_loop[T](self, run: Callable[[asyncio.AbstractEventLoop], T]) -> T:
        """Calls a function that runs an event loop.

        All jobs of a thread get the same loop, because clients that a hook has opened are bound to it. That loop is
        busy only if one of its jobs has come back to this thread with sync_to_async, and waits there for another job.
        """
        if _in_event_loop():
            raise _LoopIsRunning(f"an async def function {_NOT_FROM_BLOCKING_CODE}")
        loops = self._loops.setdefault(threading.current_thread(), [])
        if not (loop := next((loop for loop in loops if not loop.is_running()), None)):
            loops.append(loop := asyncio.new_event_loop())
        return _beside_test_thread(partial(run, loop)) if djangohooks.is_set_up() else run(loop)

    def _registry_of(self, subscription: Subscription) -> Registry:
        key = subscription.topic, subscription.group
        return next(registry for registry in reversed(self._registries) if key in registry.subscriptions)


def _needs_test_thread(blocking: bool) -> bool:
    return not blocking and djangohooks.is_set_up()


async def _on_test_thread[T](function: Callable[[], T]) -> T:
    """Runs a ``def`` function where the queries of an async Django test run."""
    from asgiref.sync import sync_to_async

    return await sync_to_async(function)()


def _beside_test_thread[T](function: Callable[[], T]) -> T:
    """Runs a function on another thread, while this one runs the calls of sync_to_async that the function leads to."""
    from asgiref.sync import async_to_sync, sync_to_async

    async def run() -> T:
        try:
            return await sync_to_async(function, thread_sensitive=False)()
        finally:
            # A later async_to_sync uses the loop of the thread's last call. It would hang on one that has only stopped.
            await _on_test_thread(lambda: None)

    return async_to_sync(run)()


@contextmanager
def _timeout(attempt: Attempt) -> Iterator[None]:
    """Stops the attempt after the timeout of its task, as ``leasemq work`` does."""
    if not attempt.task or not attempt.task.timeout_ms:
        yield
        return
    seconds = attempt.task.timeout_ms / 1000
    timer = threading.Timer(seconds, attempt.stop, ("timeout", f"the attempt exceeded its timeout of {seconds:g}s"))
    timer.start()
    try:
        yield
    finally:
        timer.cancel()
        timer.join()


def _explain(attempt: Attempt, error: BaseException | None, blocking: bool) -> BaseException | None:
    """Returns the exception that tells the test best how an attempt has ended."""
    explained: BaseException
    if attempt.steps and error is attempt.steps.error_of_attempt(error):
        error = attempt.steps.override(error)  # the hooks have got the error of a failed try, which is retried
    if attempt.is_step_overdue and error and attempt.is_stopped_by(error):
        return None  # the job learns of the timeout of a step, and may handle it
    if attempt.timeout_text and (attempt.noticed if error is None else attempt.is_stopped_by(error)):
        explained = TimeoutError(f"{attempt.task}: {attempt.timeout_text}")
    elif attempt.steps and isinstance(mistake := attempt.steps.override(error), Mistake):
        explained = Error(str(mistake))
    elif attempt.steps and (unplanned := attempt.steps.unplanned_error):
        with suppress(AttributeError):  # it is frozen
            unplanned.add_note(_STEP_ADVICE)
        return unplanned
    elif blocking and type(error).__name__ == "SynchronousOnlyOperation" and _in_event_loop():
        explained = _LoopIsRunning(f"a function that makes Django queries {_NOT_FROM_BLOCKING_CODE}")
    else:
        return error
    explained.__cause__ = error
    return explained


class _LoopIsRunning(Error):
    """The test has used the blocking interface where it needs the asynchronous one."""
