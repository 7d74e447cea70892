"""The blocking and asynchronous interface for sending jobs and for learning what became of them."""

from __future__ import annotations

import asyncio
import inspect
import os
import sys
import time
import weakref
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from datetime import datetime
from functools import partial
from typing import Any, Protocol, Self

from .. import _interrupts, _settings
from .._errors import BatchError, Error
from .._green import is_beside_main_hub
from .._message import Duration, Message, Priority, Sending, Sent, check_name, seconds
from .._result import Chunk, JobStatus, Result
from .._signature import check_signature
from . import search, tracking, wire
from .identity import Home
from .jobwire import JobRef
from .requestqueue import Request, RequestQueue
from .sendqueue import Results, SendQueue
from .shards import Part, Router, parse_shards

type _Path = str | os.PathLike[str]

_MAX_TIMEOUT_SECONDS = 600  # the broker recognizes a repeated message for 15 minutes


class StandIn(Protocol):
    """Takes the place of a Sender's SendQueue and RequestQueue in testing.inline."""

    def send(self, topic: str, messages: list[wire.Encoded]) -> Results: ...
    async def asend(self, topic: str, messages: list[wire.Encoded]) -> Results: ...
    def call(self, request: Request) -> bytes: ...
    async def acall(self, request: Request) -> bytes: ...


