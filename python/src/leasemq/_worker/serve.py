"""A worker process: the child's side of docs/reference/work-protocol.md.

One thread reads the lines of ``leasemq work``. A ``def`` handler has threads of its own, and all ``async def`` handlers
share one event loop. The tasks of a topic count as one handler, which is ``async def`` only if all of them are.
Whichever thread finishes a job writes its outcome.

The main thread has imported the application and runs its hooks, so it has the thread-local state that they have set up.
If the process has only one handler thread, the main thread is that thread. Otherwise it runs the event loop.
Each job runs in a copy of its thread's context, so the context variables that it sets end with it.
"""

from __future__ import annotations

import _thread
import itertools
import os
from collections.abc import Awaitable, Callable, Collection
from concurrent.futures import Future, wait
from functools import partial
from typing import Any

from .._app import Registry, Subscription
from .._definition import UniqueRule
from .._errors import Cancelled, Postpone
from .._green import has_green_threads
from .._job import running_job
from . import djangohooks, errorplace, process
from .batchentries import ListOfResults
from .call import NOT_STARTED, Attempt, Call, Ending
from .channel import Channel
from .eventloop import EventLoop
from .freeze import TICK_SECONDS, FreezeGate
from .interrupter import Interrupter
from .jobqueue import BatchQueue, JobQueue

_NO_ASYNC = "cannot run after gevent or eventlet has patched threading; make it a def, or remove the patch"
_SLOW_STEP_SECONDS = 0.25


class UsageError(Exception):
    """The application or the command line cannot work. The user needs no traceback."""


def check_green_threads(subscriptions: Collection[Subscription]) -> None:
    """Refuses ``async def`` handlers among greenlets, all of which would take the running event loop for their own."""
    if not has_green_threads():
        return
    for subscription in subscriptions:
        for task in subscription.tasks.values():
            if task.is_async:
                raise UsageError(f"the async def {task} {_NO_ASYNC}")
        if subscription.is_async:
            raise UsageError(f"the async def handler of the topic {subscription.topic} {_NO_ASYNC}")


def run(registry: Registry, select: Callable[[Registry], list[Subscription]]) -> None:
    """Runs the hooks and the selected handlers until a graceful shutdown."""
    subscriptions = select(registry)
    loop = EventLoop()
    for hook in registry.startup:
        loop.run_hook(hook)
    subscriptions = select(registry)  # a hook may have added some
    check_green_threads(subscriptions)
    errorplace.prepare()
    # A hook may also have patched threading, so no lock or thread exists before this line.
    process.is_serving = True
    _Worker(registry, subscriptions, loop).serve()
    process.is_serving = False
    try:
        for hook in reversed(registry.shutdown):
            loop.run_hook(hook)
    finally:
        loop.stop_tasks()


