"""A worker process: the child's side of docs/reference/work-protocol.md.

One thread reads the lines of ``leasemq work``. A ``def`` handler has threads of its own, and all ``async def`` handlers
share the event loop of the main thread. Whichever thread finishes a job writes its outcome.
"""

from __future__ import annotations

import asyncio
import base64
import inspect
import json
import logging
import os
import threading
import traceback
from collections import deque
from collections.abc import Awaitable, Callable, Iterable
from concurrent.futures import Future, ThreadPoolExecutor
from contextvars import ContextVar
from datetime import datetime
from queue import SimpleQueue
from typing import Any, ParamSpec, TypeVar

from ._app import Registry, Subscription
from ._errors import Cancelled, CheckpointError, Duplicate, Postpone, Reject
from ._job import Job, Link

_INPUT, _OUTPUT = 3, 4
_MAX_TEXT_CHARACTERS = 1024

_log = logging.getLogger("leasemq")

_P = ParamSpec("_P")
_T = TypeVar("_T")

_thread_calls: ContextVar[set[Future[Any]]] = ContextVar("leasemq_thread_calls")
"""The unfinished calls that the current async job has passed to the default executor."""


class _Executor(ThreadPoolExecutor):
    """The event loop's default executor, which asyncio.to_thread uses. It records the job of each call."""

    def submit(self, fn: Callable[_P, _T], /, *args: _P.args, **kwargs: _P.kwargs) -> Future[_T]:
        future = super().submit(fn, *args, **kwargs)
        if (calls := _thread_calls.get(None)) is not None:
            calls.add(future)
            future.add_done_callback(calls.discard)
        return future


class _Attempt(Link):
    """A job in this process."""

    def __init__(self, worker: Worker, line: dict[str, Any]) -> None:
        self.worker = worker
        self.number: int = line["job"]
        self.subscription = worker.registry.subscriptions[line["topic"], line["group"]]
        self.job = _decode_job(line, self)
        self.task: asyncio.Task[BaseException | None] | None = None  # only the event loop uses it

    def progress(self, note: str) -> None:
        self.worker.write({"type": "progress", "job": self.number, "note": _shorten(note)})

    def checkpoint(self, data: bytes) -> Future[None]:
        return self.worker.request_checkpoint(self.number, data)


class Worker:
    def __init__(self, registry: Registry) -> None:
        self.registry = registry
        self._pid = os.getpid()
        self._loop = asyncio.new_event_loop()
        self._loop.set_default_executor(_Executor(thread_name_prefix="asyncio"))
        self._stopped = self._loop.create_future()
        self._attempts: dict[int, _Attempt] = {}
        self._queues: dict[Subscription, SimpleQueue[_Attempt]] = {}  # of the def handlers
        self._write_lock = threading.RLock()
        self._replies_lock = threading.Lock()
        self._replies: dict[int, deque[Future[None]]] = {}  # the unanswered checkpoints of each job

    def run(self) -> None:
        """Runs the hooks and handlers, and returns after a graceful shutdown."""
        asyncio.set_event_loop(self._loop)
        threading.Thread(target=self._read, name="leasemq reader", daemon=True).start()
        self._run_hooks(self.registry.startup)
        subscriptions = self.registry.subscriptions.values()
        for s in subscriptions:
            if not inspect.iscoroutinefunction(s.function):
                queue = self._queues[s] = SimpleQueue()
                for i in range(s.concurrency):
                    threading.Thread(target=self._serve, args=(queue,), name=f"{s.topic}-{i}", daemon=True).start()
        entries = [{"topic": s.topic, "group": s.group, "concurrency": s.concurrency} for s in subscriptions]
        self.write({"type": "ready", "subscriptions": entries})
        self._loop.run_until_complete(self._stopped)
        self._run_hooks(reversed(self.registry.shutdown))

    def _run_hooks(self, hooks: Iterable[Callable[[], object]]) -> None:
        for hook in hooks:
            result = hook()
            if inspect.isawaitable(result):
                self._loop.run_until_complete(result)

    def write(self, line: dict[str, object]) -> None:
        self._write_bytes(json.dumps(line).encode() + b"\n")

    def _write_bytes(self, data: bytes) -> None:
        if os.getpid() != self._pid:
            raise RuntimeError("a job cannot be used in a process that its handler has forked")
        with self._write_lock:
            while data:
                data = data[os.write(_OUTPUT, data) :]

    def request_checkpoint(self, number: int, data: bytes) -> Future[None]:
        reply: Future[None] = Future()
        reply.set_running_or_notify_cancel()  # cancelling a task that awaits it must not cancel it
        with self._write_lock:  # the replies come in the order of the lines
            with self._replies_lock:
                self._replies.setdefault(number, deque()).append(reply)
            self.write({"type": "checkpoint", "job": number, "data_base64": base64.b64encode(data).decode()})
        return reply

    def _read(self) -> None:
        try:
            with open(_INPUT, "rb", buffering=1 << 16, closefd=False) as lines:
                for text in lines:
                    line = json.loads(text.decode())
                    if line["type"] == "stop":
                        self._loop.call_soon_threadsafe(self._stopped.set_result, None)
                        return
                    self._dispatch(line)
        except BaseException:
            traceback.print_exc()
        os._exit(1)  # leasemq work has died, so other workers get the jobs

    def _dispatch(self, line: dict[str, Any]) -> None:
        if line["type"] == "job":
            attempt = self._attempts[line["job"]] = _Attempt(self, line)
            if queue := self._queues.get(attempt.subscription):
                queue.put(attempt)
            else:
                self._loop.call_soon_threadsafe(self._start_task, attempt, None)
        elif line["type"] == "cancel":
            if running := self._attempts.get(line["job"]):
                running.cause = line["cause"]
                self._loop.call_soon_threadsafe(self._cancel_task, running)
        elif line["type"] == "saved":
            with self._replies_lock:
                reply = self._replies[line["job"]].popleft()
                if not self._replies[line["job"]]:
                    del self._replies[line["job"]]
            if "error" in line:
                reply.set_exception(CheckpointError(line["error"]))
            else:
                reply.set_result(None)

    def _serve(self, queue: SimpleQueue[_Attempt]) -> None:
        while True:
            self._run_in_thread(queue.get())

    def _run_in_thread(self, attempt: _Attempt) -> None:
        try:
            result = attempt.subscription.function(attempt.job)
        except BaseException as error:
            self._finish(attempt, error)
            return
        if result is not None and inspect.isawaitable(result):  # an async def behind a decorator that is not one
            self._loop.call_soon_threadsafe(self._start_task, attempt, result)
        else:
            self._finish(attempt, _unfinished(result))

    def _start_task(self, attempt: _Attempt, started: Awaitable[object] | None) -> None:
        calls: set[Future[Any]] = set()

        async def run() -> BaseException | None:
            _thread_calls.set(calls)
            try:
                result = started or attempt.subscription.function(attempt.job)
                assert inspect.isawaitable(result)
                result = await result
                while inspect.iscoroutine(result):  # an async decorator may return the coroutine that it wraps
                    result = await result
            except BaseException as error:  # a SystemExit would otherwise end the event loop
                return error
            return _unfinished(result)

        def finish(task: asyncio.Task[BaseException | None]) -> None:
            attempt.task = None
            error = asyncio.CancelledError() if task.cancelled() else task.result()
            if attempt.cause and (running := calls.copy()):
                # Cancelling a task does not stop its threads. Without an outcome, leasemq work terminates the process.
                threads = asyncio.gather(*map(asyncio.wrap_future, running), return_exceptions=True)
                threads.add_done_callback(lambda _: self._finish(attempt, error))
            else:
                self._finish(attempt, error)

        attempt.task = self._loop.create_task(run())
        attempt.task.add_done_callback(finish)
        if attempt.cause:
            self._cancel_task(attempt)

    def _cancel_task(self, attempt: _Attempt) -> None:
        if attempt.task and attempt.task.cancel():
            attempt.noticed = True

    def _finish(self, attempt: _Attempt, error: BaseException | None) -> None:
        del self._attempts[attempt.number]
        if error is None and not attempt.noticed:
            self._write_bytes(b'{"type":"done","job":%d}\n' % attempt.number)
        else:
            self.write({"job": attempt.number} | _outcome(attempt, error))