class Sender:
    """Sends messages, and waits for their jobs.

    Any number of threads and event loops may share a Sender, and it is safe to use after a fork.

    It connects at the first call, and again whenever the connection is lost. An argument that is None is taken from the
    variable LEASEMQ_ plus its name in capitals. ``ca`` or ``cert`` implies ``tls``. ``timeout`` is the number of
    seconds for which a send keeps trying without progress. For a cluster, ``addr`` lists the nodes, as in
    ``["a", "b", "c"]`` or ``"a,b,c"``. A host name stands for all of its IP addresses.

    With ``shards``, such as ``"a=host1:7650,b=host2:7650"`` or a dict of names and addresses, each message goes to the
    shard of its order key, or else of its key, or else of its unique key. No variable sets ``shards``. A worker still
    serves only the shard at ``addr``. With ``fail_fast``, a send to a shard that is known to be down raises Unavailable
    at once, so that it occupies no thread.
    """

    # A subclass may have a router of its own, so the names that concern shards are mangled.
    __own_shard = ""  # set if this is the Sender of one shard
    __shard_names: Sequence[str] = ()  # of all shards, if __own_shard is set

    def __init__(
        self,
        addr: str | Sequence[str] | None = None,
        *,
        user: str | None = None,
        password: str | None = None,
        password_file: _Path | None = None,
        tls: bool | None = None,
        ca: _Path | None = None,
        cert: _Path | None = None,
        cert_key: _Path | None = None,
        server_name: str | None = None,
        timeout: Duration = 10,
        shards: str | Mapping[str, str | Sequence[str]] | None = None,
        fail_fast: bool = False,
    ) -> None:
        if fail_fast and shards is None:
            raise ValueError("fail_fast needs shards")
        if addr is not None:
            addr = _settings.join_addresses(addr)
        self._timeout = seconds("timeout", timeout)
        if not 0 < self._timeout <= _MAX_TIMEOUT_SECONDS:
            raise ValueError(f"timeout must be above 0 and at most {_MAX_TIMEOUT_SECONDS} seconds, not {timeout!r}")
        given = {
            _settings.ADDR: addr,
            _settings.USER: user,
            _settings.PASSWORD: password,
            _settings.PASSWORD_FILE: password_file,
            _settings.TLS: None if tls is None else str(_settings.parse_switch("tls", tls)).lower(),
            _settings.CA: ca,
            _settings.CERT: cert,
            _settings.CERT_KEY: cert_key,
            _settings.SERVER_NAME: server_name,
            _settings.SHARDS: None if shards is None else ",".join(map("=".join, parse_shards(shards).items())),
        }
        self._given = {name: _settings.to_text(name, value) for name, value in given.items() if value is not None}
        # The key is the process id, because a server that forks in C, such as uWSGI, runs none of Python's fork hooks.
        # A lock here could be inherited while it is held.
        self._send_queues: dict[int, SendQueue] = {}
        self._request_queues: dict[int, RequestQueue] = {}
        self._homes: dict[str, Home] = {}  # by address, which the environment can change
        self._stand_in: StandIn | None = None
        self._send_hooks: list[Callable[[Sending], AbstractContextManager[object]]] = []
        self.__fail_fast = fail_fast
        self.__create_shards()
        _senders.add(self)

    def shard(self, name: str) -> Sender:
        """Returns the Sender of one shard, which does not route, as in ``sender.shard("a").wait(id)``.

        Without shards, as in a test, or with an empty name, it returns this Sender. Raises ValueError.
        """
        return self._sender_of_shard(name)

    def _sender_of_shard(self, name: str) -> Sender:
        """The package calls this instead of shard, which a subclass may already use as a name of its own."""
        if not name or not self._routes_to_shards():
            return self
        if name not in self.__shards:
            raise ValueError(f"there is no shard {name!r}; the shards are {', '.join(self.__shards)}")
        return self.__shards[name]

    def send(
        self,
        topic: str,
        body: object,
        *,
        key: str = "",
        order_key: str = "",
        unique_key: str = "",
        tag: str = "",
        properties: Mapping[str, str] | None = None,
        delay: Duration | datetime = 0,
        start_within: Duration = 0,
        priority: Priority = "normal",
        replace: bool = False,
    ) -> Sent:
        """Sends a message, and returns when it is stored. Message describes the arguments.

        A missing topic is created. Raises Refused, Unavailable or OutcomeUnknown.
        """
        message = _message(body, key, order_key, unique_key, tag, properties, delay, start_within, priority, replace)
        return self._send_one(topic, message)

    async def asend(
        self,
        topic: str,
        body: object,
        *,
        key: str = "",
        order_key: str = "",
        unique_key: str = "",
        tag: str = "",
        properties: Mapping[str, str] | None = None,
        delay: Duration | datetime = 0,
        start_within: Duration = 0,
        priority: Priority = "normal",
        replace: bool = False,
    ) -> Sent:
        """Like send, without blocking the event loop. If the task is cancelled, the message may still be stored."""
        message = _message(body, key, order_key, unique_key, tag, properties, delay, start_within, priority, replace)
        return await self._asend_one(topic, message)

    def send_batch(self, topic: str, messages: Iterable[object]) -> list[Sent]:
        """Sends any number of Message objects or bodies, in order.

        A batch is not atomic. If some messages fail, BatchError has the result of each. If a message is invalid,
        ValueError or TypeError is raised, and none is sent.
        """
        if not self._send_hooks:
            return _all(self._send(topic, messages))
        with self._within_hooks(topic, messages, is_batch=True) as sending:
            sending.sent = _all(self._send(topic, sending.messages))
        return sending.sent

    async def asend_batch(self, topic: str, messages: Iterable[object]) -> list[Sent]:
        """Like send_batch, without blocking the event loop."""
        if not self._send_hooks:
            return _all(await self._asend(topic, messages))
        with self._within_hooks(topic, messages, is_batch=True) as sending:
            sending.sent = _all(await self._asend(topic, sending.messages))
        return sending.sent

    def around_send[F: Callable[[Sending], Iterator[object]]](self, hook: F) -> F:
        """Registers a generator function that surrounds each send, also of a task, as a context manager would.

        It takes a Sending, whose messages it may replace, and yields once. An error of the send is raised at the yield.
        The hook can replace that error, but not suppress it. It also runs within asend, so it must not block.
        """
        function: Any = hook
        if not inspect.isgeneratorfunction(function):
            raise TypeError("an around_send hook must be a def that yields where the messages are sent")
        check_signature("an around_send hook", hook, "sending")
        self._send_hooks.append(contextmanager(hook))
        return hook

    def status(
        self, job: Sent | str | None = None, *, topic: str = "", unique_key: str = "", group: str = ""
    ) -> JobStatus:
        """Returns the state of a job, without waiting for it.

        ``job`` is the result of send, or its id. Instead, ``topic`` and ``unique_key`` name a job until it has
        finished and its key has expired. ``group`` is required if several groups read the topic.

        Raises JobNotFound, Refused or Unavailable.
        """
        ref = tracking.job_ref(job, topic, unique_key, group)
        return self._finish(self._on_shard(lambda job: tracking.status(job, self._timeout), ref))

    async def astatus(
        self, job: Sent | str | None = None, *, topic: str = "", unique_key: str = "", group: str = ""
    ) -> JobStatus:
        """Like status, without blocking the event loop."""
        ref = tracking.job_ref(job, topic, unique_key, group)
        return await self._afinish(self._on_shard(lambda job: tracking.status(job, self._timeout), ref))

    def wait(
        self,
        job: Sent | str | None = None,
        *,
        topic: str = "",
        unique_key: str = "",
        group: str = "",
        timeout: Duration | None = None,
    ) -> Result:
        """Waits until a job is done, and returns its result. The job is named as for status.

        Once it has reached a broker, the wait continues through retries, restarts and fail-overs. Raises WaitTimeout
        after ``timeout``, NotDone if the job ends in another way, NoResult if its result was discarded, and the errors
        of status. Giving up does not cancel the job.
        """
        ref = tracking.job_ref(job, topic, unique_key, group)
        return self._finish(self._watching(tracking.wait, ref, timeout))

    async def await_result(
        self,
        job: Sent | str | None = None,
        *,
        topic: str = "",
        unique_key: str = "",
        group: str = "",
        timeout: Duration | None = None,
    ) -> Result:
        """Like wait, without blocking the event loop. Cancelling the task does not cancel the job."""
        ref = tracking.job_ref(job, topic, unique_key, group)
        return await self._afinish(self._watching(tracking.wait, ref, timeout))

    def follow(
        self,
        job: Sent | str | None = None,
        *,
        topic: str = "",
        unique_key: str = "",
        group: str = "",
        timeout: Duration | None = None,
    ) -> Iterator[Chunk]:
        """Yields the output of a job from its first byte, with that of its saved steps, until the job is done.

        The arguments and errors are those of wait, and ``timeout`` applies to the whole iteration. Instead of NoResult,
        the iteration ends with OutputLost if a part of the output is missing. Call wait afterwards for the result.
        """
        ref = tracking.job_ref(job, topic, unique_key, group)
        return self._run(self._watching(tracking.follow, ref, timeout))

    def afollow(
        self,
        job: Sent | str | None = None,
        *,
        topic: str = "",
        unique_key: str = "",
        group: str = "",
        timeout: Duration | None = None,
    ) -> AsyncIterator[Chunk]:
        """Like follow, for ``async for``."""
        ref = tracking.job_ref(job, topic, unique_key, group)
        return self._arun(self._watching(tracking.follow, ref, timeout))

    def cancel(self, job: Sent | str | None = None, *, topic: str = "", unique_key: str = "", group: str = "") -> bool:
        """Cancels a job, and stops its handler if it is running. Returns False if the job had ended in another way.

        The job is named as for status, but without ``group`` it is cancelled in all groups. Raises the errors of
        status, or OutcomeUnknown, after which the call can be repeated.
        """
        ref = tracking.job_ref(job, topic, unique_key, group)
        return self._finish(self._changing(ref, lambda job: tracking.cancel(job, self._timeout)))

    async def acancel(
        self, job: Sent | str | None = None, *, topic: str = "", unique_key: str = "", group: str = ""
    ) -> bool:
        """Like cancel, without blocking the event loop."""
        ref = tracking.job_ref(job, topic, unique_key, group)
        return await self._afinish(self._changing(ref, lambda job: tracking.cancel(job, self._timeout)))

    def signal(
        self,
        job: Sent | str | None,
        name: str,
        value: object,
        *,
        key: str = "",
        topic: str = "",
        unique_key: str = "",
        group: str = "",
    ) -> bool:
        """Stores a value for the job's step.wait with this name, and resumes the job if it is waiting.

        The job is named as for status, and need not have reached that step. The value becomes JSON of up to 256 KiB,
        which needs the extra [tasks]. The first signal with a name and ``key`` wins, and a later one returns False.
        The first one can return False too, if its request was repeated on a new connection.

        Raises SignalTooLate, SignalTooEarly, JobEnded, and the errors of cancel.
        """
        ref = tracking.job_ref(job, topic, unique_key, group)
        return self._finish(self._changing(ref, lambda job: tracking.signal(job, name, value, self._timeout, key=key)))

    async def asignal(
        self,
        job: Sent | str | None,
        name: str,
        value: object,
        *,
        key: str = "",
        topic: str = "",
        unique_key: str = "",
        group: str = "",
    ) -> bool:
        """Like signal, without blocking the event loop."""
        ref = tracking.job_ref(job, topic, unique_key, group)
        return await self._afinish(
            self._changing(ref, lambda job: tracking.signal(job, name, value, self._timeout, key=key))
        )

    def close(self) -> None:
        """Waits for the sends that are under way, and closes the connections. A later call connects again.

        A wait that is under way raises Unavailable.
        """
        if send_queue := self._send_queues.pop(os.getpid(), None):
            _close(send_queue)
        if request_queue := self._request_queues.pop(os.getpid(), None):
            _close(request_queue)
        for shard in self.__shards.values():
            shard.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _send_one(self, topic: str, message: Message) -> Sent:
        if not self._send_hooks:
            return _only(self._send(topic, [message]))
        with self._within_hooks(topic, [message], is_batch=False) as sending:
            sending.sent = [_only(self._send(topic, sending.messages))]
        return sending.sent[0]

    async def _asend_one(self, topic: str, message: Message) -> Sent:
        if not self._send_hooks:
            return _only(await self._asend(topic, [message]))
        with self._within_hooks(topic, [message], is_batch=False) as sending:
            sending.sent = [_only(await self._asend(topic, sending.messages))]
        return sending.sent[0]

    @contextmanager
    def _within_hooks(self, topic: str, messages: Iterable[object], is_batch: bool) -> Iterator[Sending]:
        sending = Sending(topic, list(_messages(topic, messages)), is_batch)
        count, errors = len(sending.messages), []
        with ExitStack() as hooks:
            try:
                for hook in self._send_hooks:
                    hooks.enter_context(hook(sending))
                if len(sending.messages) != count:
                    raise ValueError("an around_send hook may replace messages, but not add or remove any")
                yield sending
            except BaseException as error:
                errors.append(error)
                raise
        if errors:  # a hook has suppressed it, but the caller must not take the messages for stored
            raise errors.pop()

    def _address(self) -> str:
        if self.__shards:
            return ",".join(shard._address() for shard in self.__shards.values())
        return _settings.shown_address({_settings.ADDR: os.environ.get(_settings.ADDR, "")} | self._given)

    def __create_shards(self) -> None:
        given = dict(self._given)
        addresses = parse_shards(text) if (text := given.pop(_settings.SHARDS, "")) else {}
        self.__router = Router(addresses, self.__fail_fast)
        self.__shards: Mapping[str, Sender] = {name: Sender(timeout=self._timeout) for name in addresses}
        for name, shard in self.__shards.items():
            shard._given, shard.__own_shard = given | {_settings.ADDR: addresses[name]}, name
            shard.__shard_names, shard._send_hooks = list(addresses), self._send_hooks

    def _senders_by_shard(self) -> Mapping[str, Sender]:
        """Without shards, the only entry is this Sender."""
        return self.__shards if self._routes_to_shards() else {self.__own_shard: self}

    def _routes_to_shards(self) -> bool:
        return bool(self.__shards) and not self._stand_in

    def _send(self, topic: str, messages: Iterable[object]) -> Results:
        if self._routes_to_shards():
            return self._send_to_shards(topic, list(_messages(topic, messages)))
        if not (encoded := _encode(topic, messages)):
            return []
        with self._using(self._send_queue()) as send_queue:
            return send_queue.send(topic, encoded)

    async def _asend(self, topic: str, messages: Iterable[object]) -> Results:
        if self._routes_to_shards():
            return await self._asend_to_shards(topic, list(_messages(topic, messages)))
        if not (encoded := _encode(topic, messages)):
            return []
        with self._using(self._send_queue()) as send_queue:
            return await send_queue.asend(topic, encoded)

    def _send_to_shards(self, topic: str, messages: list[Message]) -> Results:
        """Sends the last part on this thread, while the threads of the other shards send theirs."""
        encoded = _encode(topic, messages)
        results: dict[int, Sent | Error] = {}
        parts = self.__router.divide(messages, results)
        others: list[tuple[Part, Results]] = []
        with ExitStack() as under_way:
            for part in parts[:-1]:
                queue = under_way.enter_context(self.__queue_of(part))
                others.append(
                    (part, under_way.enter_context(queue.sending(topic, part.select(encoded), part.is_impatient)))
                )
            attempt = parts[-1] if parts else None
            while attempt:
                with self.__queue_of(attempt) as queue:
                    outcomes = queue.send(topic, attempt.select(encoded), attempt.is_impatient)
                attempt = self.__router.record(attempt, outcomes, results)
        for part, outcomes in others:
            self.__router.record(part, outcomes, results)
        return [results[i] for i in range(len(messages))]

    async def _asend_to_shards(self, topic: str, messages: list[Message]) -> Results:
        async def send(attempt: Part | None) -> None:
            while attempt:
                with self.__queue_of(attempt) as queue:
                    outcomes = await queue.asend(topic, attempt.select(encoded), attempt.is_impatient)
                attempt = self.__router.record(attempt, outcomes, results)

        encoded = _encode(topic, messages)
        results: dict[int, Sent | Error] = {}
        await asyncio.gather(*map(send, self.__router.divide(messages, results)))
        return [results[i] for i in range(len(messages))]

    def __queue_of(self, part: Part) -> AbstractContextManager[SendQueue]:
        shard = self.__shards[part.shard]
        return shard._using(shard._own_send_queue())

    def _on_shard[T](self, steps: Callable[[JobRef], tracking.Steps[T]], job: JobRef) -> tracking.Steps[T]:
        """Runs steps on the shard that has the job. The caller's later requests go to that shard too."""
        if not self._routes_to_shards():
            return steps(job)
        return self.__router.search(job, steps)

    @contextmanager
    def _using[C: SendQueue | RequestQueue | StandIn](self, shared: C) -> Iterator[C]:
        """Surrounds each call. A caller that the shared connection's thread cannot serve gets a connection of its own.

        That is a signal handler or finalizer that holds up the thread, any caller at the interpreter's exit, when the
        thread is frozen, and a system thread beside the greenlets.
        """
        if not isinstance(shared, (SendQueue, RequestQueue)):
            yield shared
        elif sys.is_finalizing() or _interrupts.is_reentry(shared._lock) or is_beside_main_hub():
            spare = self._new_queue(type(shared), shared._settings)
            try:
                yield spare
            finally:
                _close(spare)
        else:
            try:
                yield shared
            except GeneratorExit:  # the garbage collector raises it, on a thread that may rightly hold the lock
                raise
            except BaseException:
                _interrupts.release_leaked(shared._lock)
                raise
            finally:
                if _in_uwsgi_master():
                    self.close()

    def _new_queue[Q: SendQueue | RequestQueue](
        self, kind: Callable[[Mapping[str, str], float, Home], Q], settings: Mapping[str, str]
    ) -> Q:
        home = self._homes.setdefault(settings.get(_settings.ADDR, ""), Home(self.__own_shard, self.__shard_names))
        return kind(settings, self._timeout, home)

    def _send_queue(self) -> SendQueue | StandIn:
        return self._stand_in or self._own_send_queue()

    def _own_send_queue(self) -> SendQueue:
        """Returns this process's queue. With its parent's producer id, its messages would count as duplicates."""
        pid = os.getpid()
        if send_queue := self._send_queues.get(pid):
            return send_queue
        return self._send_queues.setdefault(pid, self._new_queue(SendQueue, _settings.merge(self._given)))

    def _run[T](self, steps: tracking.Steps[T]) -> Iterator[T]:
        """Makes the requests of steps, and yields what it has for the caller."""
        step, shard = next(steps), self
        while True:
            try:
                answer = b""
                if isinstance(step, Request):
                    try:
                        with shard._using(shard._request_queue()) as request_queue:
                            answer = request_queue.call(step)
                    except Error as error:
                        step = steps.throw(error)
                        continue
                elif isinstance(step, search.Visit):
                    shard = self._sender_of_shard(step.shard)
                elif isinstance(step, search.Pause):
                    time.sleep(self._seconds_of(step))
                else:
                    yield step
                step = steps.send(answer)
            except StopIteration:
                return

    async def _arun[T](self, steps: tracking.Steps[T]) -> AsyncIterator[T]:
        step, shard = next(steps), self
        while True:
            try:
                answer = b""
                if isinstance(step, Request):
                    try:
                        with shard._using(shard._request_queue()) as request_queue:
                            answer = await request_queue.acall(step)
                    except Error as error:
                        step = steps.throw(error)
                        continue
                elif isinstance(step, search.Visit):
                    shard = self._sender_of_shard(step.shard)
                elif isinstance(step, search.Pause):
                    await asyncio.sleep(self._seconds_of(step))
                else:
                    yield step
                step = steps.send(answer)
            except StopIteration:
                return

    def _seconds_of(self, pause: search.Pause) -> float:
        if self._stand_in:
            raise pause.instead
        return pause.seconds

    def _watching[T](
        self, steps: Callable[[JobRef, float, float], tracking.Steps[T]], ref: JobRef, timeout: Duration | None
    ) -> tracking.Steps[T]:
        end_by = tracking.deadline(timeout)
        on_shard = partial(self._on_shard, lambda job: steps(job, end_by, self._timeout))
        return search.if_from_outbox(ref, on_shard, search.WAIT_SECONDS, end_by)

    def _changing[T](self, ref: JobRef, steps: Callable[[JobRef], tracking.Steps[T]]) -> tracking.Steps[T]:
        return search.if_from_outbox(ref, partial(self._on_shard, steps), search.CHANGE_SECONDS)

    def _finish[T](self, steps: tracking.Steps[T]) -> T:
        (value,) = self._run(steps)
        return value

    async def _afinish[T](self, steps: tracking.Steps[T]) -> T:
        (value,) = [value async for value in self._arun(steps)]
        return value

    def _request_queue(self) -> RequestQueue | StandIn:
        if self._stand_in:
            return self._stand_in
        pid = os.getpid()
        if request_queue := self._request_queues.get(pid):
            return request_queue
        return self._request_queues.setdefault(pid, self._new_queue(RequestQueue, _settings.merge(self._given)))

    def _reconfigure(self, given: dict[str, str]) -> None:
        self._given = given
        self.close()
        self.__create_shards()


