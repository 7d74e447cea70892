"""The blocking and asynchronous interface for sending."""

from __future__ import annotations

import os
import sys
import weakref
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from typing import TypeAlias, TypeVar

from . import _settings, _wire
from ._errors import BatchError, Error
from ._message import Duration, Message, Priority, Sent, check_name, seconds
from ._outbox import Outbox, Results

_Path: TypeAlias = str | os.PathLike[str]
_Self = TypeVar("_Self", bound="Sender")

_MAX_TIMEOUT_SECONDS = 600  # the broker recognizes a repeated message for 15 minutes


class Sender:
    """Sends messages. Any number of threads and event loops may share a Sender, and it is safe to use after a fork.

    It connects at the first send, and again whenever the connection is lost. An argument that is None is taken from the
    variable LEASEMQ_ plus its name in capitals. ``ca`` or ``cert`` implies ``tls``. ``timeout`` is the number of
    seconds for which a send keeps trying without progress. For a cluster, ``addr`` lists the nodes, as in
    ``["a", "b", "c"]`` or ``"a,b,c"``.
    """

    def __init__(
        self,
        addr: str | Sequence[str] | None = None,
        *,
        user: str | None = None,
        password: str | None = None,
        password_file: _Path | None = None,
        tls: bool | None = None,
        ca: _Path | None = None,
        cert: _Path | None = None,
        cert_key: _Path | None = None,
        server_name: str | None = None,
        timeout: Duration = 10,
    ) -> None:
        if addr is not None:
            addr = _settings.join_addresses(addr)
        self._timeout = seconds("timeout", timeout)
        if not 0 < self._timeout <= _MAX_TIMEOUT_SECONDS:
            raise ValueError(f"timeout must be above 0 and at most {_MAX_TIMEOUT_SECONDS} seconds, not {timeout!r}")
        given = {
            _settings.ADDR: addr,
            _settings.USER: user,
            _settings.PASSWORD: password,
            _settings.PASSWORD_FILE: password_file,
            _settings.TLS: None if tls is None else str(_settings.parse_switch("tls", tls)).lower(),
            _settings.CA: ca,
            _settings.CERT: cert,
            _settings.CERT_KEY: cert_key,
            _settings.SERVER_NAME: server_name,
        }
        self._given = {name: _settings.to_text(name, value) for name, value in given.items() if value is not None}
        # The key is the process id, because a server that forks in C, such as uWSGI, runs none of Python's fork hooks.
        # A lock here could be inherited while it is held.
        self._outboxes: dict[int, Outbox] = {}
        _senders.add(self)

    def send(
        self,
        topic: str,
        body: object,
        *,
        key: str = "",
        order_key: str = "",
        unique_key: str = "",
        tag: str = "",
        properties: Mapping[str, str] | None = None,
        delay: Duration | datetime = 0,
        start_within: Duration = 0,
        priority: Priority = "normal",
    ) -> Sent:
        """Sends a message, and returns when it is stored. Message describes the arguments.

        A missing topic is created. Raises Refused, Unavailable or OutcomeUnknown.
        """
        message = _message(body, key, order_key, unique_key, tag, properties, delay, start_within, priority)
        return _only(self._send(topic, [message]))

    async def asend(
        self,
        topic: str,
        body: object,
        *,
        key: str = "",
        order_key: str = "",
        unique_key: str = "",
        tag: str = "",
        properties: Mapping[str, str] | None = None,
        delay: Duration | datetime = 0,
        start_within: Duration = 0,
        priority: Priority = "normal",
    ) -> Sent:
        """Like send, without blocking the event loop. If the task is cancelled, the message may still be stored."""
        message = _message(body, key, order_key, unique_key, tag, properties, delay, start_within, priority)
        return _only(await self._asend(topic, [message]))

    def send_batch(self, topic: str, messages: Iterable[object]) -> list[Sent]:
        """Sends any number of Message objects or bodies, in order.

        A batch is not atomic. If some messages fail, BatchError has the result of each. If a message is invalid,
        ValueError or TypeError is raised, and none is sent.
        """
        return _all(self._send(topic, messages))

    async def asend_batch(self, topic: str, messages: Iterable[object]) -> list[Sent]:
        """Like send_batch, without blocking the event loop."""
        return _all(await self._asend(topic, messages))

    def close(self) -> None:
        """Waits for the sends that are under way, and closes the connection. A later send connects again."""
        if outbox := self._outboxes.pop(os.getpid(), None):
            outbox.close()

    def __enter__(self: _Self) -> _Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _send(self, topic: str, messages: Iterable[object]) -> Results:
        encoded = _encode(topic, messages)
        try:
            return self._outbox().send(topic, encoded) if encoded else []
        finally:
            if _in_uwsgi_master():
                self.close()

    async def _asend(self, topic: str, messages: Iterable[object]) -> Results:
        encoded = _encode(topic, messages)
        try:
            return await self._outbox().asend(topic, encoded) if encoded else []
        finally:
            if _in_uwsgi_master():
                self.close()

    def _outbox(self) -> Outbox:
        """Returns this process's outbox. With its parent's producer id, its messages would count as duplicates."""
        pid = os.getpid()
        if outbox := self._outboxes.get(pid):
            return outbox
        return self._outboxes.setdefault(pid, Outbox(_settings.merge(self._given), self._timeout))

    def _reconfigure(self, given: dict[str, str]) -> None:
        self._given = given
        self.close()


def _message(
    body: object,
    key: str,
    order_key: str,
    unique_key: str,
    tag: str,
    properties: Mapping[str, str] | None,
    delay: Duration | datetime,
    start_within: Duration,
    priority: Priority,
) -> Message:
    return Message(
        body,
        key=key,
        order_key=order_key,
        unique_key=unique_key,
        tag=tag,
        properties=properties,
        delay=delay,
        start_within=start_within,
        priority=priority,
    )


def _encode(topic: str, messages: Iterable[object]) -> list[_wire.Encoded]:
    check_name("topic", topic)
    try:
        if isinstance(messages, str | bytes | bytearray | Mapping):
            raise TypeError
        each = iter(messages)
    except TypeError:
        raise TypeError(f"messages must be a list of messages, not one {type(messages).__name__}") from None
    return [_wire.encode_message(m if isinstance(m, Message) else Message(m)) for m in each]


def _in_uwsgi_master() -> bool:
    """Reports whether uWSGI may fork this process. No thread may be left here then.

    uWSGI does not reinitialize the GIL after a fork. If a thread was waiting for the GIL, the child hangs.
    """
    uwsgi = sys.modules.get("uwsgi")
    return uwsgi is not None and hasattr(uwsgi, "mule_id") and uwsgi.worker_id() == uwsgi.mule_id() == 0


def _only(results: Results) -> Sent:
    if isinstance(results[0], Error):
        raise results[0]
    return results[0]


def _all(results: Results) -> list[Sent]:
    sent = [result for result in results if isinstance(result, Sent)]
    if len(sent) < len(results):
        raise BatchError(results)
    return sent


_senders: weakref.WeakSet[Sender] = weakref.WeakSet()


def _reset_after_fork() -> None:
    """Closes the child's copies of its parent's connections, which would otherwise outlive the parent."""
    for sender in _senders:
        while sender._outboxes:
            sender._outboxes.popitem()[1].abandon()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_reset_after_fork)
