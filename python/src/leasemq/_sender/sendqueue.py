"""The thread that sends the messages of all callers of a Sender.

It has one SEND under way at a time. Messages that arrive meanwhile share the next request, and so share a flush of the
broker's log. A message keeps its sequence number until it has a result, so the broker stores it once however often it
is sent. While the thread is idle, a caller with one small message borrows its connection (lender.py).

Each caller watches its own deadline, because the thread can be stuck where no timeout applies, as in a DNS lookup.
"""

from __future__ import annotations

import asyncio
import contextlib
import random
import secrets
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial

from .. import _interrupts, _settings
from .._errors import Error, OutcomeUnknown, Refused, Unavailable
from .._message import Sent
from . import wire
from .connection import (
    MAX_PAUSE_SECONDS,
    MIN_PAUSE_SECONDS,
    TEMPORARY,
    THREAD_EXIT_SECONDS,
    Connection,
    is_permanent,
)
from .identity import Home
from .lender import MAX_REQUEST_BYTES, Lender, Loan
from .wire import Encoded, ProtocolError, Status, StatusError

Results = list[Sent | Error]

_TARGET_FRAME_BYTES = 1 << 20
_NO_TROUBLE = "timed out while connecting or waiting for earlier messages"
_OUTCOME_UNKNOWN = (Status.STORE_FAILED, Status.INTERNAL)


@dataclass(eq=False, slots=True)
class _Call:
    """The messages of one caller. Those before len(results) are finished."""

    topic: str
    messages: list[Encoded]
    deadline: float
    is_impatient: bool = False
    """The call fails as soon as the broker cannot be reached, unless its messages may be stored."""
    results: Results = field(default_factory=list)
    sequences: list[int] = field(default_factory=list)
    doubtful_end: int = 0
    """The unfinished messages before this index were sent without an answer, and may be stored."""
    in_flight_end: int = 0
    """The unfinished messages before this index are in the request that is under way."""
    claimed: bool = False
    """The thread has begun the call, so it goes on even if the caller leaves."""
    abandoned: bool = False
    wakers: list[Callable[[], None]] = field(default_factory=list)
    """They are called when the call is over. A KeyboardInterrupt could leave the lock of a Future held."""

    def is_over(self) -> bool:
        return len(self.results) == len(self.messages) or (self.abandoned and not self.claimed)

    def claim(self) -> bool:
        """Reports whether the call still needs results. After that, its caller can no longer withdraw it."""
        if self.is_over():
            return False
        self.claimed = True
        return True

    def wake_if_over(self) -> None:
        while self.wakers and self.is_over():
            self.wakers.pop()()