def _message(
    body: object,
    key: str,
    order_key: str,
    unique_key: str,
    tag: str,
    properties: Mapping[str, str] | None,
    delay: Duration | datetime,
    start_within: Duration,
    priority: Priority,
    replace: bool,
) -> Message:
    return Message(
        body,
        key=key,
        order_key=order_key,
        unique_key=unique_key,
        tag=tag,
        properties=properties,
        delay=delay,
        start_within=start_within,
        priority=priority,
        replace=replace,
    )


def _encode(topic: str, messages: Iterable[object]) -> list[wire.Encoded]:
    return [wire.encode_message(message) for message in _messages(topic, messages)]


def _messages(topic: str, messages: Iterable[object]) -> Iterator[Message]:
    check_name("topic", topic)
    try:
        if isinstance(messages, str | bytes | bytearray | Mapping):
            raise TypeError
        each = iter(messages)
    except TypeError:
        raise TypeError(f"messages must be a list of messages, not one {type(messages).__name__}") from None
    return (m if isinstance(m, Message) else Message(m) for m in each)


def _close(carrier: SendQueue | RequestQueue) -> None:
    if sys.is_finalizing():  # the thread will never run again, and may hold the lock
        carrier.abandon()
        return
    if _interrupts.is_reentry(carrier._lock):
        carrier.close(wait=False)
        return
    try:
        carrier.close(wait=True)
    finally:
        _interrupts.release_leaked(carrier._lock)


def _in_uwsgi_master() -> bool:
    """Reports whether uWSGI may fork this process. No thread may be left here then.

    uWSGI does not reinitialize the GIL after a fork. If a thread was waiting for the GIL, the child hangs.
    """
    uwsgi = sys.modules.get("uwsgi")
    return uwsgi is not None and hasattr(uwsgi, "mule_id") and uwsgi.worker_id() == uwsgi.mule_id() == 0


def _only(results: Results) -> Sent:
    if isinstance(results[0], Error):
        raise results[0]
    return results[0]


def _all(results: Results) -> list[Sent]:
    sent = [result for result in results if isinstance(result, Sent)]
    if len(sent) < len(results):
        raise BatchError(results)
    return sent


_senders: weakref.WeakSet[Sender] = weakref.WeakSet()


def _reset_after_fork() -> None:
    """Closes the child's copies of its parent's connections, which would otherwise outlive the parent."""
    for sender in _senders:
        while sender._send_queues:
            sender._send_queues.popitem()[1].abandon()
        while sender._request_queues:
            sender._request_queues.popitem()[1].abandon()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
