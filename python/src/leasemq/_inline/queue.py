"""Runs the jobs of an application in the process of its test.

Senders and attempts run their real code. Only the sockets and pipes are replaced: _Store answers a Sender's
requests, and InlineJob takes an attempt's lines.
"""

from __future__ import annotations

import asyncio
import concurrent.futures
import itertools
import threading
from collections import deque
from collections.abc import Coroutine, Iterable
from contextlib import ExitStack
from contextvars import ContextVar
from dataclasses import replace
from typing import Any, overload

from .._app import App, Registry
from .._errors import Error, Refused, WaitTimeout
from .._job import _in_event_loop
from .._message import Message, Sent
from .._result import JobStatus
from .._sender import jobwire, wire
from .._sender.jobwire import JobRef, WaitAnswer
from .._sender.requestqueue import Request
from .._sender.sender import Sender, StandIn
from .._sender.sendqueue import Results
from .._task import TaskSender
from .._worker.call import Call
from . import brokerwire
from .brokerwire import WaitRequest
from .job import InlineJob
from .runner import Runner

_MAX_ATTEMPTS = 1000
_UNKNOWN_JOB = WaitAnswer(JobRef(), None, False, 0, "", "", 0, 0, b"", False, 0, b"")

_in_worker = ContextVar("leasemq_in_worker", default=False)  # a job or a hook is running
_serials = itertools.count(1)  # ids differ between tests, because an application may remember them


def inline(*senders: Sender, eager: bool = False, raise_errors: bool = True, restarts: bool = True) -> InlineQueue:
    """Returns a context manager in which the given apps and senders send to memory instead of a broker.

    Jobs run in the test's own thread or event loop, when the test drains the queue or waits for a job. Mocks and a test
    database therefore apply. Encoding, hooks, retries, results, output and checkpoints work as on a broker, but
    back-offs, bookings and timed pauses take no time. Order, priorities, rates, leases, start deadlines and schedules
    are not imitated, and the other calls of Admin raise Error.

    With ``eager``, each send outside a job also drains the queue.

    An exception of a job, other than Retry, Reject, Postpone and Duplicate, reaches the test. With
    ``raise_errors=False``, the job is retried instead, as it would be on a broker.

    A job starts again after each of the first 100 values that its steps save, as a deployment could make it do. That
    reveals effects outside steps, and variables that the function of a step assigns. It uses no try and is no new
    attempt, but hooks run again. ``restarts=False`` turns it off.
    """
    if not senders or not all(isinstance(sender, Sender) for sender in senders):
        raise TypeError("inline takes the App under test, and any other apps or senders")
    return InlineQueue(senders, eager, raise_errors, restarts)