class SendQueue:
    def __init__(self, settings: Mapping[str, str], timeout: float, home: Home) -> None:
        self._settings = settings
        self._timeout = timeout

        self._lock = threading.RLock()  # guards the next four fields and the state of all calls
        self._arrived: list[_Call] = []
        self._thread: threading.Thread | None = None
        self._closing = False
        self._lender: Lender[_Call] = Lender(self._lock, lambda: self._arrived or self._closing)

        # Only the thread changes the rest, or a caller that holds the lock and has a loan.
        self._calls: list[_Call] = []
        self._connection = Connection(home)
        self._producer = secrets.randbits(64) or 1
        self._sequence = 0
        self._trouble = _NO_TROUBLE
        self._resumed: tuple[_Call, bytes] | None = None  # a borrower's request, and the start of its answer

    def send(self, topic: str, messages: list[Encoded], is_impatient: bool = False) -> Results:
        call = _Call(topic, messages, time.monotonic() + self._timeout, is_impatient)
        try:
            if sent := self._send_or_submit(call):
                return [sent]
            self._wait(call)
        except BaseException:  # KeyboardInterrupt
            self._leave(call)
            raise
        return call.results

    @contextlib.contextmanager
    def sending(self, topic: str, messages: list[Encoded], is_impatient: bool) -> Iterator[Results]:
        """Sends while the caller does something else. The results are complete when the block has ended."""
        call = _Call(topic, messages, time.monotonic() + self._timeout, is_impatient)
        try:
            self._submit(call)
            yield call.results
            self._wait(call)
        except BaseException:
            self._leave(call)
            raise

    def _send_or_submit(self, call: _Call) -> Sent | None:
        """Sends the call on a borrowed connection if it can. Unless that succeeds, the thread gets the call."""
        message, sent = call.messages[0], None
        is_plain = len(call.messages) == 1 and message.entry_bytes() <= MAX_REQUEST_BYTES
        with self._lock:
            may_borrow = is_plain and not self._connection.is_outdated()
            if not (loan := self._lender.borrow(call) if may_borrow else None):
                self._submit(call)
                return None
            answered, request_id = self._answered_up_to(), self._connection.next_request_id()
            self._sequence += 1
            call.sequences, call.in_flight_end = [self._sequence], 1
        try:
            request = wire.send_request(call.topic, [message.numbered(self._producer, call.sequences[0])], answered)
            if answer := loan.exchange(request_id, request, self._timeout / 2):
                with contextlib.suppress(ProtocolError):  # the thread meets the error again, and reports it
                    (result,) = wire.parse_send(answer, 1)
                    sent = result if isinstance(result, Sent) else None
        finally:
            with self._lock:
                if self._lender.give_back(loan, bool(sent)) and sent:
                    self._finish_one(call, sent)  # close may be waiting for the call
        return sent

    async def asend(self, topic: str, messages: list[Encoded], is_impatient: bool = False) -> Results:
        timer: asyncio.TimerHandle

        def check_deadline() -> None:
            nonlocal timer
            if seconds := self._expire_if_due(call):
                timer = loop.call_later(seconds, check_deadline)

        def resolve() -> None:
            if not over.done():
                over.set_result(None)

        def wake() -> None:
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(resolve)

        loop = asyncio.get_running_loop()
        over = loop.create_future()
        call = _Call(topic, messages, time.monotonic() + self._timeout, is_impatient, wakers=[wake])
        self._submit(call)
        timer = loop.call_later(self._timeout, check_deadline)
        try:
            await over
        except BaseException:
            self._leave(call)
            raise
        finally:
            timer.cancel()
        return call.results

    def _leave(self, call: _Call) -> None:
        with self._lock:
            call.abandoned = True
            call.wake_if_over()

    def _wait(self, call: _Call) -> None:
        unfinished = threading.Lock()
        unfinished.acquire()
        with self._lock:
            call.wakers.append(unfinished.release)
            call.wake_if_over()
        while (seconds := self._expire_if_due(call)) and not unfinished.acquire(timeout=seconds):
            pass

    def _expire_if_due(self, call: _Call) -> float:
        """Returns the seconds until the call's deadline. After the deadline, it fails the call and returns 0."""
        if (seconds := call.deadline - time.monotonic()) > 0:
            return seconds
        with self._lock:
            self._fail(call, self._unavailable())
            if call in self._arrived:  # a stuck thread must not let them pile up
                self._arrived.remove(call)
        return 0

    def _submit(self, call: _Call) -> None:
        if sys.is_finalizing():  # no thread can start, so the caller does the thread's work
            self._thread, self._arrived, self._closing = threading.current_thread(), [call], True
            self._run()
            return
        with self._lock:
            if not self._thread:
                self._thread = _interrupts.start_thread(_interrupts.SENDER_THREAD, self._run)
            self._arrived.append(call)
            self._lender.wake()

    def close(self, wait: bool) -> None:
        """Has the thread close the connection when the submitted calls have finished or timed out."""
        with self._lock:
            self._closing, thread = True, self._thread
            calls = self._calls + self._arrived + ([self._lender.loan.request] if self._lender.loan else [])
            self._lender.wake()
        if not wait:
            return
        for call in calls:
            self._wait(call)
        if thread:
            thread.join(min(self._timeout, THREAD_EXIT_SECONDS))

    def abandon(self) -> None:
        """Closes the connection after a fork or at the exit. It takes no lock, since the lock's owner may be gone."""
        self._connection.close()

    def _run(self) -> None:
        with self._lock:
            if self._thread is not threading.current_thread():  # _submit was interrupted
                return
        pause = MIN_PAUSE_SECONDS
        while self._wait_for_calls():
            try:
                self._send_next()
                pause = MIN_PAUSE_SECONDS
            except (OSError, StatusError) as error:
                self._trouble = str(error) or type(error).__name__
                if isinstance(error, StatusError) and error.status == Status.THROTTLED:
                    self._pause(error.detail / 1000)
                    continue
                self._connection.close()
                if isinstance(error, StatusError) and error.status not in TEMPORARY:
                    self._fail_all(error.refused())
                elif is_permanent(error):
                    self._fail_all(self._unavailable())
                else:
                    self._fail_impatient()
                    self._pause(pause * random.uniform(0.5, 1))
                    pause = min(2 * pause, MAX_PAUSE_SECONDS)
            except Exception as error:  # wrong settings, or a bug: no caller may wait forever
                self._connection.close()
                self._trouble = str(error)
                self._fail_all(self._unavailable())

    def _wait_for_calls(self) -> bool:
        """Returns False if the thread is to end. An idle thread ends, so a forgotten Sender does not leak."""
        with self._lock:
            if not self._calls and (loan := self._lender.park(self._connection.idle_socket())):
                self._take_over(loan)
            if not self._calls and not self._arrived:
                self._connection.close()
                self._thread = None
                return False
            self._calls += self._arrived
            self._arrived = []
        return True

    def _take_over(self, loan: Loan[_Call]) -> None:
        call = loan.request
        self._calls.append(call)
        if not loan.returned:
            self._connection.detach()
        elif loan.received is not None and call.claim():
            self._resumed = call, loan.received
            return
        self._connection.close()
        call.doubtful_end, call.in_flight_end = int(loan.written or not loan.returned), 0

    def _pause(self, seconds: float) -> None:
        if self._calls:
            time.sleep(max(min(seconds, min(call.deadline for call in self._calls) - time.monotonic()), 0))

    def _send_next(self) -> None:
        """Sends one request for the topic of the oldest call."""
        now = time.monotonic()
        if self._resumed:
            (call, received), self._resumed = self._resumed, None
            timeout = max(min(self._timeout / 2, call.deadline - now), 0.001)
            self._finish_request([(call, 0)], partial(self._connection.receive, wire.SEND, timeout, received))
            return
        for call in self._calls:
            if call.deadline <= now:
                self._fail(call, self._unavailable())
        self._forget_finished()
        if not self._calls:
            return
        # Half of the timeout leaves time to replace a connection that has died silently.
        timeout = min(self._timeout / 2, min(call.deadline for call in self._calls) - now)
        if not self._connection.is_usable():
            self._connection.open(self._settings, timeout)
        with self._lock:
            batch = self._take_batch()
            answered = self._answered_up_to()
        if not batch:
            return
        messages = [call.messages[i].numbered(self._producer, call.sequences[i]) for call, i in batch]
        request = wire.send_request(batch[0][0].topic, messages, answered)
        self._finish_request(batch, partial(self._connection.call, wire.SEND, request, timeout, wire.FLAG_CREATE))

    def _finish_request(self, batch: list[tuple[_Call, int]], get_answer: Callable[[], bytes]) -> None:
        try:
            self._handle_answer(batch, get_answer)
        finally:
            for call, _ in batch:
                call.in_flight_end = 0

    def _handle_answer(self, batch: list[tuple[_Call, int]], get_answer: Callable[[], bytes]) -> None:
        try:
            results = wire.parse_send(get_answer(), len(batch))
        except OSError:
            _mark_doubtful(batch)
            raise
        except StatusError as error:
            if error.status in _OUTCOME_UNKNOWN:
                _mark_doubtful(batch)
            if error.status == Status.LOGIN_REQUIRED:  # the broker got its first user after HELLO
                raise ConnectionError(str(error)) from None
            if error.status in TEMPORARY:
                raise
            with self._lock:
                for call, _ in batch:
                    call.in_flight_end = 0
                    self._fail(call, error.refused())
            return
        with self._lock:
            self._record(batch, results)

    def _take_batch(self) -> list[tuple[_Call, int]]:
        """Chooses and numbers the messages of the next request."""
        limits = self._connection.limits
        limit = limits.max_frame_bytes - wire.SEND_OVERHEAD_BYTES
        # A batch within half of the body limit fits into a log segment.
        room = min(limit, limits.max_body_bytes // 2, _TARGET_FRAME_BYTES) - wire.SEND_OVERHEAD_BYTES
        batch: list[tuple[_Call, int]] = []
        for call in self._calls:
            if call.topic != self._calls[0].topic or not call.claim():
                continue
            for i in range(len(call.results), len(call.messages)):
                size = call.messages[i].entry_bytes()
                if batch and (size + wire.RECORD_OVERHEAD_BYTES > room or len(batch) == wire.MAX_SEND_MESSAGES):
                    return batch
                if i == len(call.sequences):
                    self._sequence += 1
                    call.sequences.append(self._sequence)
                if size > limit:
                    self._finish_one(call, Refused("TOO_LARGE", f"the message has {size} bytes; the limit is {limit}"))
                    continue
                batch.append((call, i))
                call.in_flight_end = i + 1
                room -= size + wire.RECORD_OVERHEAD_BYTES
        return batch

    def _answered_up_to(self) -> int:
        """Returns the sequence number up to which no message will be sent again."""
        unfinished = (c.sequences[len(c.results)] for c in self._calls if len(c.results) < len(c.sequences))
        return min(unfinished, default=self._sequence + 1) - 1

    def _record(self, batch: list[tuple[_Call, int]], results: list[Sent | StatusError]) -> None:
        for result in results:
            if isinstance(result, StatusError) and result.status in TEMPORARY:
                _mark_doubtful(batch)
                raise result  # the stored messages get their first result again
        deadline = time.monotonic() + self._timeout
        for (call, _), result in zip(batch, results, strict=True):
            call.deadline = deadline  # a large batch may take as long as it makes progress
            if isinstance(result, Sent):
                self._finish_one(call, result)
            elif result.status == Status.SEQ_TOO_OLD:
                self._finish_one(call, OutcomeUnknown("the broker no longer knows whether it has stored the message"))
            else:
                self._finish_one(call, result.refused())
        self._trouble = _NO_TROUBLE
        self._forget_finished()

    def _finish_one(self, call: _Call, result: Sent | Error) -> None:
        if len(call.results) == len(call.messages):  # the caller's deadline has passed
            return
        call.results.append(result)
        call.wake_if_over()

    def _fail(self, call: _Call, error: Error) -> None:
        unknown = OutcomeUnknown(f"the message may be stored, since an attempt got no answer; after that: {error}")
        with self._lock:
            if not call.claim():
                return
            # The order matters: the thread sets doubtful_end before it clears in_flight_end.
            sent_end = max(call.in_flight_end, call.doubtful_end)
            for i in range(len(call.results), len(call.messages)):
                self._finish_one(call, unknown if i < sent_end else error)

    def _fail_all(self, error: Error) -> None:
        for call in self._calls:
            self._fail(call, error)
        self._calls = []

    def _fail_impatient(self) -> None:
        for call in self._calls:
            if call.is_impatient and call.doubtful_end <= len(call.results):
                self._fail(call, self._unavailable())
        self._forget_finished()

    def _forget_finished(self) -> None:
        self._calls = [call for call in self._calls if not call.is_over()]

    def _unavailable(self) -> Unavailable:
        return Unavailable(f"cannot send to the broker at {_settings.shown_address(self._settings)}: {self._trouble}")


def _mark_doubtful(batch: list[tuple[_Call, int]]) -> None:
    for call, i in batch:
        call.doubtful_end = max(call.doubtful_end, i + 1)
