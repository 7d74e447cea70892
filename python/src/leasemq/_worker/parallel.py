"""step.parallel: it runs branches until each has ended or paused, and stores nothing itself."""

import asyncio
import inspect
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from contextvars import Context
from typing import Any

from .._branches import Branch, current_task
from .._children import Failed
from .._errors import Postpone
from .._steps import Exchange, Retrying, Stopped, Suspended, acomplete, complete, running_branch
from . import djangohooks, process
from .steprun import admit, is_outside_job


class Parallel:
    """One call of parallel or aparallel."""

    def __init__(self, functions: Mapping[Any, Callable[[], Any]], async_form: str) -> None:
        self._steps = None if is_outside_job() else admit("step.parallel", async_form)
        if not isinstance(functions, Mapping) or not all(map(callable, functions.values())):
            raise self._mistake("it needs a dict of functions without arguments, such as lambdas or functools.partial")
        self._functions = dict(functions)
        caller = self._steps.branch if self._steps else None
        self._branches = {key: Branch(caller) for key in functions}
        self._results: dict[Any, Any] = {}
        self._errors: dict[Any, BaseException] = {}

    def call(self) -> dict[Any, Any]:
        threads = []
        try:
            for key in self._functions:
                context = self._context_of(key)
                if djangohooks.is_set_up() and not process.is_serving:  # only this thread has the test's connection
                    context.run(self._run, key)
                else:
                    thread = threading.Thread(target=context.run, args=(self._run_in_thread, key), daemon=True)
                    thread.start()
                    threads.append(thread)
        finally:
            for thread in threads:
                thread.join()
        return complete(self._join())

    async def acall(self) -> dict[Any, Any]:
        try:
            if self._steps:
                await acomplete(self._steps.pause_if_behind())
            async with asyncio.TaskGroup() as group:  # no branch raises, so only the caller's cancellation cancels them
                for key in self._functions:
                    group.create_task(self._arun(key), context=self._context_of(key))
            return await acomplete(self._join())
        except asyncio.CancelledError:
            if self._steps:
                # A suspension may be waiting for what a cancelled branch was meant to do.
                if (pause := self._pause(None)) and not isinstance(pause(), Suspended):
                    self._steps.branch.stop = self._steps.branch.stop or pause
                self._steps.note_cancellation("step.aparallel")
            raise

    def _context_of(self, key: object) -> Context:
        context = process.copy_context()
        context.run(running_branch.set, (self._steps, self._branches[key]))
        return context

    def _run_in_thread(self, key: object) -> None:
        try:
            self._run(key)
        finally:
            djangohooks.close_connections()

    def _run(self, key: object) -> None:
        with self._keeping_error(key):
            if inspect.iscoroutine(value := self._functions[key]()):
                value.close()
                raise self._mistake(f"the branch {key!r} is an async def: use await step.aparallel(...)")
            self._results[key] = value

    async def _arun(self, key: object) -> None:
        self._branches[key].tasks.note_function(current_task())
        with self._keeping_error(key):
            value = self._functions[key]()
            self._results[key] = await value if inspect.isawaitable(value) else value
            if self._steps:
                self._steps.note_return()

    @contextmanager
    def _keeping_error(self, key: object) -> Iterator[None]:
        try:
            yield
        except BaseException as error:
            self._errors[key] = error

    def _mistake(self, text: str) -> BaseException:
        text = f"step.parallel: {text}"
        return self._steps.reject(text) if self._steps else TypeError(text)

    def _join(self) -> Exchange[dict[Any, Any]]:
        errors = {key: self._errors.pop(key) for key in sorted(self._errors, key=str)}  # the same order in each replay
        # The pause of a branch counts, whatever its code has made of it. A TaskGroup wraps it, for example.
        own_errors = (error for key, error in errors.items() if not self._branches[key].stop)
        unexpected = next((error for error in own_errors if not isinstance(error, Failed | Stopped)), None)
        if steps := self._steps:
            if pause := self._pause(unexpected):
                yield from steps.pause(steps.branch, pause)
            steps.check()
            steps.branch.unhandled.update(*(branch.unhandled for branch in self._branches.values()))
        if unexpected is not None:
            raise unexpected
        results = {key: self._results[key] for key in self._functions if key in self._results}
        if not (failures := {key: error for key, error in errors.items() if isinstance(error, Failed)}):
            return results
        key, first = next(iter(failures.items()))
        text = f"{len(failures)} branches have failed: " * (len(failures) > 1) + f"branch {key!r}: {first}"
        whole = Failed(text, first.step, first.id, first.state, first.error, first.error_type)
        whole.failures, whole.results = failures, results
        if steps:
            yield from steps.deliver_failure(whole.step, whole)
        raise whole

    def _pause(self, unexpected: BaseException | None) -> Callable[[], BaseException] | None:
        """A retry overrides a postponement, and both override an error of a branch's code, and that a suspension."""
        stops = {type(branch.stop()): branch.stop for branch in self._branches.values() if branch.stop}
        if (suspension := stops.pop(Suspended, None)) and unexpected is not None:
            if isinstance(unexpected, Postpone):  # without a delay, leasemq work would apply the suspension
                unexpected.delay_ms = max(unexpected.delay_ms, 1)
            stops.setdefault(type(unexpected), lambda: unexpected)
        return next(filter(None, (stops.get(Retrying), stops.get(Stopped), *stops.values(), suspension)), None)
