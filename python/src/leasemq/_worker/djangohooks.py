"""Django's connections, language and time zone around jobs. Django itself looks after them only in web requests."""

from __future__ import annotations

import asyncio
import gc
import logging
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from typing import Any

from .._app import AroundHook


def is_set_up() -> bool:
    """Reports whether the application uses Django. It imports nothing."""
    registry = sys.modules.get("django.apps")
    return registry is not None and bool(registry.apps.ready)


def create_caches() -> None:
    """Gives this thread its cache clients. Those that a job creates end with its context, as do their pools."""
    if is_set_up():
        from django.core.cache import caches

        for alias in caches:
            with suppress(Exception):  # a cache that the worker never uses may lack its library
                caches[alias]


def close_connections() -> None:
    """Closes the connections of a thread that is about to end."""
    if is_set_up():
        from django.db import connections

        connections.close_all()


def open_transaction() -> str:
    """Returns the alias of a database on which the caller is inside atomic, or "". Those of TestCase do not count."""
    if is_set_up():
        from django.db import connections

        for connection in connections.all(initialized_only=True):
            if any(not getattr(block, "_from_testcase", False) for block in connection.atomic_blocks):
                return str(connection.alias)
    return ""


async def to_thread(function: Callable[..., object], /, *args: Any, **kwargs: Any) -> object:
    """Like asyncio.to_thread. With Django, it uses the thread of the job's queries, whose connections get closed."""
    if not is_set_up():
        return await asyncio.to_thread(function, *args, **kwargs)
    from asgiref.sync import sync_to_async

    return await sync_to_async(lambda: function(*args, **kwargs))()


def hooks() -> list[tuple[AroundHook, bool]]:
    """Returns entries for Registry.around if the application has set Django up, and otherwise none.

    Call it after the startup hooks, and before their context is copied for the handlers.
    """
    if not is_set_up():
        return []
    from asgiref.sync import ThreadSensitiveContext, sync_to_async
    from django.core.cache import caches
    from django.db import close_old_connections, connections, reset_queries
    from django.utils import timezone, translation

    # Django keeps cache clients in context variables, so all jobs would share those that the startup has made.
    caches.close_all()
    for alias in caches:
        with suppress(AttributeError):
            del caches[alias]

    def discard_open_transactions() -> None:
        """Django never reopens a connection that was closed within atomic, so all later jobs would fail."""
        for connection in connections.all(initialized_only=True):
            if connection.in_atomic_block:
                logging.getLogger("leasemq").error(
                    "an earlier job did not leave its atomic block on the database %r, so its changes were rolled back",
                    connection.alias,
                )
                gc.collect()  # an abandoned generator must leave its block now, and not in a later job's transaction
                connection.close()
                del connections[connection.alias]

    @contextmanager
    def refresh_connections(_: object) -> Iterator[None]:
        reset_queries()
        discard_open_transactions()
        close_old_connections()
        try:
            yield
        finally:
            close_old_connections()
            caches.close_all()

    @contextmanager
    def restore_locale(_: object) -> Iterator[None]:
        # Activating the defaults would fail in a project without their files, even if it never uses them.
        language = translation.get_language()
        try:
            with timezone.override(getattr(timezone._active, "value", None)):
                yield
        finally:
            if language is None:
                translation.deactivate_all()
            elif translation.get_language() != language:
                translation.activate(language)

    @asynccontextmanager
    async def use_own_thread(_: object) -> AsyncIterator[None]:
        # As in an ASGI request, the job's queries get a thread of their own, whose connections cannot outlive the job.
        async with ThreadSensitiveContext():  # type: ignore[no-untyped-call, unused-ignore]
            try:
                yield
            finally:
                await sync_to_async(connections.close_all)()

    return [(refresh_connections, False), (restore_locale, False), (use_own_thread, True)]
