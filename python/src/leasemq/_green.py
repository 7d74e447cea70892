"""What changes when gevent or eventlet has replaced threads with greenlets."""

from __future__ import annotations

import sys


def has_green_threads() -> bool:
    """Reports whether gevent or eventlet has replaced threads with greenlets."""
    gevent, eventlet = sys.modules.get("gevent.monkey"), sys.modules.get("eventlet.patcher")
    return bool(
        (gevent and gevent.is_module_patched("threading")) or (eventlet and eventlet.is_monkey_patched("thread"))
    )
