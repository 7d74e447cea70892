"""The thread that carries a Sender's requests about jobs, so that any number of waits share one connection.

The connection is not that of the SendQueue, whose single request must not queue behind a wait. Every request here is
safe to repeat, so the unanswered ones are sent again on the next connection. A TLS socket cannot be read and written by
two threads, so only the thread touches the socket. Each caller watches its own deadline, as in the SendQueue.
"""

from __future__ import annotations

import asyncio
import contextlib
import math
import random
import selectors
import socket
import sys
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from .. import _settings
from .._errors import Error, OutcomeUnknown, Refused, Unavailable, WaitTimeout
from .._interrupts import WAITER_THREAD, start_thread
from . import connection, wire
from .connection import READ_BYTES, WOULD_BLOCK
from .identity import Home
from .wire import ProtocolError, Status, StatusError

_MAX_LOOKUPS = 4
_END_WAIT_ROOM_BYTES = 1 << 10  # the credit that waits leave for the requests that end them
_NO_TROUBLE = "timed out"


@dataclass(eq=False, slots=True)
class Request:
    opcode: int
    body: bytes
    answer_by: float
    """The time of time.monotonic at which the caller gives up."""
    send_by: float = math.inf
    """The caller gives up at this time if the request has not reached any broker."""
    is_wait: bool = False
    """The caller has chosen answer_by as the timeout of a wait."""
    id: int = 0
    """The request id of the latest attempt."""
    sent: bool = False
    answer: bytes | Error | None = None
    waiter: Callable[[], None] | asyncio.Future[None] | None = None
    """Wakes the caller. It is None when the caller has left."""

    def frame_bytes(self) -> int:
        return wire.HEADER_BYTES + len(self.body)

    def seconds_left(self) -> float:
        return (self.answer_by if self.sent else min(self.answer_by, self.send_by)) - time.monotonic()


class RequestQueue:
    def __init__(self, settings: Mapping[str, str], timeout: float, home: Home) -> None:
        self._settings = settings
        self._timeout = timeout
        self._lock = threading.RLock()  # guards the next five fields
        self._given_up: list[Request] = []
        self._arrived: list[Request] = []
        self._rung = False  # the thread knows of the arrived requests
        self._thread: tuple[threading.Thread, socket.socket] | None = None  # a byte on the socket wakes the thread
        self._closing = False
        self._exchange = _Exchange(settings, timeout, home)

    def call(self, request: Request) -> bytes:
        """Returns the body of the answer. Raises Refused, or the error of _result if the deadline passes."""
        unanswered = threading.Lock()
        unanswered.acquire()
        request.waiter = unanswered.release
        try:
            self._submit(request)
            while (left := request.seconds_left()) > 0 and not unanswered.acquire(timeout=min(left, 3600)):
                pass
        finally:
            self._leave(request)
        return self._result(request)

    async def acall(self, request: Request) -> bytes:
        timer: asyncio.TimerHandle | None = None

        def check_deadline() -> None:
            nonlocal timer
            if (left := request.seconds_left()) <= 0:
                _resolve([answered])
            elif left < math.inf:
                timer = loop.call_later(left, check_deadline)

        loop = asyncio.get_running_loop()
        request.waiter = answered = loop.create_future()
        try:
            self._submit(request)
            check_deadline()
            await answered
        finally:
            self._leave(request)
            if timer:
                timer.cancel()
        return self._result(request)

    def _result(self, request: Request) -> bytes:
        if isinstance(request.answer, bytes):
            return request.answer
        if request.answer:
            raise request.answer
        unavailable = self._exchange.unavailable()
        if request.is_wait and (request.sent or request.send_by == math.inf):
            raise WaitTimeout(f"the job was not seen to end in time; {unavailable}")
        if request.opcode in (wire.CANCEL, wire.RECALL) and request.sent:
            raise OutcomeUnknown(f"the job may be cancelled, since an attempt got no answer; after that: {unavailable}")
        if request.opcode == wire.SIGNAL and request.sent:
            raise OutcomeUnknown(f"the signal may be stored, since an attempt got no answer; after that: {unavailable}")
        if request.opcode == wire.CHANGE_LIMITS and request.sent:
            raise OutcomeUnknown(f"the pause may be stored, since an attempt got no answer; after that: {unavailable}")
        raise unavailable

    def _submit(self, request: Request) -> None:
        if sys.is_finalizing():  # no thread can start, so the caller does the thread's work
            self._exchange.complete(request)
            return
        with self._lock:
            self._arrived.append(request)
            if not self._thread:
                bell, ringer = socket.socketpair()
                thread = start_thread(WAITER_THREAD, partial(self._run, bell, ringer))
                self._thread, self._rung = (thread, ringer), True
            self._ring()

    def _ring(self) -> None:
        """Wakes the thread. The caller holds the lock."""
        if self._thread and not self._rung:
            self._thread[1].send(b"\0")
            self._rung = True

    def _leave(self, request: Request) -> None:
        """Notes that the caller has left. The thread ends an unanswered wait, which counts against user limits."""
        request.waiter = None
        if request.opcode != wire.WAIT or request.answer is not None:
            return
        with self._lock:
            if self._thread:
                self._given_up.append(request)
                self._ring()

    def close(self, wait: bool) -> None:
        """Fails the unanswered requests with Unavailable, and closes the connection."""
        with self._lock:
            self._closing = True
            if not self._thread:
                return
            thread, _ = self._thread
            self._ring()
        if wait:
            thread.join(min(self._timeout, connection.THREAD_EXIT_SECONDS))

    def abandon(self) -> None:
        """Closes the connection after a fork or at the exit. It takes no lock, since the lock's owner may be gone."""
        self._exchange.connection.close()

    def _run(self, bell: socket.socket, ringer: socket.socket) -> None:
        exchange = self._exchange
        with bell, ringer, selectors.DefaultSelector() as selector:
            with self._lock:
                if not self._thread or self._thread[1] is not ringer:  # _submit was interrupted
                    return
            selector.register(bell, selectors.EVENT_READ)
            while True:
                with self._lock:
                    exchange.add(self._arrived)
                    exchange.end_waits(self._given_up)
                    self._arrived, self._given_up, self._rung = [], [], False
                    if self._closing or exchange.is_idle():  # a forgotten Sender must not leak a thread
                        exchange.fail_all(selector, Unavailable("the sender was closed"))
                        self._thread = None
                        return
                exchange.advance(selector, bell)


