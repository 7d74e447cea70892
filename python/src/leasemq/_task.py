"""Tasks as their callers see them."""

from __future__ import annotations

import contextlib
import dataclasses
import functools
import math
import uuid
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Mapping
from contextlib import contextmanager
from datetime import datetime
from typing import Any, Protocol, overload

from ._definition import Definition
from ._errors import JobNotFound, NoResult, OutputLost, Refused
from ._job import Job, running_job
from ._message import NO_ORDER_KEY, Duration, Message, Priority
from ._result import Chunk, JobStatus, JobStep, Result
from ._sender import search, steplist, tracking, wire
from ._sender.jobwire import JobRef
from ._sender.sender import Sender

_MESSAGE_FIELDS = tuple(field.name for field in dataclasses.fields(Message))


@dataclasses.dataclass(frozen=True, eq=False)
class TaskMessage[R](Message):
    """The message of one call of a task, which TaskSender.message returns. It also knows the task's topic.

    It equals a Message with the same fields. ``dataclasses.replace`` keeps the task, but ``pickle`` and ``copy`` return
    a plain Message.
    """

    # An InitVar is not a field, so dataclasses.asdict omits it. dataclasses.replace copies it because it has a default.
    _task: dataclasses.InitVar[Definition] = None
    _get_sender: dataclasses.InitVar[Callable[[], Sender] | None] = None

    def __post_init__(self, _task: Definition, _get_sender: Callable[[], Sender] | None) -> None:
        if _task is None:
            raise TypeError("a TaskMessage comes from task.message(...)")
        vars(self).update(_task=_task, _get_sender=_get_sender)

    @property
    def topic(self) -> str:
        """The topic of the task."""
        return self._definition.topic

    @property
    def _definition(self) -> Definition:
        task: Definition = vars(self)["_task"]  # type checkers do not know that the InitVar is kept
        return task

    @property
    def _sender(self) -> Sender:
        sender: Sender = vars(self)["_get_sender"]()
        return sender

    def __eq__(self, other: object) -> bool:
        return _fields_of(self) == _fields_of(other) if isinstance(other, Message) else NotImplemented

    def __hash__(self) -> int:
        return super().__hash__()

    def __reduce__(self) -> tuple[Callable[[], Message], tuple[()]]:
        return functools.partial(Message, **_fields_of(self)), ()


def _fields_of(message: Message) -> dict[str, Any]:
    return {name: getattr(message, name) for name in _MESSAGE_FIELDS}