def _unfinished(result: object) -> TypeError | None:
    """Returns an error for the result of a generator function, which App.handler cannot see behind a decorator."""
    if result is not None and (inspect.isgenerator(result) or inspect.isasyncgen(result)):
        return TypeError("the handler returned a generator, so its work has not run")
    return None


def _outcome(attempt: _Attempt, error: BaseException | None) -> dict[str, object]:
    if isinstance(error, Duplicate):
        return {"type": "duplicate"}
    if isinstance(error, Postpone):
        return {"type": "postpone", "delay_ms": error.delay_ms}
    if isinstance(error, Reject):
        return {"type": "reject", "error": _shorten(error)}
    if error is None or (attempt.cause and isinstance(error, Cancelled | asyncio.CancelledError)):
        return {"type": "fail", "error": f"the job was stopped: {attempt.cause}"}
    _log.error("attempt %d of job %s failed", attempt.job.attempt, attempt.job.id, exc_info=error)
    return {"type": "fail", "error": f"{type(error).__name__}: {_shorten(error)}".removesuffix(": ")}


def _shorten(value: object) -> str:
    try:
        return str(value)[:_MAX_TEXT_CHARACTERS]
    except Exception:  # a broken __str__ must not leave the job without an outcome
        return "(no text)"


def _decode_job(line: dict[str, Any], link: Link) -> Job:
    properties: dict[str, str] = line.get("properties", {})
    for name, value in line.get("properties_base64", {}).items():
        properties[_text_from_base64(name)] = _text_from_base64(value)
    return Job(
        _bytes_field(line, "body", "body_base64"),
        id=line["id"],
        topic=line["topic"],
        group=line["group"],
        attempt=line["attempt"],
        failures=line["failures"],
        token=int(line["token"]),
        key=_text_field(line, "key", "key_base64"),
        order_key=_text_field(line, "order_key", "order_key_base64"),
        unique_key=_text_field(line, "unique_key", "unique_key_base64"),
        tag=_text_field(line, "tag", "tag_base64"),
        properties=properties,
        # Before Python 3.11, fromisoformat does not accept "Z".
        tick=datetime.fromisoformat(line["tick"].replace("Z", "+00:00")) if "tick" in line else None,
        saved=_bytes_field(line, "checkpoint", "checkpoint_base64"),
        _link=link,
    )


def _bytes_field(line: dict[str, str], name: str, encoded_name: str) -> bytes:
    return base64.b64decode(line[encoded_name]) if encoded_name in line else line.get(name, "").encode()


def _text_field(line: dict[str, str], name: str, encoded_name: str) -> str:
    return _text_from_base64(line[encoded_name]) if encoded_name in line else line.get(name, "")


def _text_from_base64(encoded: str) -> str:
    return base64.b64decode(encoded).decode(errors="surrogateescape")


def hide_descriptors() -> None:
    """Keeps the protocol's descriptors from programs that the application starts."""
    os.set_inheritable(_INPUT, False)
    os.set_inheritable(_OUTPUT, False)
