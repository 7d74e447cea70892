"""The process-wide state of a worker: threads, context variables and signals."""

from __future__ import annotations

import contextvars
import os
import signal
import sys
import threading
import traceback
from collections.abc import Callable
from typing import Any

is_serving = False
"""This process is a worker between its startup and shutdown hooks."""
features = frozenset[str]()
"""What the ``leasemq work`` that has started this process supports."""


def copy_context() -> contextvars.Context:
    """Copies the current context variables. The context of decimal is mutable, so the copy gets its own."""
    context = contextvars.copy_context()
    if decimal := sys.modules.get("decimal"):
        context.run(decimal.setcontext, decimal.getcontext().copy())
    return context


def start_thread(name: str, function: Callable[..., object], *arguments: object) -> threading.Thread:
    """Starts a thread with a copy of the current context. If it fails, the process exits, so that no job hangs."""

    def run() -> None:
        try:
            context.run(function, *arguments)
        except BaseException:
            traceback.print_exc()
            os._exit(1)

    context = copy_context()
    thread = threading.Thread(target=run, name=name, daemon=True)
    thread.start()
    return thread


def catch_shutdown_signals(on_signal: Callable[[], object]) -> bool:
    """Calls ``on_signal`` for SIGTERM and SIGINT, unless the application handles them. Reports if it catches SIGTERM.

    Child processes get the default behavior, because multiprocessing and subprocess stop them with SIGTERM.
    """
    defaults: dict[int, Any] = {signal.SIGTERM: signal.SIG_DFL, signal.SIGINT: signal.default_int_handler}
    caught = [number for number, default in defaults.items() if signal.getsignal(number) == default]
    forking = threading.local()

    def handle(*_: object) -> None:
        on_signal()

    def block() -> None:  # a signal that reached the child before reset would be lost
        forking.mask = signal.pthread_sigmask(signal.SIG_BLOCK, caught)

    def unblock() -> None:
        signal.pthread_sigmask(signal.SIG_SETMASK, forking.mask)

    def reset() -> None:
        for number in caught:
            if signal.getsignal(number) is handle:
                signal.signal(number, defaults[number])
        unblock()

    for number in caught:
        signal.signal(number, handle)
    os.register_at_fork(before=block, after_in_parent=unblock, after_in_child=reset)
    return signal.SIGTERM in caught