class TaskJob[R]:
    """One call of a task. Its methods are those of Sender, and raise the same errors."""

    def __init__(self, sender: Sender, task: Definition, id: str, duplicate: bool = False, shard: str = "") -> None:
        self._of_all_shards, self._task = sender, task
        self._is_confirmed = True  # the id is known to be that of a job of this task
        self._unique_keys: list[str] = []  # the job has one of them
        self._may_be_in_outbox = False  # an outbox may have returned the caller's key
        self._token: str | None = None  # the job's message must have it; see history.TOKEN
        self.id = id
        """The message id. With it, another process gets this job from TaskSender.job.

        If a unique key names the job, the id is empty until a method has found the job.
        """
        self.duplicate = duplicate
        """Nothing was stored because of the unique key, and this is the earlier job."""
        self.shard = shard
        """The job's shard, if an App with ``shards`` has sent or found it. Store it together with the id."""

    @property
    def _sender(self) -> Sender:
        return self._of_all_shards._sender_of_shard(self.shard)

    def __repr__(self) -> str:
        return f"<job {self.id or '(by its unique key)'} of {self._task}>"

    def wait(self, timeout: Duration | None = None) -> R:
        """Waits until the job is done, through all its retries, and returns what the task has returned.

        Raises WaitTimeout after ``timeout``, NotDone if the job is dead or cancelled, NoResult if the result was
        discarded or has expired, and ValueError if the result does not fit the task's return annotation.
        """
        self._identify(search.WAIT_SECONDS, end_by := tracking.deadline(timeout))
        return self._decode(self._ask(functools.partial(tracking.wait, end_by=end_by)))

    async def await_result(self, timeout: Duration | None = None) -> R:
        """Like wait, without blocking the event loop."""
        await self._aidentify(search.WAIT_SECONDS, end_by := tracking.deadline(timeout))
        return self._decode(await self._aask(functools.partial(tracking.wait, end_by=end_by)))

    def status(self) -> JobStatus:
        """Returns the job's state, without waiting for it."""
        self._identify()
        return self._ask(tracking.status)

    async def astatus(self) -> JobStatus:
        """Like status, without blocking the event loop."""
        await self._aidentify()
        return await self._aask(tracking.status)

    def follow(self, timeout: Duration | None = None) -> Iterator[Chunk]:
        """Yields the job's live output until the job is done."""
        self._identify(search.WAIT_SECONDS, end_by := tracking.deadline(timeout))
        group = self._group_to_follow(self.status())
        return self._sender.follow(self.id, group=group, timeout=tracking.seconds_until(end_by))

    async def afollow(self, timeout: Duration | None = None) -> AsyncIterator[Chunk]:
        """Like follow, for ``async for``."""
        await self._aidentify(search.WAIT_SECONDS, end_by := tracking.deadline(timeout))
        group = self._group_to_follow(await self.astatus())
        async for chunk in self._sender.afollow(self.id, group=group, timeout=tracking.seconds_until(end_by)):
            yield chunk

    def cancel(self) -> bool:
        """Cancels the job in its task's group, and stops it if it is running.

        Returns False if it had ended in another way. Raises Refused if that group does not read the topic yet, unless
        the job is delayed. A delayed job is cancelled for all groups, as is any job if the user may not look at
        the group.
        """
        self._identify(self._seconds_to_change(), must_exist=True)
        return self._sender._finish(self._cancelling())

    async def acancel(self) -> bool:
        """Like cancel, without blocking the event loop."""
        await self._aidentify(self._seconds_to_change(), must_exist=True)
        return await self._sender._afinish(self._cancelling())

    def _cancelling(self) -> tracking.Steps[bool]:
        job = tracking.job_ref(self.id, self._task.topic, "", "")
        return self._sender._on_shard(lambda job: tracking.cancel_task(job, self._sender._timeout), job)

    def steps(self) -> list[JobStep]:
        """Returns the job's steps, children and signals in the order in which they were stored.

        They stay readable for up to 24 hours after the job has finished. Raises NoResult where wait withholds a result.
        """
        self._identify()
        return self._disclose(self._sender._finish(self._listing_steps()))

    async def asteps(self) -> list[JobStep]:
        """Like steps, without blocking the event loop."""
        await self._aidentify()
        return self._disclose(await self._sender._afinish(self._listing_steps()))

    def _listing_steps(self) -> tracking.Steps[list[JobStep]]:
        job = tracking.job_ref(self.id, self._task.topic, "", "")
        return self._sender._on_shard(lambda job: steplist.read_steps(job, self._sender._timeout), job)

    def _disclose(self, steps: list[JobStep]) -> list[JobStep]:
        if not self._is_confirmed:
            raise NoResult(f"the steps of the job {self.id} are withheld: {tracking.UNCHECKED}")
        return steps

    def signal(self, name: str, value: object, *, key: str = "") -> bool:
        """Stores a value for the job's step.wait. Returns False if the job has a signal with this name and key."""
        if self._token is not None:
            self._identify()
        return self._sender._finish(self._signalling(name, value, key))

    async def asignal(self, name: str, value: object, *, key: str = "") -> bool:
        """Like signal, without blocking the event loop."""
        if self._token is not None:
            await self._aidentify()
        return await self._sender._afinish(self._signalling(name, value, key))

    def _signalling(self, name: str, value: object, key: str) -> tracking.Steps[bool]:
        """The broker checks the task, so the user needs no right to look at the topic."""

        def signal(job: JobRef) -> tracking.Steps[bool]:
            in_group = job._replace(group=self._task.topic)
            return tracking.signal(in_group, name, value, self._sender._timeout, self._task.name, key)

        return search.until_found(
            self._refs(), lambda job: self._sender._on_shard(signal, job), self._seconds_to_change()
        )

    def _refs(self) -> list[JobRef]:
        """Returns the names that the job may have. A job that was found stays the same job."""
        if self.id or not self._unique_keys:
            return [tracking.job_ref(self.id, self._task.topic, "", "")]
        return [tracking.job_ref(None, self._task.topic, key, "") for key in self._unique_keys]

    def _seconds_to_change(self) -> float:
        return search.CHANGE_SECONDS if self._may_be_in_outbox and not self.id else 0

    def _identify(self, look_for: float = 0, end_by: float = math.inf, must_exist: bool = False) -> None:
        if not self._is_confirmed:
            self.id, self._is_confirmed = self._sender._finish(self._identifying(look_for, end_by, must_exist))

    async def _aidentify(self, look_for: float = 0, end_by: float = math.inf, must_exist: bool = False) -> None:
        if not self._is_confirmed:
            self.id, self._is_confirmed = await self._sender._afinish(self._identifying(look_for, end_by, must_exist))

    def _identifying(self, look_for: float, end_by: float, must_exist: bool) -> tracking.Steps[tuple[str, bool]]:
        sender, refs = self._sender, self._refs()

        def locate(job: JobRef) -> tracking.Steps[tuple[str, bool]]:
            yield from tracking.locate(job, end_by, sender._timeout)
            self.shard = job.shard

        if sender._routes_to_shards():
            with contextlib.suppress(JobNotFound):  # identify decides what a missing message means
                on_shard = functools.partial(sender._on_shard, locate)
                yield from search.until_found(refs, on_shard, 0 if self.id else look_for, end_by)
            look_for = 0
        yield from tracking.identify(refs, self._task.name, end_by, sender._timeout, must_exist, look_for, self._token)

    def _group_to_follow(self, status: JobStatus) -> str:
        if not self._is_confirmed:
            raise OutputLost(f"the output of the job {self.id} is withheld: {tracking.UNCHECKED}")
        return status.group

    def _ask[T](self, steps: Callable[..., tracking.Steps[T]]) -> T:
        group = ""
        while True:
            try:
                return self._sender._finish(self._start(steps, group))
            except Refused as error:
                group = self._group_after(error, group)

    async def _aask[T](self, steps: Callable[..., tracking.Steps[T]]) -> T:
        group = ""
        while True:
            try:
                return await self._sender._afinish(self._start(steps, group))
            except Refused as error:
                group = self._group_after(error, group)

    def _start[T](self, steps: Callable[..., tracking.Steps[T]], group: str) -> tracking.Steps[T]:
        topic = self._task.topic
        job = tracking.job_ref(self.id, topic, "", group)
        in_group = functools.partial(
            steps, patience=self._sender._timeout, only_group=topic, unchecked=not self._is_confirmed
        )
        return self._sender._on_shard(in_group, job)

    def _group_after(self, error: Refused, group: str) -> str:
        """Returns the group to name in a second request, or raises the error.

        The first request names none, because the task's group does not exist before its first worker starts.
        """
        topic = self._task.topic
        if not group and error.status == "INVALID":
            return topic
        if group and error.status == "GROUP_NOT_FOUND":
            why = f"only other groups read the topic {topic}; start a worker of {self._task} in the group {topic}"
            raise Refused(error.status, why) from None
        raise error

    def _decode(self, result: Result) -> R:
        what = f"the job {self.id} of {self._task} is done"
        if result.data is None and self._task.stores_none():
            raise NoResult(f"{what}, but has no result: its worker has stored none, or the result has expired")
        try:
            value: R = self._task.codec.decode_result(b"null" if result.data is None else result.data)
        except ValueError as error:
            if result.data is None:
                raise NoResult(f"{what}, but has no result: it returned None, or the result has expired") from None
            raise ValueError(f"{what}, but its result does not fit the return annotation: {error}") from None
        return value


