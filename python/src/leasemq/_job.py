"""What a handler gets."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Generator
from concurrent.futures import Future
from contextvars import ContextVar
from dataclasses import KW_ONLY, dataclass, field
from datetime import datetime
from typing import TYPE_CHECKING, Any, NoReturn, overload

from ._booking import Booking, check_units
from ._errors import Cancelled, Error
from ._message import to_bytes
from ._steps import Exchange, Steps, acomplete, complete

MAX_CHECKPOINT_BYTES = 1024


class Link:
    """Connects a Job to its worker. This base class is for a Job that a test has made, and connects to nothing."""

    cause = ""
    """Why the job has to stop, or "" if it does not."""
    is_withdrawn = False
    """The job was cancelled. Without a cause, its batch continues for the other jobs."""
    noticed = False
    """The handler knows that the job has to stop, so a normal return does not mean that the work is complete."""
    steps: Steps | None = None
    """None unless the task or handler has declared steps."""

    @property
    def is_async(self) -> bool:
        """Whether the handler is an ``async def``."""
        return False

    def progress(self, note: str) -> None:
        pass

    def emit(self, data: bytes) -> None:
        pass

    def checkpoint(self, data: bytes) -> Future[None]:
        saved: Future[None] = Future()
        saved.set_result(None)
        return saved

    def book(self, units: int) -> Exchange[Booking]:
        yield None
        return Booking(units, lambda used: None)


class CopiedLink(Link):
    """The link of a Job that was pickled, as for a process pool. Doing nothing would fake a checkpoint."""

    def _refuse(self) -> NoReturn:
        raise RuntimeError("a copy of a job cannot report progress, output or checkpoints; do that in the handler")

    def progress(self, note: str) -> None:
        self._refuse()

    def emit(self, data: bytes) -> None:
        self._refuse()

    def checkpoint(self, data: bytes) -> Future[None]:
        self._refuse()

    def book(self, units: int) -> Exchange[Booking]:
        raise RuntimeError("a copy of a job cannot book; do that in the handler")


@dataclass(eq=False, slots=True)
class Job:
    """One attempt at a message. A unit test can make one from any body that send takes, as in ``Job({"id": 7})``."""

    body: bytes = field(repr=False)
    _: KW_ONLY
    id: str = ""
    """The message id, which is the same in every attempt."""
    topic: str = ""
    group: str = ""
    attempt: int = 1
    """The number of deliveries, including this one."""
    failures: int = 0
    """The number of earlier attempts that failed."""
    is_last_attempt: bool = False
    """The job is dead if this attempt fails, because of the task's retries or the group's limit on failures.

    Within the function of a step, it says whether this is the last try of that step.
    """
    token: int = 1
    """The fencing token, which grows with every delivery of the message."""
    key: str = ""
    order_key: str = ""
    unique_key: str = ""
    tag: str = ""
    properties: dict[str, str] = field(default_factory=dict)
    tick: datetime | None = None
    """The time, in UTC, for which a schedule sent the message, or None. It is the same in every attempt."""
    saved: bytes = b""
    """The latest checkpoint of this or an earlier attempt, or b"" if there is none."""
    _link: Link = field(default_factory=Link, repr=False)

    if TYPE_CHECKING:  # the generated signature would accept only bytes as the body

        def __init__(
            self,
            body: object,
            *,
            id: str = ...,
            topic: str = ...,
            group: str = ...,
            attempt: int = ...,
            failures: int = ...,
            is_last_attempt: bool = ...,
            token: int = ...,
            key: str = ...,
            order_key: str = ...,
            unique_key: str = ...,
            tag: str = ...,
            properties: dict[str, str] = ...,
            tick: datetime | None = ...,
            saved: bytes = ...,
            _link: Link = ...,
        ) -> None: ...

    def __post_init__(self) -> None:
        if type(self.body) is not bytes:
            self.body = to_bytes("body", self.body)

    def text(self) -> str:
        """Returns the body, decoded as UTF-8."""
        return self.body.decode()

    def json(self) -> Any:
        """Returns the body, decoded as JSON."""
        return json.loads(self.body)

    @property
    def cancelled(self) -> bool:
        """Whether the job has to stop. Once the handler has seen True, returning no longer acks the job.

        A batch handler should skip such a job, and return a dict with the entries of the others.
        """
        if self._link.cause or self._link.is_withdrawn:
            self._link.noticed = True
        return self._link.noticed

    def progress(self, note: str = "") -> None:
        """Reports that the job is advancing, without waiting. Raises Cancelled if the job has to stop."""
        self._raise_if_cancelled()
        self._link.progress(note)

    def emit(self, output: str | bytes) -> None:
        """Appends to the attempt's live output, without waiting. Raises Cancelled if the job has to stop.

        Sender.follow reads the output. What exceeds 1 MiB is dropped. What the function of a step emits is saved with
        the step, and is taken back if the function fails. Other output is not durable.
        """
        if not isinstance(output, str | bytes | bytearray | memoryview):
            raise TypeError(f"output must be a str or bytes, not {type(output).__name__}")
        self._raise_if_cancelled()
        self._link.emit(to_bytes("output", output))

    def checkpoint(self, state: object) -> Awaitable[None]:
        """Saves up to 1,024 bytes, which the next attempt finds in ``saved``. The state is encoded like a body.

        In a ``def`` handler, the call returns when the checkpoint is durable. In an ``async def`` handler, await the
        result. Raises CheckpointError if it was not saved, or Cancelled, after trying to save, if the job has to stop.
        """
        data = to_bytes("state", state)
        if len(data) > MAX_CHECKPOINT_BYTES:
            raise ValueError(f"the checkpoint has {len(data)} bytes; the limit is {MAX_CHECKPOINT_BYTES}")
        saving = _Saving(self, data)
        if not _in_event_loop():
            saving.finish()
        return saving

    def book(self, units: int) -> Booking:
        """Books units, such as tokens, against the budgets of the job's group and order key, and waits for them.

        Call it with an estimate before a call to a provider, and pass the real number to Booking.correct afterwards.
        With steps, call it inside the step that makes that call. An ``async def`` handler uses abook.

        The wait counts as progress, and uses no try: after half of the time that is left until a timeout, or at a
        graceful shutdown, the attempt ends as a postponement, which ``except Exception`` does not catch. That does not
        apply once the handler or the step has been granted a booking.

        Raises BookingTooLarge if the units exceed a whole budget, and Cancelled if the job has to stop.
        """
        if self._link.is_async and _in_event_loop():
            raise Error("job.book would block the event loop: use await job.abook(...)")
        return complete(self._book(units))

    async def abook(self, units: int) -> Booking:
        """Like book, for an ``async def`` handler. Cancelling the caller's asyncio task ends the wait."""
        return await acomplete(self._book(units))

    def _book(self, units: int) -> Exchange[Booking]:
        units = check_units("units", units)
        self._raise_if_cancelled()
        try:
            return (yield from self._link.book(units))
        except Cancelled:
            self._link.noticed = True
            raise

    def _raise_if_cancelled(self) -> None:
        if self._link.cause and self.cancelled:
            raise Cancelled(self._link.cause)


