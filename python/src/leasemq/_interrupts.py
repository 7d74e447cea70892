"""Keeps locks usable although a signal handler or a finalizer can run, and raise, at any point of a thread."""

from __future__ import annotations

import threading

SENDER_THREAD, WAITER_THREAD = "leasemq sender", "leasemq waiter"


def is_reentry(lock: threading.RLock) -> bool:
    """Reports whether the caller has interrupted code that must go on before a Sender's threads can answer it."""
    return _is_held(lock) or threading.current_thread().name in (SENDER_THREAD, WAITER_THREAD)


def release_leaked(lock: threading.RLock) -> None:
    """Releases a lock that this thread should not hold.

    In Python 3.14, a with statement keeps its lock if a signal handler raises just as the lock has been acquired.
    """
    while _is_held(lock):
        lock.release()


def _is_held(lock: threading.RLock) -> bool:
    return bool(lock._is_owned())  # type: ignore[attr-defined]  # threading.Condition relies on it too