class TaskSender[**P, R]:
    """Sends the jobs of one task. App.remote_task and ``options`` return one, and every Task is one."""

    def __init__(self, get_sender: Callable[[], Sender], task: Definition, template: Message | None = None) -> None:
        self._get_sender, self._task = get_sender, task  # the task of a TaskSet gets its App later
        self._template = template or Message(b"", tag=task.name, priority=task.priority)

    def __repr__(self) -> str:
        return f"<{self._task}>"

    @property
    def _sender(self) -> Sender:
        return self._get_sender()

    @property
    def name(self) -> str:
        """The task's name, which is the tag of its messages."""
        return self._task.name

    @property
    def topic(self) -> str:
        """The topic of the task's messages. The workers' group has the same name."""
        return self._task.topic

    def send(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskJob[R]:
        """Stores a job that calls the task with these arguments.

        Raises TypeError or ValueError, and sends nothing, if the arguments do not fit the function. The other errors
        are those of Sender.send.
        """
        sent = self._sender._send_one(self.topic, self.message(*args, **kwargs))
        return TaskJob(self._sender, self._task, sent.id, sent.duplicate, sent.shard)

    async def asend(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskJob[R]:
        """Like send, without blocking the event loop."""
        sent = await self._sender._asend_one(self.topic, self.message(*args, **kwargs))
        return TaskJob(self._sender, self._task, sent.id, sent.duplicate, sent.shard)

    def options(
        self,
        *,
        delay: Duration | datetime | None = None,
        start_within: Duration | None = None,
        priority: Priority | None = None,
        unique_key: str | None = None,
        replace: bool | None = None,
        order_key: str | None = None,
        key: str | None = None,
        properties: Mapping[str, str] | None = None,
    ) -> TaskSender[P, R]:
        """Returns a sender whose jobs have these options, which Message describes. None leaves an option as it is.

        A unique key belongs to the task: the message's key is the task's name, a colon and ``unique_key``.

        With ``order_key=""``, the child of a step does not inherit its parent's order key.
        """
        given: dict[str, Any] = {
            "delay": delay,
            "start_within": start_within,
            "priority": priority,
            "unique_key": None if unique_key is None else self._qualify(unique_key),
            "replace": replace,
            "order_key": NO_ORDER_KEY if order_key == "" else order_key,
            "key": key,
            "properties": properties,
        }
        changes = {name: value for name, value in given.items() if value is not None}
        return TaskSender(self._get_sender, self._task, dataclasses.replace(self._template, **changes))

    def message(self, /, *args: P.args, **kwargs: P.kwargs) -> TaskMessage[R]:
        """Returns the message that send would send, for ``app.send_batch(task.topic, messages)`` or an outbox."""
        # A topic gets priorities if the message that creates it states one. Message.priority overrides the property.
        properties = {"leasemq-priority": "normal", **(self._template.properties or {})}
        fields = _fields_of(self._template)
        fields.update(body=self._task.encode_call(args, kwargs), properties=properties)
        return TaskMessage(**fields, _task=self._task, _get_sender=self._get_sender)

    def job(self, id: str | None = None, *, unique_key: str | None = None, shard: str = "") -> TaskJob[R]:
        """Returns the job with an id, or the job that is sent with ``options(unique_key=...)``. It asks no broker.

        Ids can be guessed, so name a job in a URL by a random unique key, such as ``secrets.token_urlsafe()``.

        The job's methods raise JobNotFound for the job of another task. That check reads the job's message, or its
        result once the message is deleted. Without the right to look at the topic, cancel skips the check.

        ``unique_key`` may also be the result of outbox.add. If an outbox may be in use, a wait looks for a missing job
        for up to 30 seconds. A key finds its job while that is delayed, open or dead, and at least until the key
        expires; see ``unique_for`` in App.task.

        With shards, the job's ``shard`` saves a search of them.
        """
        if (id is None) == (unique_key is None):
            raise TypeError("name the job either by its id or by unique_key")
        job: TaskJob[R] = TaskJob(self._sender, self._task, "" if id is None else id, shard=shard)
        job._is_confirmed = False
        if unique_key == "":
            raise ValueError("unique_key must not be empty")
        if unique_key is not None:
            job._unique_keys = [qualified := self._qualify(unique_key)]
            if unique_key.startswith(f"{self.name}:") or search.is_token(unique_key):
                fits = len(qualified.encode(errors="surrogateescape")) <= wire.MAX_FIELD_BYTES
                job._unique_keys, job._may_be_in_outbox = [qualified, unique_key] if fits else [unique_key], True
        return job

    def _qualify(self, unique_key: str) -> str:
        """Returns the unique key of a message. The keys of a topic are shared by all its tasks."""
        if not isinstance(unique_key, str):
            raise TypeError(f"unique_key must be a str, not {type(unique_key).__name__}")
        return unique_key and f"{self.name}:{unique_key}"


class _LocalTask[**P, R](TaskSender[P, R]):
    __qualname__: str

    def __init__(self, get_sender: Callable[[], Sender], task: Definition) -> None:
        super().__init__(get_sender, task)
        self._function: Callable[..., Any] = task.function
        functools.update_wrapper(self, task.function, updated=())  # type: ignore[arg-type]

    def __reduce__(self) -> str:
        return self.__qualname__  # like a function, a task reaches a process pool by its name

    @contextmanager
    def _direct_call(self) -> Iterator[None]:
        """Lets current_job work in a call outside any job. The id is unique, as it may serve as an idempotency key."""
        job = running_job.get() or Job(b"", id=uuid.uuid4().hex, topic=self.topic, group=self.topic, tag=self.name)
        token = running_job.set(job)
        try:
            yield
        finally:
            running_job.reset(token)


class Task[**P, R](_LocalTask[P, R]):
    """A ``def`` function that App.task has registered. Calling it runs it at once, without a broker or hooks."""

    def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        with self._direct_call():
            result: R = self._function(*args, **kwargs)
        return result


class AsyncTask[**P, R](_LocalTask[P, R]):
    """Like Task, for an ``async def`` function."""

    async def __call__(self, /, *args: P.args, **kwargs: P.kwargs) -> R:
        with self._direct_call():
            result: R = await self._function(*args, **kwargs)
        return result


class TaskDecorator(Protocol):
    @overload
    def __call__[**P, R](self, function: Callable[P, Coroutine[Any, Any, R]], /) -> AsyncTask[P, R]: ...  # type: ignore[overload-overlap]
    @overload
    def __call__[**P, R](self, function: Callable[P, R], /) -> Task[P, R]: ...


class RemoteTaskDecorator(Protocol):
    @overload
    def __call__[**P, R](self, function: Callable[P, Coroutine[Any, Any, R]], /) -> TaskSender[P, R]: ...
    @overload
    def __call__[**P, R](self, function: Callable[P, R], /) -> TaskSender[P, R]: ...