class InlineQueue:
    """The jobs of one test. Use ``async with`` in a test that has an event loop."""

    def __init__(self, senders: Iterable[Sender], eager: bool, raise_errors: bool, restarts: bool) -> None:
        self._senders: dict[Sender, StandIn | None] = dict.fromkeys(senders)
        registries = [s._registry for s in self._senders if isinstance(s, App)]
        self._store = _Store(registries, eager, raise_errors, restarts)
        self._claims = ExitStack()

    def __enter__(self) -> InlineQueue:
        for sender in self._senders:
            self._senders[sender], sender._stand_in = sender._stand_in, self._store
            if isinstance(sender, App):
                self._claims.enter_context(sender._claim_task_sets())
        return self

    def __exit__(self, *_: object) -> None:
        try:
            _complete(self._store.runner.shut_down(blocking=True))
        finally:
            self._restore()

    async def __aenter__(self) -> InlineQueue:
        return self.__enter__()

    async def __aexit__(self, *_: object) -> None:
        try:
            await self._store.runner.shut_down(blocking=False)
        finally:
            self._restore()

    def _restore(self) -> None:
        self._claims.close()
        for sender, earlier in self._senders.items():
            sender._stand_in = earlier

    @overload
    def sent(self, target: TaskSender[..., Any], /) -> list[dict[str, Any]]: ...
    @overload
    def sent(self, target: str, /) -> list[Message]: ...
    def sent(self, target: TaskSender[..., Any] | str, /) -> list[Any]:
        """Returns what was sent so far, oldest first, whether or not it has run.

        For a task, these are the given arguments by name, as the function gets them. For a topic, they are the
        messages, with their options and with bodies of bytes.
        """
        if isinstance(target, str):
            return [jobs[0].message for jobs in self._store.messages() if jobs[0].topic == target]
        bodies: list[Any] = [message.body for message in self.sent(target.topic) if message.tag == target.name]
        return [target._task.decode_call(body) for body in bodies]

    @property
    def dead(self) -> list[JobStatus]:
        """The dead jobs, with their errors."""
        dead = (job for jobs in self._store.messages() for job in jobs if job.state == "dead")
        return [JobStatus(j.id, j.topic, j.group, j.state, True, j.attempts, "", j.answer().error) for j in dead]

    @property
    def pauses(self) -> list[tuple[str, str, float]]:
        """The group, the order key or "", and the seconds of each timed pause so far. A pause delays no job."""
        return list(self._store.pauses)

    @property
    def bookings(self) -> dict[str, list[tuple[int, int]]]:
        """The bookings of each job that has any, by its id, as pairs of the units that were booked and used."""
        found: dict[str, list[tuple[int, int]]] = {}
        for jobs in self._store.messages():
            if pairs := [pair for job in jobs for pair in job.bookings.values()]:
                found[jobs[0].id] = pairs
        return found

    def drain(self, *, delayed: bool = False) -> None:
        """Runs jobs, their retries and the jobs that they send, until none is ready.

        With ``delayed``, the jobs that are delayed or postponed at this moment run too. When no job is ready, the
        sleeps and timeouts of the suspended jobs then end, shortest first. Those that begin later need another call.
        ``async def`` functions run in an event loop of the queue.
        """
        _complete(self._store.drain(delayed, blocking=True))

    async def adrain(self, *, delayed: bool = False) -> None:
        """Like drain, in the running event loop. ``def`` functions block that loop, except under Django."""
        await self._store.drain(delayed, blocking=False)