class _Exchange:
    """The connection and its requests. Only the queue's thread changes it."""

    def __init__(self, settings: Mapping[str, str], timeout: float, home: Home) -> None:
        self._settings = settings
        self._timeout = timeout
        self.connection = connection.Connection(home)
        self._socket: socket.socket | None = None  # of the connection, while it is open
        self._trouble = _NO_TROUBLE

        self._waits: deque[Request] = deque()  # unsent
        self._lookups: deque[Request] = deque()  # unsent; the broker takes only a few at a time
        self._in_flight: dict[int, Request] = {}
        self._in_flight_bytes = self._in_flight_lookups = self._request_id = 0
        self._output = self._input = b""

        self._pause = connection.MIN_PAUSE_SECONDS
        self._resume_at = 0.0  # no connection or request is made before this time
        self._active_at = 0.0  # when the broker was last heard, or when the silence began to matter
        self._probed_at: float | None = None

    def add(self, requests: list[Request]) -> None:
        if requests and not self._in_flight:
            self._active_at = time.monotonic()
        for request in requests:
            (self._waits if request.opcode == wire.WAIT else self._lookups).append(request)

    def end_waits(self, requests: list[Request]) -> None:
        for request in requests:
            if request.id in self._in_flight:
                body = request.id.to_bytes(8, "little")
                self._waits.appendleft(Request(wire.END_WAIT, body, math.inf, waiter=lambda: None))

    def is_idle(self) -> bool:
        busy = self._in_flight or self._waits or self._lookups
        return not busy and time.monotonic() >= self._active_at + connection.IDLE_SECONDS

    def unavailable(self) -> Unavailable:
        return Unavailable(f"cannot reach the broker at {_settings.shown_address(self._settings)}: {self._trouble}")

    def complete(self, request: Request) -> None:
        """Advances until the request has its answer, or its caller gives up."""
        with selectors.DefaultSelector() as selector:
            self.add([request])
            while request.answer is None and (left := request.seconds_left()) > 0:
                self.advance(selector, None, left)

    def advance(self, selector: selectors.BaseSelector, bell: socket.socket | None, seconds: float = math.inf) -> None:
        """Sends what it can, and then waits for one event: an answer, a deadline or the bell."""
        try:
            if self._socket and not self._in_flight_lookups and self.connection.is_outdated():
                self._disconnect(selector)
            if time.monotonic() >= self._resume_at:
                if not self._socket:
                    self._connect(selector)
                self._encode_requests()
            self._write(selector)
            seconds = max(min(self._next_time() - time.monotonic(), seconds), 0)
            ready = {key.fileobj for key, _ in selector.select(seconds)}
            if bell and bell in ready:
                bell.recv(READ_BYTES)
            if self._socket in ready:
                self._read()
            self._check_silence()
        except Exception as error:  # whatever it is, no caller may wait forever
            self._trouble = str(error) or type(error).__name__
            if isinstance(error, StatusError) and error.status not in connection.TEMPORARY:
                self.fail_all(selector, error.refused())
            elif not isinstance(error, OSError | StatusError) or connection.is_permanent(error):
                self.fail_all(selector, self.unavailable())
            else:
                self._disconnect(selector)
                self._resume_at = time.monotonic() + self._pause * random.uniform(0.5, 1)
                self._pause = min(2 * self._pause, connection.MAX_PAUSE_SECONDS)

    def fail_all(self, selector: selectors.BaseSelector, error: Error) -> None:
        self._disconnect(selector)
        requests = [*self._waits, *self._lookups]
        self._waits.clear()
        self._lookups.clear()
        for request in requests:
            request.answer = type(error)(*error.args)  # each caller's exception gets its own traceback
        _wake(requests)

    def _connect(self, selector: selectors.BaseSelector) -> None:
        self._waits = deque(request for request in self._waits if request.waiter)
        self._lookups = deque(request for request in self._lookups if request.waiter)
        if self._waits or self._lookups:
            self.connection.open(self._settings, self._timeout / 2)
            connected = self.connection.nonblocking_socket()
            selector.register(connected, selectors.EVENT_READ)
            self._socket, self._active_at, self._trouble = connected, time.monotonic(), _NO_TROUBLE

    def _disconnect(self, selector: selectors.BaseSelector) -> None:
        if self._socket:
            selector.unregister(self._socket)
        self.connection.close()
        unanswered, self._in_flight = list(self._in_flight.values()), {}
        self._socket = self._probed_at = None
        self._in_flight_bytes = self._in_flight_lookups = 0
        self._output = self._input = b""
        self._waits = deque(request for request in self._waits if request.opcode != wire.END_WAIT)
        self.add([request for request in unanswered if request.opcode != wire.END_WAIT])

    def _encode_requests(self) -> None:
        frames = [self._output]
        for queue in (self._lookups, self._waits):
            is_lookup = queue is self._lookups
            while queue and not (is_lookup and self._in_flight_lookups == _MAX_LOOKUPS):
                size, room = queue[0].frame_bytes(), _END_WAIT_ROOM_BYTES if queue[0].opcode == wire.WAIT else 0
                if self._in_flight and self._in_flight_bytes + size + room > self.connection.request_credit_bytes():
                    break
                if (request := queue.popleft()).waiter:
                    frames.append(self._start_request(request))
        self._output = b"".join(frames)

    def _start_request(self, request: Request) -> bytes:
        """Gives the request the next id, counts it as in flight, and returns its frame."""
        self._request_id += 1
        request.id, request.sent = self._request_id, True
        self._in_flight[request.id] = request
        self._in_flight_bytes += request.frame_bytes()
        self._in_flight_lookups += request.opcode not in (wire.WAIT, wire.END_WAIT)
        return wire.frame(request.opcode, 0, request.id, request.body)

    def _write(self, selector: selectors.BaseSelector) -> None:
        if self._socket and self._output:
            with contextlib.suppress(*WOULD_BLOCK):
                self._output = self._output[self._socket.send(self._output) :]
            selector.modify(self._socket, selectors.EVENT_READ | (selectors.EVENT_WRITE if self._output else 0))

    def _next_time(self) -> float:
        """Returns when something is to be done even if nothing arrives."""
        probe_after, probe_timeout = self.connection.probe_times(self._timeout)
        if not self._in_flight:
            at = self._active_at + connection.IDLE_SECONDS
        elif self._probed_at is None:
            at = self._active_at + probe_after
        else:
            at = self._probed_at + probe_timeout
        if not self._waits and not self._lookups:
            return at
        if not self._in_flight:
            return self._resume_at
        return min(at, self._resume_at) if self._resume_at > time.monotonic() else at

    def _check_silence(self) -> None:
        """Probes a silent broker. Silence alone says nothing, because the answer to a wait may take 20 s."""
        probe_after, probe_timeout = self.connection.probe_times(self._timeout)
        now = time.monotonic()
        if self._probed_at is not None:
            if now >= self._probed_at + probe_timeout:
                raise TimeoutError("the broker does not answer")
        elif self._in_flight and now >= self._active_at + probe_after:
            self._output += connection.probe_frame()
            self._probed_at = now

    def _read(self) -> None:
        assert self._socket
        try:
            data = self._socket.recv(READ_BYTES)
        except WOULD_BLOCK:
            return
        if not data:
            raise ConnectionError("the broker closed the connection")
        self._handle_input(data)

    def _handle_input(self, data: bytes) -> None:
        self._active_at, self._probed_at = time.monotonic(), None
        data, start = self._input + data, 0
        answered: list[Request] = []
        try:
            while (body_start := start + wire.HEADER_BYTES) <= len(data):
                header = wire.parse_header(data[start:body_start])
                if body_start + header.body_bytes > len(data):
                    break
                start = body_start + header.body_bytes
                if request := self._accept(header, data[body_start:start]):
                    answered.append(request)
        finally:
            _wake(answered)
        self._input = data[start:]

    def _accept(self, header: wire.Header, body: bytes) -> Request | None:
        """Handles a frame, and returns the request that it finishes."""
        if header.opcode == wire.GOODBYE:  # if the cause lasts, the next connection is refused with it
            raise ConnectionError(f"the broker closed the connection: {wire.parse_error(header.status, body)}")
        if header.flags & wire.FLAG_PUSH or header.request_id == connection.PROBE_ID:
            return None
        request = self._in_flight.get(header.request_id)
        if not request or request.opcode != header.opcode:
            raise ProtocolError("the broker answered another request")
        error = None if header.status == Status.OK else wire.parse_error(header.status, body)
        if (
            error
            and request.waiter
            and error.status != Status.THROTTLED
            and error.status in (*connection.TEMPORARY, Status.LOGIN_REQUIRED)
        ):
            raise ConnectionError(str(error))
        del self._in_flight[header.request_id]
        self._in_flight_bytes -= request.frame_bytes()
        self._in_flight_lookups -= request.opcode not in (wire.WAIT, wire.END_WAIT)
        self._pause = connection.MIN_PAUSE_SECONDS
        if not error:
            request.answer = body
        elif error.status == Status.THROTTLED:
            self._trouble, self._resume_at = str(error), time.monotonic() + error.detail / 1000
            self.add([request])
            return None
        elif error.status == Status.LIMIT_EXCEEDED and request.opcode == wire.FIND_MESSAGE and not error.detail:
            request.answer = Refused("HANDLE_NOT_FOUND", error.message)  # the broker has given up the search for good
        else:
            request.answer = error.refused()
        return request


def _wake(requests: list[Request]) -> None:
    """Wakes the callers. Waking an event loop costs a system call, so its tasks share one."""
    futures: dict[asyncio.AbstractEventLoop, list[asyncio.Future[None]]] = {}
    for request in requests:
        if isinstance(waiter := request.waiter, asyncio.Future):
            futures.setdefault(waiter.get_loop(), []).append(waiter)
        elif waiter:
            waiter()
    for loop, of_loop in futures.items():
        with contextlib.suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(_resolve, of_loop)


def _resolve(futures: list[asyncio.Future[None]]) -> None:
    for future in futures:
        if not future.done():
            future.set_result(None)
