"""Django's database connections around jobs. Django itself looks after them only around web requests."""

from __future__ import annotations

import sys
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager

from ._app import AroundHook


def hooks() -> list[tuple[AroundHook, bool]]:
    """Returns entries for Registry.around if the application has set Django up, and otherwise none."""
    registry = sys.modules.get("django.apps")
    if registry is None or not registry.apps.ready:
        return []
    from asgiref.sync import ThreadSensitiveContext, sync_to_async
    from django.db import close_old_connections, connections, reset_queries

    @contextmanager
    def refresh_connections(_: object) -> Iterator[None]:
        reset_queries()
        close_old_connections()
        try:
            yield
        finally:
            close_old_connections()

    @asynccontextmanager
    async def use_own_thread(_: object) -> AsyncIterator[None]:
        # As in an ASGI request, the job's queries get a thread of their own, whose connections cannot outlive the job.
        async with ThreadSensitiveContext():  # type: ignore[no-untyped-call, unused-ignore]
            try:
                yield
            finally:
                await sync_to_async(connections.close_all)()

    return [(refresh_connections, False), (use_own_thread, True)]