class _Worker:
    def __init__(self, registry: Registry, subscriptions: list[Subscription], loop: EventLoop) -> None:
        self._registry = registry
        # A job may import a module that defines tasks, which replaces their subscription in the registry.
        self._subscriptions = {(s.topic, s.group): s for s in subscriptions}
        self._loop = loop
        self._green = has_green_threads()
        self._channel = Channel(self._green)
        self._stopped: Future[None] = Future()
        self._attempts: dict[int, Attempt] = {}
        self._interrupter = Interrupter()
        self._gate: FreezeGate | None = None  # a binary of 0.12 knows no sync line
        self._queues = {  # of the handlers that have threads
            s: BatchQueue(s.batch) if s.batch else JobQueue()
            for s in self._subscriptions.values()
            if s.batch or not s.is_async
        }
        around = djangohooks.hooks() + registry.around
        self._hooks = [hook for hook, _ in around]
        self._def_hooks = [hook for hook, is_async in around if not is_async]
        self._async_hooks = [hook for hook, is_async in around if is_async]

    def serve(self) -> None:
        """Handles jobs until the stop line."""
        first, *others = self._subscriptions.values()
        in_main_thread = not others and not first.is_async and first.concurrency == 1
        if in_main_thread:
            self._prepare_thread(first)
        else:
            self._start_threads()
        self._report_ready()
        if "sync" in process.features:
            self._gate = FreezeGate(partial(self._channel.write, {"type": "sync"}))
            process.start_thread("leasemq freezes", self._watch_for_freezes, self._gate)
        process.start_thread("leasemq reader", self._read)
        if any(s.has_steps or any(t.has_steps for t in s.tasks.values()) for s in self._subscriptions.values()):
            process.start_thread("leasemq steps", self._announce_slow_steps)
        if in_main_thread:
            if not self._green:
                self._loop.move_to_background()
            self._serve_queue(first)
            self._loop.move_to_foreground()
        elif self._green:
            self._stopped.result()
        else:
            self._loop.run_until(self._stopped)

    def _start_threads(self) -> None:
        """Returns when all threads have run their hooks, so that a hook that fails charges no job."""

        def run_thread(subscription: Subscription, prepared: Future[None]) -> None:
            self._prepare_thread(subscription)
            prepared.set_result(None)
            self._serve_queue(subscription)

        for subscription in self._queues:
            prepared: list[Future[None]] = [Future() for _ in range(subscription.concurrency)]
            for i, future in enumerate(prepared):
                process.start_thread(f"{subscription.topic}-{i}", run_thread, subscription, future)
            for future in prepared:
                future.result()

    def _prepare_thread(self, subscription: Subscription) -> None:
        if not subscription.is_async:
            djangohooks.create_caches()
            for hook in self._registry.thread_start:
                hook()

    def _report_ready(self) -> None:
        def retire() -> None:  # the signal may have interrupted a write
            _thread.start_new_thread(self._channel.write_bytes, (b'{"type":"retire"}\n',))

        subscriptions = self._subscriptions.values()
        entries = [
            {"topic": s.topic, "group": s.group, "concurrency": s.max_jobs, "rules": s.rules}
            | {"steps": s.has_steps or [name for name, task in s.tasks.items() if task.has_steps]}
            | ({"priorities": True, "retries": s.retries, "timeouts_ms": s.timeouts_ms} if s.tasks else {})
            | ({"tasks": list(s.tasks)} | _unique_fields(self._registry.unique_rules(s.topic)) if s.tasks else {})
            for s in subscriptions
        ]
        schedules = [
            {"name": t.name}
            | ({"every_ms": t.every_ms} if t.cron is None else {"cron": t.cron, "zone": t.zone or ""})
            | {"topic": t.topic, "tag": t.name, "body": "{}", "priority": t.priority}
            | {"skip_if_open": t.skip_if_open}
            for s in subscriptions
            for t in s.tasks.values()
            if t.has_schedule
        ]
        catches = process.catch_shutdown_signals(retire)
        self._channel.write(
            {"type": "ready", "subscriptions": entries, "schedules": schedules, "catches_sigterm": catches}
            | {"step_recovery": True, "step_output": True}
        )

    def _read(self) -> None:
        while lines := self._channel.read_lines():
            for line in lines:
                if line["type"] == "job":
                    self._accept(line)
                elif line["type"] in ("step", "booked"):
                    self._channel.resolve_step(line)
                elif line["type"] == "saved":
                    self._channel.resolve_checkpoint(line)
                elif line["type"] == "cancel":
                    self._cancel(line)
                elif line["type"] == "interrupt":
                    self._interrupt(line["job"])
                elif line["type"] == "synced" and self._gate:
                    self._dispatch_again(self._gate.note_synced())
                elif line["type"] == "stop":
                    self._stopped.set_result(None)
                    for queue in self._queues.values():
                        queue.close()
                    return
            del lines, line  # an idle reader must not keep the bodies
        os._exit(1)  # leasemq work has died, so other workers get the jobs

    def _watch_for_freezes(self, gate: FreezeGate) -> None:
        while not wait([self._stopped], TICK_SECONDS).done:
            gate.note_running()

    def _announce_slow_steps(self) -> None:
        while not wait([self._stopped], _SLOW_STEP_SECONDS).done:
            for steps in [attempt.steps for attempt in self._attempts.copy().values()]:
                if steps:
                    steps.announce_slow(_SLOW_STEP_SECONDS)
            steps = None  # an idle thread must not keep a job's saved values

    def _accept(self, line: dict[str, Any]) -> None:
        subscription = self._subscriptions[line["topic"], line["group"]]
        attempt = self._attempts[line["job"]] = Attempt(self._channel, subscription, line)
        self._dispatch(attempt)

    def _dispatch(self, attempt: Attempt) -> None:
        if queue := self._queues.get(attempt.subscription):
            queue.put(attempt)
        else:
            call = Call([attempt], self._may_start)
            self._loop.start(call, self._hooks, None, partial(self._finish, call))

    def _may_start(self, attempts: list[Attempt]) -> bool:
        if self._gate and not self._gate.is_open() and not all(attempt.is_synced for attempt in attempts):
            return False
        return not any(attempt.is_withdrawn or attempt.cause == "cancelled" for attempt in attempts)

    def _put_off(self, attempts: list[Attempt]) -> None:
        """Takes the jobs of a call that has not started. One that has to stop is released without a failure."""
        wanted = []
        for attempt in attempts:
            attempt.call, attempt.batch = None, ()
            if self._gate and self._gate.hold(attempt):
                continue
            if attempt.cause or attempt.is_withdrawn:
                self._report(attempt, Postpone(0))
            else:
                wanted.append(attempt)
        self._dispatch_again(wanted)

    def _dispatch_again(self, attempts: list[Attempt]) -> None:
        for subscription, run in itertools.groupby(attempts, lambda attempt: attempt.subscription):
            if isinstance(queue := self._queues.get(subscription), BatchQueue):
                queue.put_back(list(run))
            else:
                for attempt in run:
                    self._dispatch(attempt)

    def _cancel(self, line: dict[str, Any]) -> None:
        if attempt := self._attempts.get(line["job"]):
            queue = self._queues.get(attempt.subscription)
            if isinstance(queue, BatchQueue) and line["cause"] == "cancelled":
                attempt.is_withdrawn = True
            else:
                attempt.stop(line["cause"], line["error"] if line.get("timed_out") else "")
            if isinstance(queue, BatchQueue) and queue.remove(attempt):
                self._report(attempt, Cancelled(attempt.cause))
            elif self._gate and self._gate.remove(attempt):
                self._report(attempt, Postpone(0))
            elif attempt.is_withdrawn:
                attempt.withdraw_from_batch()

    def _interrupt(self, number: int) -> None:
        attempt = self._attempts.get(number)
        if not attempt or not attempt.cause:  # without a cause, its batch continues
            return
        self._interrupter.add(attempt)
        if number not in self._attempts:  # it has ended meanwhile
            self._interrupter.remove(attempt)
        elif isinstance(queue := self._queues.get(attempt.subscription), BatchQueue):
            for waiting in queue.remove_all():  # they might wait for the thread of this job
                self._report(waiting, Postpone(0))

    def _serve_queue(self, subscription: Subscription) -> None:
        for attempts in self._queues[subscription].calls():
            process.copy_context().run(self._run, Call(attempts, self._may_start))
            del attempts  # an idle thread must not keep the bodies

    def _run(self, call: Call) -> None:
        running_job.set(call.job)
        ending = self._loop.run(call, self._hooks, None) if call.is_async else call.run(self._def_hooks, self._wait)
        self._finish(call, ending)

    def _wait(self, call: Call, started: Awaitable[object]) -> Ending:
        if self._green:
            raise TypeError(f"the async def behind this handler {_NO_ASYNC}")
        return self._loop.run(call, self._async_hooks, started)

    def _finish(self, call: Call, ending: Ending) -> None:
        if ending is NOT_STARTED:
            self._put_off(call.attempts)
            return
        self._channel.release_leaked_locks()
        self._report_all(call, ending)
        call.release(ending)

    def _report_all(self, call: Call, ending: Ending) -> None:
        if errors := call.errors(ending):
            if mistake := next((error for error in errors if isinstance(error, ListOfResults)), None):
                self._channel.write({"type": "retire", "error": str(mistake)})  # every further batch would end alike
            for i, attempt in enumerate(call.attempts):
                self._report(attempt, errors[i], call.result(ending, i))
            return
        queue = self._queues[call.subscription]
        assert isinstance(queue, BatchQueue)
        alone = call.split()
        queue.isolate(alone)
        for attempt in alone:
            if (attempt.cause or attempt.is_withdrawn) and queue.remove(attempt):
                self._report(attempt, Cancelled(attempt.cause))

    def _report(self, attempt: Attempt, error: BaseException | None, result: object = None) -> None:
        del self._attempts[attempt.number]
        self._interrupter.remove(attempt)
        attempt.report(error, result)
        attempt.release()


def _unique_fields(rules: dict[str, UniqueRule]) -> dict[str, object]:
    return {"unique_rules": {name: {"unique_for_ms": r.for_ms, "unique_until": r.until} for name, r in rules.items()}}