running_job: ContextVar[Job | None] = ContextVar("leasemq_job", default=None)


@overload
def current_job() -> Job: ...
@overload
def current_job[T](default: T, /) -> Job | T: ...
def current_job(*default: object) -> object:
    """Returns the Job of the running task or handler, for its progress, checkpoints, output and fencing token.

    Outside a job, and in a batch handler, it returns ``default``, or raises LookupError if none is given. A log filter
    therefore calls ``current_job(None)``.
    """
    if job := running_job.get():
        return job
    if default:
        return default[0]
    raise LookupError("no job is running here; a thread that a job starts needs contextvars.copy_context")


class _Saving:
    def __init__(self, job: Job, data: bytes) -> None:
        self._job, self._data = job, data
        self._reply = job._link.checkpoint(data)

    def finish(self) -> None:
        error = self._reply.exception()
        if not error:
            self._job.saved = self._data
        self._job._raise_if_cancelled()
        if error and not self._job._link.is_withdrawn:
            raise error

    def __await__(self) -> Generator[Any]:
        try:
            yield from asyncio.wrap_future(self._reply)
        except Exception:
            self.finish()  # prefers Cancelled to the error that the cancellation has caused
        self.finish()


def _in_event_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


running_try: ContextVar[tuple[Job | None, bool]] = ContextVar("leasemq_try", default=(None, False))
"""The job of the step whose function is running, and whether this is the step's last try."""

_last_attempt_slot = vars(Job)["is_last_attempt"]


def _is_last_attempt(job: Job) -> bool:
    of_job, is_last_try = running_try.get()
    return is_last_try if of_job is job and job._link.steps else bool(_last_attempt_slot.__get__(job))


# Parallel steps share their Job, so the value depends on the context. A dataclass cannot declare such a field.
Job.is_last_attempt = property(_is_last_attempt, _last_attempt_slot.__set__)  # type: ignore[assignment, misc]
