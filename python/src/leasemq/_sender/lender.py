"""Lets a lone caller use the connection of an idle SendQueue, which saves waking its thread and being woken by it.

The borrower handles only the ordinary case: a small request whose successful answer arrives soon and in one piece. It
leaves everything else to the thread, so retries, probes and errors have one implementation.

A borrower may be interrupted at any point, and a signal handler may then use the same Sender. The borrower therefore
changes only its Loan during the exchange, and the thread replaces the connection if the loan is not returned in time.
"""

from __future__ import annotations

import select
import socket
import threading
import time
from collections.abc import Callable

from .._green import has_green_threads
from . import wire
from .connection import IDLE_SECONDS, READ_BYTES, WOULD_BLOCK

MAX_REQUEST_BYTES = 8 << 10  # an idle socket takes this much in one write
_ANSWER_SECONDS = 0.05
_RETURN_SECONDS = 0.25


class Loan[T]:
    """One request on a borrowed socket."""

    def __init__(self, connected: socket.socket, request: T) -> None:
        self.socket, self.request = connected, request
        self.expires_at = time.monotonic() + _RETURN_SECONDS
        self.returned = False
        self.written = False  # the request may have reached the broker
        self.received: bytes | None = None  # the start of the answer; None if the connection cannot be used any more

    def exchange(self, request_id: int, body: bytes, seconds: float) -> bytes | None:
        """Makes a SEND, and returns the body of the answer, or None if the thread has to go on."""
        poller = select.poll()
        poller.register(self.socket, select.POLLIN)
        if poller.poll(0):  # the broker has closed the connection, or is about to
            return None
        frame, data = wire.frame(wire.SEND, wire.FLAG_CREATE, request_id, body), b""
        self.written = True
        try:
            if self.socket.send(frame) < len(frame):
                return None
            if poller.poll(1000 * min(seconds, _ANSWER_SECONDS)):
                try:
                    data = self.socket.recv(READ_BYTES)
                except WOULD_BLOCK:  # only a part of a TLS record has arrived
                    data = b""
        except OSError as error:
            if error.errno is None:  # a signal handler has raised it, such as the TimeoutError of an alarm
                raise
            return None
        self.received = data
        return wire.only_answer(data, wire.SEND, request_id)


class Lender[T]:
    """``lock`` guards it. The thread's owner calls wake whenever ``is_needed`` becomes true."""

    def __init__(self, lock: threading.RLock, is_needed: Callable[[], object]) -> None:
        self._lock, self._is_needed = lock, is_needed
        # No with statement may name the condition. A KeyboardInterrupt in its __enter__ would leave the lock held.
        self._changed = threading.Condition(lock)
        self._socket: socket.socket | None = None  # set while the thread is parked
        self._used_at = 0.0
        self.loan: Loan[T] | None = None

    def park(self, connected: socket.socket | None) -> Loan[T] | None:
        """Lends a non-blocking socket until the thread is needed, or has been idle for IDLE_SECONDS.

        Returns the loan whose request the thread has to finish, if any. Unless that loan is marked as returned, its
        socket now belongs to the borrower. The caller holds the lock.
        """
        self._socket = connected if hasattr(select, "poll") and not has_green_threads() else None
        self._used_at = time.monotonic()
        while not (self.loan.returned if self.loan else self._is_needed()):
            until = self.loan.expires_at if self.loan else self._used_at + IDLE_SECONDS
            if (seconds := until - time.monotonic()) <= 0:
                break
            self._changed.wait(seconds)
        loan, self.loan, self._socket = self.loan, None, None
        return loan

    def wake(self) -> None:
        """Makes a parked thread check whether it is needed. The caller holds the lock."""
        self._changed.notify_all()  # an interrupted call may have left a stale waiter, which would use up notify

    def borrow(self, request: T) -> Loan[T] | None:
        """Returns None unless the connection is free and no other request is waiting. The caller holds the lock."""
        if not self._socket or self.loan or self._is_needed():
            return None
        self.loan = loan = Loan(self._socket, request)
        return loan

    def give_back(self, loan: Loan[T], answered: bool) -> bool:
        """Ends a loan, and reports whether that was in time. Otherwise the thread is repeating the request."""
        with self._lock:
            if self.loan is not loan:
                loan.socket.close()
                return False
            if answered:
                self.loan, self._used_at = None, time.monotonic()
            else:
                loan.returned = True
            if not answered or self._is_needed():
                self.wake()
            return True
