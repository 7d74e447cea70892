"""What changes when gevent or eventlet has replaced threads with greenlets."""

from __future__ import annotations

import os
import sys
import threading

_IMPORTING_THREAD = threading.get_native_id()


def has_green_threads() -> bool:
    """Reports whether gevent or eventlet has replaced threads with greenlets."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    return bool(
        (gevent and gevent.is_module_patched("threading")) or (eventlet and eventlet.is_monkey_patched("thread"))
    )


def current_greenlet() -> object:
    """Returns the caller's greenlet if threads are greenlets, and otherwise None."""
    greenlet = sys.modules.get("greenlet")
    return greenlet.getcurrent() if greenlet and has_green_threads() else None


def is_beside_main_hub() -> bool:
    """Reports whether greenlets are in use, and the caller runs on another system thread, such as one of gevent's pool.

    A "thread" that such a caller starts is a greenlet on the same system thread, and runs only while the caller waits.
    """
    if not has_green_threads():
        return False
    return threading.get_native_id() != (os.getpid() if sys.platform == "linux" else _IMPORTING_THREAD)
