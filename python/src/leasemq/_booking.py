"""The bookings of a job: its side of those lines in docs/reference/work-protocol.md.

``leasemq work`` decides how long a booking waits, and delivers its correction.
"""

from __future__ import annotations

import asyncio
import operator
import threading
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext, suppress
from contextvars import ContextVar
from typing import NamedTuple, Protocol

from ._errors import BookingPostponed, BookingTooLarge, Cancelled, Error
from ._steps import Exchange, Line, OnReply

MAX_UNITS = 2**32 - 2

_ERRORS: dict[str, type[BaseException]] = {
    "postponed": BookingPostponed,
    "too_large": BookingTooLarge,
}


class Booking:
    """What Job.book has booked. Any thread may correct it."""

    def __init__(self, units: int, send_correction: Callable[[int], object]) -> None:
        self.units = units
        """The units that were booked."""
        self._send_correction = send_correction
        self._first_correction = threading.Lock()  # it is never released

    def correct(self, used: int) -> None:
        """Replaces the booked units by those that were used, without waiting. Call it once, before the handler ends.

        Fewer units free the rest for other jobs, and more become a debt that later bookings wait for. The call also
        works after the job was cancelled.
        """
        used = check_units("used", used)
        if not self._first_correction.acquire(blocking=False):
            raise Error("a booking can be corrected only once")
        self._send_correction(used)

    def __repr__(self) -> str:
        return f"<Booking of {self.units} units>"


def check_units(name: str, units: int) -> int:
    """Accepts any integer, such as one of NumPy."""
    if isinstance(units, bool) or not hasattr(units, "__index__"):
        raise TypeError(f"{name} must be an int, not {type(units).__name__}")
    if not 0 <= (units := operator.index(units)) <= MAX_UNITS:
        raise ValueError(f"{name} must be from 0 to {MAX_UNITS}, not {units}")
    return units


class StepTimeout:
    """The timeout of an async step, whose time stands still while one of its bookings waits."""

    def __init__(self, limit: asyncio.Timeout) -> None:
        self._limit, self._loop = limit, asyncio.get_running_loop()
        self._num_pauses = 0
        self._seconds_left = 0.0

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Any thread may use it."""
        self._count_in_loop(1)
        try:
            yield
        finally:
            self._count_in_loop(-1)

    def _count_in_loop(self, change: int) -> None:
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._count, change)

    def _count(self, change: int) -> None:
        self._num_pauses += change
        with suppress(RuntimeError):  # the step has ended or timed out
            if self._num_pauses == 0:
                self._limit.reschedule(self._loop.time() + self._seconds_left)
            elif (end := self._limit.when()) is not None:
                self._seconds_left = end - self._loop.time()
                self._limit.reschedule(None)


class RunningFunction(NamedTuple):
    """The function of a step. It has a timeout here only if ``leasemq work`` does not keep its time."""

    link: object = None
    step: str = ""
    timeout: StepTimeout | None = None

    def fields(self, link: object) -> Line:
        """Returns what a book line says about the step, if that belongs to the job with this link."""
        return {"step": self.step} if self.link is link else {}

    def paused(self) -> AbstractContextManager[None]:
        """Stops the time of the function."""
        return self.timeout.paused() if self.timeout else nullcontext()


_NO_FUNCTION = RunningFunction()
running_function: ContextVar[RunningFunction] = ContextVar("leasemq_function", default=_NO_FUNCTION)


class BookingChannel(Protocol):
    def request_booking(self, line: Line, on_reply: OnReply | None) -> None:
        """Writes a line about a booking. With on_reply, it first adds the field request to the line."""


def request(channel: BookingChannel, line: Line, cause: Callable[[], str]) -> Exchange[Booking]:
    """Writes a book line, and waits for its reply. ``cause`` returns why the job has to stop."""

    def tell(kind: str, **fields: object) -> None:
        channel.request_booking({"type": kind, "job": line["job"], "request": line["request"], **fields}, None)

    try:
        reply = yield lambda deliver: channel.request_booking(line, deliver)
    except BaseException:  # such as the cancellation of an asyncio task
        if "request" in line:
            tell("withdraw")
        raise
    if reply.get("cause") == "cancelled":
        raise Cancelled(cause())
    if "cause" in reply:
        raise _ERRORS.get(reply["cause"], Error)(reply["error"])
    return Booking(line["units"], lambda used: tell("correct", units=used))
