"""Keeps locks usable although a signal handler or a finalizer can run, and raise, at any point of a thread."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable

SENDER_THREAD, WAITER_THREAD = "leasemq sender", "leasemq waiter"

_START_SECONDS = 0.1  # far longer than a thread takes to start

_starting: set[threading.Thread] = set()
if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_starting.clear)


def start_thread(name: str, run: Callable[[], None]) -> threading.Thread:
    """Starts a thread of a Sender. A finalizer may run on it before the module threading knows it by its name."""

    def begin() -> None:
        _starting.discard(thread)
        run()

    thread = threading.Thread(target=begin, name=name, daemon=True)
    try:
        _starting.add(thread)
        thread.start()
    except BaseException:
        _starting.discard(thread)
        raise
    return thread


def is_reentry(lock: threading.RLock) -> bool:
    """Reports whether the caller has interrupted code that must go on before a Sender's threads can answer it."""
    name = threading.current_thread().name
    return _is_held(lock) or name in (SENDER_THREAD, WAITER_THREAD) or (name.startswith("Dummy-") and _holds_up_start())


def _holds_up_start() -> bool:
    """Reports whether a thread fails to start while the caller waits, which suggests that the caller is that thread.

    The name alone does not tell, because greenlets and the threads of a WSGI server have no names either.
    """
    starting, deadline = _starting.copy(), time.monotonic() + _START_SECONDS
    while starting & _starting:
        if time.monotonic() > deadline:
            return True
        time.sleep(0.001)
    return False


def release_leaked(lock: threading.RLock) -> None:
    """Releases a lock that this thread should not hold.

    Under a profiler, a with statement keeps its lock if a signal handler raises just as the lock has been acquired.
    """
    while _is_held(lock):
        lock.release()


def _is_held(lock: threading.RLock) -> bool:
    return bool(lock._is_owned())  # type: ignore[attr-defined]  # threading.Condition relies on it too
