"""The OPTIONS of an entry in TASKS."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from typing import Any

from django.apps import apps
from django.conf import settings
from django.core.exceptions import ImproperlyConfigured

from .._app import App
from .._definition import check_retries
from .._sender import search
from .._sender.sender import Sender
from .._worker import launch

_CONNECTION = list(inspect.signature(Sender).parameters)
_DEFAULTS: dict[str, object] = {
    "app": None,
    "topic_prefix": "django-",
    "retries": 0,
    "concurrency": 1,
    "rules": {},
    "outbox": None,
}

_apps: dict[str, App] = {}  # Django makes a backend for each thread, and all of them share one connection


class Options:
    """The constructor raises ImproperlyConfigured."""

    def __init__(self, alias: str, given: Mapping[str, Any]) -> None:
        values: dict[str, Any] = {**_DEFAULTS, **given}
        self.topic_prefix: str = values["topic_prefix"]
        self.retries: int = values["retries"]
        self.outbox: str | None = values["outbox"]
        self._concurrency, self._rules = values["concurrency"], values["rules"]
        connection = {name: given[name] for name in _CONNECTION if name in given}
        try:
            if unknown := [name for name in given if name not in (*_DEFAULTS, *_CONNECTION)]:
                raise ValueError(f"{unknown[0]!r} is unknown; the options are {', '.join([*_DEFAULTS, *_CONNECTION])}")
            if values["app"] and connection:
                raise ValueError(f"with app, pass {next(iter(connection))} to that App instead")
            check_retries(self.retries)
            if self.outbox is not None:
                _check_outbox(self.outbox)
                search.uses_outbox = True
            self.configure(App(), self.topic_prefix + "default")
            self.app = launch.import_app(values["app"]) if values["app"] else _shared_app(connection)
        except (TypeError, ValueError, launch.UsageError) as error:
            raise ImproperlyConfigured(f"TASKS[{alias!r}]['OPTIONS']: {error}") from None

    def configure(self, app: App, topic: str) -> None:
        """States the concurrency and the rules of a topic, unless the app has done so."""
        if topic not in app._registry.task_settings:
            app.configure_tasks(topic, concurrency=self._concurrency, **self._rules)


def _check_outbox(alias: object) -> None:
    if not isinstance(alias, str) or alias not in settings.DATABASES:
        raise ValueError(f"outbox must name an entry of DATABASES, such as 'default', not {alias!r}")
    if not apps.is_installed("leasemq.django.outbox"):
        raise ValueError('for outbox, add "leasemq.django.outbox" to INSTALLED_APPS, and run migrate')


def _shared_app(connection: dict[str, Any]) -> App:
    key = repr(connection)
    return _apps.get(key) or _apps.setdefault(key, App(**connection))
