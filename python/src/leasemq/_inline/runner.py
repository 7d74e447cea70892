"""The part of testing.inline that takes the place of a worker process."""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from contextlib import closing

from .._app import Registry, Subscription
from .._errors import Error, Postpone
from .._job import _in_event_loop, running_job
from .._worker.call import Call, Ending
from .._worker.errorgroups import CHOSEN_OUTCOMES
from .._worker.eventloop import run_in_this_context, stop_tasks


class Runner:
    """Calls hooks and functions.

    Its coroutines serve both kinds of test. With ``blocking``, they never suspend, and run whatever has to be awaited
    in an event loop of their own.
    """

    def __init__(self, registries: list[Registry], raise_errors: bool) -> None:
        self._registries, self._raise_errors = registries, raise_errors
        self._started: list[Registry] = []
        self._prepared_threads: set[tuple[Registry, threading.Thread]] = set()
        self._loops: dict[threading.Thread, asyncio.AbstractEventLoop] = {}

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
                with closing(self._loops.popitem()[1]) as loop:
                    if not _in_event_loop():
                        stop_tasks(loop)

    async def run(self, call: Call, blocking: bool) -> None:
        """Calls the function, reports the outcomes, and then raises what the test should see."""
        token = running_job.set(call.job)
        try:
            ending = await self._call(call, blocking)
            errors = call.errors(ending)
            if errors is None and not self._must_raise(ending.error):
                return await self._run_each(call, blocking)
            errors = errors or [ending.error] * len(call.attempts)
            for i, attempt in enumerate(call.attempts):
                attempt.report(errors[i], call.result(ending, i))
        finally:
            running_job.reset(token)
        for error in errors:
            if error is not None and self._must_raise(error):
                raise error

    async def _run_each(self, call: Call, blocking: bool) -> None:
        alone, released = call.split()
        attempts = deque(alone)
        try:
            while attempts:
                await self.run(Call([attempts.popleft()]), blocking)
        finally:
            for attempt in (*attempts, *released):
                attempt.report(Postpone(0), None)

    async def _call(self, call: Call, blocking: bool) -> Ending:
        around = self._registry_of(call.subscription).around

        def wait(call: Call, started: Awaitable[object]) -> Ending:
            return self._loop().run_until_complete(call.arun([h for h, is_async in around if is_async], started))

        if not call.is_async:
            return call.run([hook for hook, is_async in around if not is_async], wait)
        hooks = [hook for hook, _ in around]
        if not blocking:
            return await call.arun(hooks, None)
        try:
            return self._loop().run_until_complete(call.arun(hooks, None))
        except BaseException as error:  # the job needs an outcome in any case
            return Ending(error=error)

    def _must_raise(self, error: BaseException | None) -> bool:
        if isinstance(error, CHOSEN_OUTCOMES):
            return False
        # The test framework's own exceptions, such as that of pytest.fail, are not an Exception.
        return self._raise_errors or isinstance(error, _LoopIsRunning) or not isinstance(error, Exception | SystemExit)

    async def _run_hooks(self, hooks: Iterable[Callable[[], object]], blocking: bool) -> None:
        for hook in hooks:
            if isinstance(result := hook(), Awaitable):
                if blocking:
                    run_in_this_context(self._loop(), result)
                else:
                    await result

    def _loop(self) -> asyncio.AbstractEventLoop:
        """Returns the same loop for all jobs of a thread, because clients that a hook has opened are bound to it."""
        if _in_event_loop():
            raise _LoopIsRunning(
                "an async def function cannot be run from blocking code in an event loop; use async with inline(...),"
                " adrain and await_result"
            )
        thread = threading.current_thread()
        if thread not in self._loops:
            self._loops[thread] = asyncio.new_event_loop()
        return self._loops[thread]

    def _registry_of(self, subscription: Subscription) -> Registry:
        key = subscription.topic, subscription.group
        return next(registry for registry in reversed(self._registries) if key in registry.subscriptions)


class _LoopIsRunning(Error):
    """The test has used the blocking interface where it needs the asynchronous one."""
