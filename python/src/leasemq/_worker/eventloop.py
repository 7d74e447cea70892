"""The event loop that the ``async def`` handlers and hooks of a process share."""

from __future__ import annotations

import asyncio
import contextvars
import threading
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import Any

from .._app import AroundHook
from .._job import running_job
from .call import Call, Ending
from .process import copy_context, start_thread

_thread_calls: contextvars.ContextVar[set[Future[Any]]] = contextvars.ContextVar("leasemq_thread_calls")
"""The unfinished calls that the current async job has passed to the default executor."""


class _Executor(ThreadPoolExecutor):
    """The event loop's default executor, which asyncio.to_thread uses. It records the job of each call."""

    def submit[**P, T](self, fn: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> Future[T]:
        future = super().submit(fn, *args, **kwargs)
        if (calls := _thread_calls.get(None)) is not None:
            calls.add(future)
            future.add_done_callback(calls.discard)
        return future


def run_in_this_context(loop: asyncio.AbstractEventLoop, started: Awaitable[object]) -> None:
    """Runs the loop until ``started`` is complete. The context variables that it sets stay set."""

    async def run() -> contextvars.Context:
        await started
        return contextvars.copy_context()

    for variable, value in loop.run_until_complete(run()).items():
        variable.set(value)


def stop_tasks(loop: asyncio.AbstractEventLoop) -> None:
    """Cancels the remaining tasks and asynchronous generators and waits for them, as asyncio.run does at its end."""
    if tasks := asyncio.all_tasks(loop):
        for task in tasks:
            task.cancel()
        loop.run_until_complete(asyncio.wait(tasks))
    for task in tasks:
        if not task.cancelled() and (error := task.exception()):
            loop.call_exception_handler({"message": "a task failed at shutdown", "exception": error, "task": task})
    loop.run_until_complete(loop.shutdown_asyncgens())


def create_task(
    loop: asyncio.AbstractEventLoop, call: Call, hooks: Sequence[AroundHook], started: Awaitable[object] | None
) -> asyncio.Task[Ending]:
    """Runs Call.arun in a task, which Attempt.stop cancels."""

    def interrupt() -> None:
        if not call.interrupted and task.cancel():
            call.interrupted = True
            for attempt in call.attempts:
                attempt.noticed |= bool(attempt.cause)

    def forget(_: object) -> None:
        for attempt in call.attempts:
            attempt.interrupt = None

    task = loop.create_task(call.arun(hooks, started))
    task.add_done_callback(forget)
    for attempt in call.attempts:
        attempt.interrupt = partial(loop.call_soon_threadsafe, interrupt)
    if any(attempt.cause for attempt in call.attempts):
        interrupt()
    return task


class EventLoop:
    """It runs in the main thread, except between move_to_background and move_to_foreground."""

    def __init__(self) -> None:
        self._loop = asyncio.new_event_loop()
        self._loop.set_default_executor(_Executor(thread_name_prefix="asyncio"))
        self._background: tuple[threading.Thread, Future[None]] | None = None
        asyncio.set_event_loop(self._loop)

    def run_hook(self, hook: Callable[[], object]) -> None:
        """Runs a ``def`` or ``async def`` hook. The context variables that it sets stay set."""
        if isinstance(result := hook(), Awaitable):
            run_in_this_context(self._loop, result)

    def stop_tasks(self) -> None:
        stop_tasks(self._loop)

    def run_until[T](self, future: Future[T]) -> T:
        return self._loop.run_until_complete(asyncio.wrap_future(future, loop=self._loop))

    def move_to_background(self) -> None:
        """Frees the main thread for a ``def`` handler. Tasks that the hooks have started keep running."""
        asyncio.set_event_loop(None)  # a handler that asks for a loop must not get one that is running elsewhere
        stop: Future[None] = Future()
        self._background = start_thread("leasemq event loop", self.run_until, stop), stop

    def move_to_foreground(self) -> None:
        if self._background:
            (thread, stop), self._background = self._background, None
            stop.set_result(None)
            thread.join()
            asyncio.set_event_loop(self._loop)

    def start(
        self, call: Call, hooks: Sequence[AroundHook], started: Awaitable[object] | None, done: Callable[[Ending], None]
    ) -> None:
        """Runs Call.arun in a task, and passes its result to ``done``. Any thread may call it."""
        self._loop.call_soon_threadsafe(self._start_task, call, hooks, started, done, context=copy_context())

    def run(self, call: Call, hooks: Sequence[AroundHook], started: Awaitable[object] | None) -> Ending:
        """Like start, but waits for the result."""
        ending: Future[Ending] = Future()
        if threading.current_thread() is not threading.main_thread():
            self.start(call, hooks, started, ending.set_result)
            return ending.result()
        self.move_to_foreground()  # the coroutine needs the thread of the startup hooks too
        try:
            self.start(call, hooks, started, ending.set_result)
            return self.run_until(ending)
        finally:
            self.move_to_background()

    def _start_task(
        self, call: Call, hooks: Sequence[AroundHook], started: Awaitable[object] | None, done: Callable[[Ending], None]
    ) -> None:
        def finish(task: asyncio.Task[Ending]) -> None:
            ending = Ending(error=asyncio.CancelledError()) if task.cancelled() else task.result()
            if calls and any(attempt.cause for attempt in call.attempts):
                # Cancelling a task does not stop its threads. Without an outcome, leasemq work goes on to stop them.
                threads = asyncio.gather(*map(asyncio.wrap_future, calls.copy()), return_exceptions=True)
                threads.add_done_callback(lambda _: done(ending))
            else:
                done(ending)

        calls: set[Future[Any]] = set()
        _thread_calls.set(calls)
        running_job.set(call.job)
        create_task(self._loop, call, hooks, started).add_done_callback(finish)