class _Store:
    """Holds the jobs, and answers the requests of senders. Any thread may use it."""

    def __init__(self, registries: list[Registry], eager: bool, raise_errors: bool, restarts: bool) -> None:
        self._eager, self.restarts = eager, restarts
        self.runner = Runner(registries, raise_errors)
        self._registries = registries
        self.lock = threading.RLock()
        self.now_ms = 0
        self.pauses: list[tuple[str, str, float]] = []
        self._jobs: dict[str, list[InlineJob]] = {}  # by id, with one job for each group
        self._unique_ids: dict[tuple[str, bytes], str] = {}  # by topic and unique key
        self._ready: deque[InlineJob] = deque()  # it may also hold jobs that cannot start

    def messages(self) -> list[list[InlineJob]]:
        with self.lock:
            return list(self._jobs.values())

    def send(self, topic: str, messages: list[wire.Encoded]) -> Results:
        return _complete(self._accept(topic, messages, blocking=True))

    async def asend(self, topic: str, messages: list[wire.Encoded]) -> Results:
        return await self._accept(topic, messages, blocking=False)

    async def _accept(self, topic: str, messages: list[wire.Encoded], blocking: bool) -> Results:
        with self.lock:
            results: Results = [self._add(topic, brokerwire.parse_message(message)) for message in messages]
        if self._eager and not _in_worker.get():
            await self.drain(False, blocking)
        return results

    def _add(self, topic: str, message: Message) -> Sent:
        id = brokerwire.id_at(next(_serials))
        key = message.unique_key.encode(errors="surrogateescape")
        if key:
            first = self._unique_ids.get((topic, key))
            if first and message.replace:
                for job in self._jobs[first]:
                    if job.state == "delayed":
                        job.cancel()
            elif first and all(map(self._holds_key, self._jobs[first])):
                return Sent(first, 0, 0, duplicate=True)
            self._unique_ids[topic, key] = id
        groups = {
            s.group: s for registry in self._registries for s in registry.subscriptions.values() if s.topic == topic
        }
        self._jobs[id] = [InlineJob(id, topic, message, s, self) for s in groups.values() or [None]]
        self._ready += self._jobs[id]
        return Sent(id, 0, 0)

    def _holds_key(self, job: InlineJob) -> bool:
        """Reports whether a job still makes a send with its unique key a duplicate."""
        rules = (registry.unique_rules(job.topic).get(job.message.tag) for registry in self._registries)
        stated = {rule.until for rule in rules if rule}
        if "started" in stated:
            return not job.attempts and not job.has_ended
        return "ended" not in stated or not job.has_ended

    def add_child(self, topic: str, message: Message, lineage: dict[str, str]) -> InlineJob:
        """A child counts in the group that has its topic's name. A send would drop the properties in lineage."""
        message = brokerwire.parse_message(wire.encode_message(message))
        message = replace(message, properties={**(message.properties or {}), **lineage})
        jobs = self._jobs[self._add(topic, message).id]
        if not any(job.group in (topic, "") for job in jobs):
            jobs.append(InlineJob(jobs[0].id, topic, message, None, self))
        return next(job for job in jobs if job.group in (topic, ""))

    def add_ready(self, job: InlineJob) -> None:
        self._ready.append(job)

    async def drain(self, delayed: bool, blocking: bool) -> None:
        if delayed:
            for job in itertools.chain.from_iterable(self.messages()):
                if job.is_deferred:
                    job.release()
                    self._ready.append(job)
        while ready := self._pop():
            await self._run(ready, blocking)
        if delayed:
            await self._end_sleeps(blocking)

    async def _end_sleeps(self, blocking: bool) -> None:
        jobs = itertools.chain.from_iterable(self.messages())
        timers = [(due_ms, job, name) for job in jobs for due_ms, name in job.steps.timers()]
        for due_ms, job, name in sorted(timers, key=lambda timer: timer[0]):
            await self._run_until(due_ms, blocking)
            if job.state in ("suspended", "ready") and name in job.steps.waits:
                self.now_ms = max(self.now_ms, due_ms)
                job.steps.follow_state()
        await self.drain(False, blocking)

    async def _run_until(self, end_ms: int, blocking: bool) -> None:
        """Runs the ready jobs, except those that have so many waits that they resume only after end_ms."""
        later = []
        try:
            while job := self._pop():
                if job.state == "ready" and job.steps.resume_ms > end_ms:
                    later.append(job)
                else:
                    await self._run(job, blocking)
        finally:
            self._ready += later

    def _pop(self) -> InlineJob | None:
        with self.lock:
            return self._ready.popleft() if self._ready else None

    async def _run(self, job: InlineJob, blocking: bool) -> None:
        """Runs one attempt of the job, if it can start. The other ready jobs of a batch handler join it."""
        if not job.subscription or not job.can_start:
            return
        jobs, token = [job], _in_worker.set(True)
        try:
            if job.attempts >= _MAX_ATTEMPTS:
                raise Error(f"the job {job.id} has run {_MAX_ATTEMPTS} times, and would never end")
            await self.runner.prepare(job.subscription, blocking)
            with self.lock:
                if batch := job.subscription.batch:
                    jobs += (other for other in self._ready if other.subscription is job.subscription)
                jobs = [j for j in dict.fromkeys(jobs) if j.can_start][: batch.size if batch else 1]
                attempts = [j.start() for j in jobs]
            while attempts:
                await self.runner.run(Call(attempts), blocking)
                with self.lock:
                    attempts = [job.start()] if job.is_restarting and job.can_start else []
        finally:
            _in_worker.reset(token)
            with self.lock:
                self._ready += (j for j in jobs if j.can_start)

    def call(self, request: Request) -> bytes:
        return _complete(self._answer(request, blocking=True))

    async def acall(self, request: Request) -> bytes:
        return await self._answer(request, blocking=False)

    async def _answer(self, request: Request, blocking: bool) -> bytes:
        if request.opcode == wire.SHOW_OUTBOX:
            return jobwire.NO_RELAY
        if request.opcode == wire.CHANGE_LIMITS:
            self.pauses.append(brokerwire.parse_pause_request(request.body))
            return b""
        if request.opcode == wire.CANCEL:
            ref = brokerwire.parse_cancel_request(request.body)
            with self.lock:
                return brokerwire.cancel_answer(ref, [job.cancel() for job in self._find(ref)])
        if request.opcode == wire.SIGNAL:
            answer = self._signal(*brokerwire.parse_signal_request(request.body))
            if self._eager and not _in_worker.get():
                await self.drain(False, blocking)
            return answer
        if request.opcode != wire.WAIT:
            return self._look_up(request)
        wait = brokerwire.parse_wait_request(request.body)
        jobs = self._find(wait.job)
        if len(jobs) > 1:
            raise Refused("INVALID", f"several groups read the topic {jobs[0].topic}; name one")
        if jobs and wait.await_ms and not jobs[0].has_ended:
            await self._advance(jobs[0], wait, blocking)
        return brokerwire.wait_answer(jobs[0].answer(wait) if jobs else _UNKNOWN_JOB)

    def _signal(self, ref: JobRef, tag: str, name: str, value: bytes, key: str) -> bytes:
        jobs = [job for job in self._find(ref) if tag in ("", job.message.tag)]
        if len(jobs) > 1 and not (jobs := [job for job in jobs if job.group == job.topic]):
            raise Refused("INVALID", "several groups read the job's topic; name one")
        if not jobs:
            return brokerwire.signal_answer(jobwire.SIGNAL_NOT_FOUND, JobRef())
        is_early = jobs[0].state == "delayed" or not jobs[0].subscription
        outcome = jobwire.SIGNAL_LATER if is_early else jobs[0].steps.signal(name, key, value)
        return brokerwire.signal_answer(outcome, jobs[0].answer().job)

    def _look_up(self, request: Request) -> bytes:
        """Answers the requests that only read. The offset of a message is the serial number in its id."""
        jobs = self._find(brokerwire.parse_lookup_request(request.opcode, request.body))
        if request.opcode == wire.FIND_MESSAGE:
            return brokerwire.find_answer(jobs[0].answer().job if jobs else JobRef())
        if request.opcode == wire.PEEK:
            return brokerwire.peek_answer(jobs[0].answer().job, jobs[0].message)
        if request.opcode == wire.LIST_STEPS:
            return brokerwire.steps_answer(jobs[0].steps.rows())
        return brokerwire.attempts_answer(jobs[0].traceback)

    def _find(self, ref: JobRef) -> list[InlineJob]:
        id = self._unique_ids.get((ref.topic, ref.unique_key), "") if ref.unique_key else jobwire.format_id(ref.id)
        jobs = [job for job in self._jobs.get(id, []) if ref.topic in ("", job.topic)]
        if jobs and ref.group and not (jobs := [job for job in jobs if job.group in (ref.group, "")]):
            raise Refused("GROUP_NOT_FOUND", f"the apps under test do not read the job's topic as {ref.group}")
        return jobs

    async def _advance(self, job: InlineJob, wait: WaitRequest, blocking: bool) -> None:
        """Does what a waiter needs next. Nothing else will run the job, so a pointless wait fails at once."""
        if job.state == "leased" and blocking:
            if _in_event_loop():
                raise Error(f"waiting for the running job {job.id} would block the event loop; use await_result")
            concurrent.futures.wait([job.attempt_over], wait.await_ms / 1000)
        elif job.state == "leased":
            await asyncio.wait([asyncio.wrap_future(job.attempt_over)], timeout=wait.await_ms / 1000)
        elif job.can_start:
            await self._run(job, blocking)
        elif job.state == "suspended":
            if not await self._run_descendants(job, blocking):
                raise WaitTimeout(
                    f"the job {job.id} is suspended at step {job.steps.awaited!r}; send its signal, or end its sleeps"
                    " and timeouts with drain(delayed=True) before you wait"
                )
        elif not job.subscription:
            raise WaitTimeout(f"the job {job.id} cannot end, because no app under test reads the topic {job.topic}")
        else:
            raise WaitTimeout(f"the job {job.id} is {job.state}; run it with drain(delayed=True) before you wait")

    async def _run_descendants(self, job: InlineJob, blocking: bool) -> bool:
        """Runs the jobs that a suspended job waits for, and reports whether any could start."""
        has_run = False
        for child in job.steps.awaited_children():
            assert isinstance(child, InlineJob)
            if child.can_start:
                has_run = True
                await self._run(child, blocking)
            elif child.state == "suspended":
                has_run |= await self._run_descendants(child, blocking)
        return has_run


def _complete[T](coroutine: Coroutine[Any, Any, T]) -> T:
    """Runs a coroutine that never suspends."""
    try:
        coroutine.send(None)
    except StopIteration as returned:
        value: T = returned.value
        return value
    raise AssertionError("the coroutine has suspended")
